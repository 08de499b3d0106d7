//! Calls this member's KV, Lease and Watch services on behalf of a client, without a connection.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt, future};
use prost::Message;
use quorate_io::proto::etcdserverpb::kv_server::Kv;
use quorate_io::proto::etcdserverpb::lease_server::Lease;
use quorate_io::proto::etcdserverpb::watch_client::WatchClient;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_io::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
};
use quorate_io::proto::mvccpb::Event;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use super::ConcurrencyService;
use crate::api::dispatch::{ResponseFuture, WatchHandler};
use crate::api::kv::KvService;
use crate::api::kv::large_response::LargeResponse;
use crate::api::lease::LeaseService;
use crate::api::replica_access::Api;
use crate::api_error::ApiError;
use crate::replica::Replica;

/// Makes calls with the metadata of one client's call.
pub(super) struct LocalClient<R> {
    pub(super) api: Arc<Api<R>>,
    watch: Option<WatchHandler>,
    metadata: MetadataMap,
    /// They contain the caller, whose permissions apply to all calls.
    extensions: Extensions,
}

impl<R> ConcurrencyService<R> {
    /// Splits a request into its message and a client that acts for its sender.
    pub(super) fn accept<T>(&self, request: Request<T>) -> (LocalClient<R>, T) {
        let (mut metadata, extensions, message) = request.into_parts();
        // A client's key has to be removed from a queue even after its deadline.
        metadata.remove("grpc-timeout");
        let (api, watch) = (Arc::clone(&self.api), self.watch.clone());
        (LocalClient { api, watch, metadata, extensions }, message)
    }
}

impl<R: Replica> LocalClient<R> {
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        to_service_result(Kv::range(&self.kv(), self.with_metadata(request)).await).await
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        to_service_result(Kv::txn(&self.kv(), self.with_metadata(request)).await).await
    }

    pub(super) async fn delete(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        to_service_result(Kv::delete_range(&self.kv(), self.with_metadata(request)).await).await
    }

    /// Returns the ID of a new lease. `ttl` is in seconds.
    pub(super) async fn grant_lease(&self, ttl: i64) -> Result<i64, Status> {
        let request = self.with_metadata(LeaseGrantRequest { ttl, id: 0 });
        Ok(to_service_result(LeaseService(Arc::clone(&self.api)).lease_grant(request).await)
            .await?
            .id)
    }

    /// The events of a watch. They end if a compaction cancels it.
    pub(super) async fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> Result<BoxStream<'static, Result<Event, Status>>, Status> {
        let channel = WatchChannel(self.watch.clone().ok_or(ApiError::NotImplemented)?);
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) };
        let responses = client.watch(self.with_metadata(stream::iter([request]))).await?;
        let responses = responses.into_inner().try_take_while(|it| future::ok(!it.canceled));
        Ok(responses.map_ok(|it| stream::iter(it.events).map(Ok)).try_flatten().boxed())
    }

    fn kv(&self) -> KvService<R> {
        KvService(Arc::clone(&self.api))
    }

    fn with_metadata<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }
}

/// etcd's Lock and Election services report every error as `Unknown`. Here `Unavailable` is kept,
/// because it tells the client that another attempt may succeed.
async fn to_service_result<T: Message + Default>(
    result: Result<Response<T>, Status>,
) -> Result<T, Status> {
    let response = result.map_err(|status| match status.code() {
        Code::Unavailable => status,
        _ => Status::unknown(status.message()),
    })?;
    LargeResponse::complete(response).await
}

/// Connects tonic's client directly with the watch service.
struct WatchChannel(WatchHandler);

impl tonic::codegen::Service<http::Request<Body>> for WatchChannel {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> ResponseFuture {
        (self.0)(request)
    }
}
