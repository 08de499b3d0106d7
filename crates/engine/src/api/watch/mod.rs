//! The watch service: connects gRPC streams with the watches of [`watch`](crate::watch). A
//! stream stays open after its last watch is cancelled, and after the client has closed its half.
//!
//! Source: etcd's `api/v3rpc/watch.go`.

mod body;
mod codec;
mod kept_view;
mod memory;
mod permissions;
mod stream;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{Request, Response};
use quorate_io::proto::BATCHED_WATCH_KEY;
use quorate_io::proto::etcdserverpb::WatchRequest;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service;
use tonic::server::{Grpc, NamedService, StreamingService};

use self::body::WatchBody;
use self::codec::WatchCodec;
use self::permissions::WatchPermissions;
use self::stream::WatchStream;
use super::replica_access::{Api, requires_leader};
use crate::replica::Replica;
use crate::watch::WatchHub;

/// The shortest interval of progress notifications (etcd's `minWatchProgressInterval`).
const MIN_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// The watch service, for [`Server::with_watch`](super::Server::with_watch).
#[derive(Debug)]
pub struct WatchService<R> {
    api: Arc<Api<R>>,
    hub: Arc<WatchHub>,
    progress_interval: Duration,
}

/// Creates the watch service of a replica. `hub` has to receive the changes of this replica. A
/// watch that wants progress notifications gets one after it had no event for about
/// `progress_interval` (`--watch-progress-notify-interval`; 10 minutes by default, 100 ms at
/// least).
pub fn watch_service<R: Replica>(
    api: Arc<Api<R>>,
    hub: Arc<WatchHub>,
    progress_interval: Duration,
) -> WatchService<R> {
    api.metrics().set_watch_hub(Arc::clone(&hub));
    WatchService { api, hub, progress_interval: progress_interval.max(MIN_PROGRESS_INTERVAL) }
}

impl<R> Clone for WatchService<R> {
    fn clone(&self) -> Self {
        let (api, hub) = (Arc::clone(&self.api), Arc::clone(&self.hub));
        WatchService { api, hub, progress_interval: self.progress_interval }
    }
}

impl<R> NamedService for WatchService<R> {
    const NAME: &'static str = "etcdserverpb.Watch";
}

impl<R: Replica> Service<Request<Body>> for WatchService<R> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let service = self.clone();
        let max_bytes = self.api.options().max_message_bytes();
        Box::pin(async move {
            let mut grpc =
                Grpc::new(WatchCodec).accept_compressed(Gzip).max_decoding_message_size(max_bytes);
            let mut opened = None;
            let response = grpc.streaming(Opener { service, opened: &mut opened }, request).await;
            Ok(response.map(|refusal| opened.map_or(refusal, |it| Body::new(WatchBody::new(it)))))
        })
    }
}

/// Opens a stream with the requests that tonic decodes, and leaves tonic no responses to send.
struct Opener<'a, R> {
    service: WatchService<R>,
    opened: &'a mut Option<WatchStream<R>>,
}

impl<R: Replica> StreamingService<WatchRequest> for Opener<'_, R> {
    type Response = Infallible;
    type ResponseStream = futures_util::stream::Empty<Result<Infallible, Status>>;
    type Future = std::future::Ready<Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<tonic::Streaming<WatchRequest>>) -> Self::Future {
        let requires_leader = requires_leader(request.metadata());
        let permissions =
            WatchPermissions::new(request.extensions(), &**self.service.api.replica());
        let is_batched = request.metadata().contains_key(BATCHED_WATCH_KEY);
        let requests = request.into_inner();
        let stream = WatchStream::new(
            &self.service.api,
            &self.service.hub,
            requests,
            permissions,
            requires_leader,
            is_batched,
            self.service.progress_interval,
        );
        *self.opened = Some(stream);
        std::future::ready(Ok(tonic::Response::new(futures_util::stream::empty())))
    }
}
