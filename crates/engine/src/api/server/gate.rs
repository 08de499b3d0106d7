//! Decides for each new connection whether this member serves it, while the cluster is being moved.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{Request, StatusCode, header};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::future::{BoxFuture, pending, ready};
use hyper::body::Incoming;
use quorate_io::direct::{MAX_OPENING_BYTES, Opener};
use quorate_io::proto::quoratepb::{Json, move_server};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::body::Body;

use super::listener::ClientSocket;
use crate::api::dispatch::{ResponseFuture, is_grpc};
use crate::api::grpc::methods;
use crate::api::{ApiOptions, http};
use crate::api_error::ApiError;

/// A connection is held for this long at most, because its client may have gone away.
const HOLD_TIMEOUT: Duration = Duration::from_secs(20);

/// What becomes of the connections of applications. They are closed when this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// This member serves them.
    Serve,
    /// They are passed on to the source.
    Relay,
    /// They wait for another treatment.
    Hold,
    /// Each call gets this error.
    Refuse(ApiError),
}

/// The part of a node that moves the cluster, as the client port uses it.
pub trait Mover: Debug + Send + Sync {
    /// The present treatment, and its changes.
    fn treatment(&self) -> watch::Receiver<Treatment>;
    /// Whether only clients with a verified certificate are served, although the port admits others.
    fn requires_certificates(&self) -> bool;
    /// Whether this is a standby without a whole copy, which includes one that has not met its source yet.
    fn lacks_copy(&self) -> bool;
    /// Relays a connection until it ends or the treatment changes.
    fn relay(&self, socket: TcpStream) -> BoxFuture<'_, ()>;
    /// What Status answers say about the move, if there is one.
    fn status(&self) -> Option<Vec<u8>>;
    /// Carries out a request of root.
    fn answer(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, Status>>;
}

/// Implements `quoratepb.Move`.
pub(in crate::api) struct MoveService(pub(in crate::api) Option<Arc<dyn Mover>>);

#[tonic::async_trait]
impl move_server::Move for MoveService {
    async fn request(
        &self,
        request: tonic::Request<Json>,
    ) -> Result<tonic::Response<Json>, Status> {
        let mover = self.0.as_ref().ok_or(ApiError::NotImplemented)?;
        Ok(Json { text: mover.answer(request.into_inner().text).await? }.into())
    }
}

/// The terms on which a connection is served.
#[derive(Default)]
pub(in crate::api) struct Pass {
    /// The error for all but health checks and metrics.
    refusal: Option<ApiError>,
    /// `None` if the treatment does not concern the connection.
    changes: Option<watch::Receiver<Treatment>>,
    /// Is asked at each request, also for Quorate's own clients, because anybody can have their mark.
    mover: Option<Arc<dyn Mover>>,
    /// The connection that asks for a change has to outlive it, to get its answer.
    has_asked_for_move: AtomicBool,
}

impl Pass {
    /// Returns the connection if this member is to serve it, and otherwise `None` once it has ended.
    pub(in crate::api) async fn obtain(
        mut socket: ClientSocket,
        options: &ApiOptions,
        permits: &Semaphore,
    ) -> Option<(ClientSocket, Pass)> {
        let Some(mover) = &options.mover else { return Some((socket, Pass::default())) };

        let mut changes = mover.treatment();
        let mut opener = Opener::Application;
        let is_moving = *changes.borrow() != Treatment::Serve;
        if is_moving {
            (socket, opener) =
                timeout(options.header_timeout, identify(socket)).await.ok()?.ok()?;
        }

        let pass = Pass { mover: Some(Arc::clone(mover)), ..Pass::default() };
        if opener == Opener::Quorate {
            return Some((socket, pass));
        }

        let decided =
            changes.wait_for(|treatment| *treatment != Treatment::Hold || opener == Opener::Probe);
        let treatment = *timeout(HOLD_TIMEOUT, decided).await.ok()?.ok()?;

        let (socket, refusal) = match (treatment, socket) {
            (Treatment::Serve, socket) => (socket, None),
            (Treatment::Refuse(error), socket) => (socket, Some(error)),
            (Treatment::Relay, ClientSocket::Tcp(stream, _)) if opener == Opener::Application => {
                // The connection to the source is a second open file.
                let _permit = permits.try_acquire().ok()?;
                mover.relay(TcpStream::from_std(stream).ok()?).await;
                return None;
            }
            (Treatment::Relay | Treatment::Hold, socket) => (socket, Some(ApiError::Standby)),
        };
        Some((socket, Pass { refusal, changes: Some(changes), ..pass }))
    }

    /// Whether an HTTP/1 client may send another request. After a probe, it may be one for the source.
    pub(in crate::api) fn allows_keep_alive(&self) -> bool {
        self.refusal.is_none()
    }

    /// Returns when the connection has to be closed.
    pub(in crate::api) async fn expired(&self) {
        if let Some(mut changes) = self.changes.clone()
            && changes.changed().await.is_ok()
            && !self.has_asked_for_move.load(Ordering::Relaxed)
        {
            return;
        }
        pending::<()>().await;
    }

    /// The answer to a request that is not served.
    pub(in crate::api) fn refuse(
        &self,
        request: &Request<Incoming>,
        has_certificate: bool,
    ) -> Option<ResponseFuture> {
        let path = request.uri().path();
        if path == methods::MOVE {
            self.has_asked_for_move.store(true, Ordering::Relaxed);
        }

        let is_stranger = !has_certificate
            && self.mover.as_ref().is_some_and(|mover| mover.requires_certificates());
        let refusal = match self.refusal {
            Some(refusal) => refusal,
            None if is_stranger => ApiError::StandbyNeedsCertificate,
            None => return None,
        };
        if http::is_probe(path) {
            return None;
        }

        let status = Status::from(refusal);
        let response = if is_grpc(request) {
            status.into_http()
        } else {
            let code = i32::from(status.code());
            let message = status.message();
            let json = serde_json::json!({"error": message, "code": code, "message": message});
            let headers = [(header::CONTENT_TYPE, "application/json")];
            (StatusCode::SERVICE_UNAVAILABLE, headers, json.to_string())
                .into_response()
                .map(Body::new)
        };
        Some(Box::pin(ready(Ok(response))))
    }
}

/// Finds out who has opened a connection, without reading from it. The caller has to set a timeout.
pub(in crate::api) async fn identify(socket: ClientSocket) -> io::Result<(ClientSocket, Opener)> {
    let ClientSocket::Tcp(stream, tls) = socket else { return Ok((socket, Opener::Application)) };
    let stream = TcpStream::from_std(stream)?;
    let opener = peek_opener(&stream).await?;
    Ok((ClientSocket::Tcp(stream.into_std()?, tls), opener))
}

async fn peek_opener(stream: &TcpStream) -> io::Result<Opener> {
    let mut opening = vec![0; MAX_OPENING_BYTES];
    let mut pause = Duration::from_millis(1);
    loop {
        let length @ 1.. = stream.peek(&mut opening).await? else {
            return Err(io::ErrorKind::UnexpectedEof.into());
        };
        if let Some(opener) = Opener::of(&opening[..length]) {
            return Ok(opener);
        }

        // A socket with unread bytes is always readable, so more of them cannot be awaited.
        sleep(pause).await;
        pause *= 2;
    }
}
