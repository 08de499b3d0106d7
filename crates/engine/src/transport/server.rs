//! The server of the peer port. It speaks HTTP/1, and frames after a successful handshake.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, FutureExt, ready};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::service::service_fn;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_io::clock::Clock;
use quorate_io::sockets::AcceptErrorLogger;
use quorate_io::tls::Tls;
use quorate_types::MemberId;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::activity::PeerActivities;
use super::client_connection::{self, Connection};
use super::handshake::{self, Handshake, Refusal, RefusalKind};
use super::pages::Page;
use super::peers::reverse;
use super::server_connection::{self, ConnectionTask};
use super::{Lane, PeerService, TransportLimits};
use crate::platform::locks::Mutex;
use crate::platform::net;
use crate::platform::net::{Listener, Socket, Stream};

/// The maximum length of a request's headers, in bytes.
const MAX_HEADER_BYTES: usize = 16 << 10;
/// How long to wait after a connection could not be accepted. The usual reason is that there are no
/// free file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of connections from one member on one lane. There can be several because a
/// member reconnects before this side has noticed the loss of the old connection. The oldest one is
/// closed if there are more.
const MAX_CONNECTIONS_PER_LANE: usize = 4;

/// What the server of a peer port needs.
#[derive(Debug)]
pub struct PeerServer<D> {
    /// Answers the requests.
    pub service: Arc<D>,
    /// The limits and timeouts.
    pub limits: TransportLimits,
    /// Where received bytes are recorded. It is the same as [`super::Peers::activity`], so that
    /// both directions count.
    pub activity: Arc<PeerActivities>,
    /// The clock for all timeouts.
    pub clock: Clock,
    /// The certificates of the port; `None` for plain text.
    pub tls: Option<Tls>,
}

/// The open connections, before and after their handshake.
#[derive(Default)]
struct IncomingConnections {
    last_id: u64,
    half_open: BTreeMap<u64, AbortHandle>,
    established: BTreeMap<(MemberId, Lane), VecDeque<(u64, AbortHandle)>>,
}

/// Shared by the tasks of all connections.
struct ServerState<D> {
    server: PeerServer<D>,
    connections: Mutex<IncomingConnections>,
    stopping: watch::Receiver<bool>,
}

type HttpResponse = Response<Full<Bytes>>;

/// Serves a peer port until `shutdown` completes. Then it accepts no more connections and calls,
/// waits up to [`TransportLimits::drain_timeout`] for running calls, and returns. If the future is
/// dropped earlier, all connections end immediately.
pub async fn serve<D: PeerService>(
    listener: Listener,
    server: PeerServer<D>,
    shutdown: impl Future<Output = ()>,
) {
    let (stop, stopping) = watch::channel(false);
    let drain = server.limits.drain_timeout;
    let shared = Arc::new(ServerState { server, connections: Mutex::default(), stopping });
    // The tasks are aborted when this is dropped.
    let mut tasks = JoinSet::new();
    let mut accept_errors = AcceptErrorLogger::default();
    tokio::pin!(shutdown);
    loop {
        tokio::select! {
            biased;
            () = &mut shutdown => break,
            Some(result) = tasks.join_next(), if !tasks.is_empty() => log_if_panicked(result),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => shared.accept(stream, &mut tasks),
                Err(error) => {
                    accept_errors.log_error(&error);
                    shared.connections.lock().close_oldest_half_open(0);
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
    drop(listener);
    shared.connections.lock().close_oldest_half_open(0);
    stop.send_replace(true);
    let all_ended = async {
        while let Some(result) = tasks.join_next().await {
            log_if_panicked(result);
        }
    };
    // After the timeout, the remaining tasks are aborted.
    let _ = tokio::time::timeout(drain, all_ended).await;
}

fn log_if_panicked(result: Result<(), tokio::task::JoinError>) {
    if let Err(error) = result
        && error.is_panic()
    {
        tracing::error!(%error, "a connection of the peer port failed");
    }
}

impl IncomingConnections {
    /// Closes the oldest connections without a handshake until at most `max_connections` are left.
    /// A real peer completes its handshake long before this.
    fn close_oldest_half_open(&mut self, max_connections: usize) {
        while self.half_open.len() > max_connections
            && let Some((_, oldest)) = self.half_open.pop_first()
        {
            oldest.abort();
        }
    }

    /// Registers a connection as established after its handshake; false if there are too many.
    fn register_handshake(
        &mut self,
        id: u64,
        handshake: &Handshake,
        max_connections: usize,
    ) -> bool {
        if self.established.values().map(VecDeque::len).sum::<usize>() >= max_connections {
            return false;
        }
        // If the connection is missing, it was closed as the oldest of too many.
        let Some(task) = self.half_open.remove(&id) else { return false };
        let same_lane =
            self.established.entry((handshake.from.member, handshake.lane)).or_default();
        same_lane.push_back((id, task));
        if same_lane.len() > MAX_CONNECTIONS_PER_LANE
            && let Some((_, oldest)) = same_lane.pop_front()
        {
            oldest.abort();
        }
        true
    }

    fn remove(&mut self, id: u64) {
        self.half_open.remove(&id);
        self.established.retain(|_, same_lane| {
            same_lane.retain(|(it, _)| *it != id);
            !same_lane.is_empty()
        });
    }
}

impl<D: PeerService> ServerState<D> {
    fn accept(self: &Arc<Self>, socket: Socket, tasks: &mut JoinSet<()>) {
        let mut connections = self.connections.lock();
        connections.last_id += 1;
        let id = connections.last_id;
        let connection = IncomingConnection { shared: Arc::clone(self), id };
        // The lock is held until the connection is registered, because its task may end at once and
        // remove it.
        let task = tasks.spawn(connection.serve(socket));
        connections.half_open.insert(id, task);
        connections.close_oldest_half_open(self.server.limits.max_half_open);
    }

    /// Returns the response to a handshake, and the handshake if it was accepted.
    fn answer_handshake(
        &self,
        id: u64,
        request: &Request<Incoming>,
    ) -> (HttpResponse, Option<Handshake>) {
        let service = &self.server.service;
        let own = service.identity();
        let established =
            Handshake::from_headers(request.method(), request.headers()).and_then(|handshake| {
                if handshake.from.cluster != own.cluster {
                    let has_seen_data = handshake::read_has_seen_data(request.headers());
                    service.on_other_cluster(&handshake, has_seen_data);
                }
                handshake.check_ids(&own)?;
                service.authorize(&handshake)?;
                let is_registered = self.connections.lock().register_handshake(
                    id,
                    &handshake,
                    self.server.limits.max_connections,
                );
                let full = || Refusal::new(RefusalKind::NotReady, "too many connections");
                if is_registered { Ok(handshake) } else { Err(full()) }
            });
        let (page, handshake) = match established {
            Ok(handshake) => {
                let (status, body) = (StatusCode::SWITCHING_PROTOCOLS, Bytes::new());
                (Page { status, headers: HeaderMap::new(), body }, Some(handshake))
            }
            Err(refusal) => {
                tracing::debug!(kind = ?refusal.kind, %refusal, "a peer was refused");
                (Page::json(refusal.kind.status(), refusal.to_json()), None)
            }
        };
        (response(page, handshake::response_headers(&own, handshake.is_some())), handshake)
    }

    async fn answer_page_request(self: Arc<Self>, request: Parts) -> HttpResponse {
        let service = &self.server.service;
        let page = if matches!(request.method, Method::GET | Method::HEAD) {
            let none = || Page::text(StatusCode::NOT_FOUND, "404 page not found\n");
            service.http_page(request.uri.path()).await.unwrap_or_else(none)
        } else {
            Page::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
        };
        response(page, handshake::cluster_header(&service.identity()))
    }
}

fn response(page: Page, headers: HeaderMap) -> HttpResponse {
    let mut response = Response::new(Full::new(page.body));
    *response.status_mut() = page.status;
    *response.headers_mut() = page.headers;
    response.headers_mut().extend(headers);
    response
}

/// A connection to the peer port. It is removed from [`IncomingConnections`] when this is dropped.
struct IncomingConnection<D> {
    shared: Arc<ServerState<D>>,
    id: u64,
}

impl<D: PeerService> IncomingConnection<D> {
    async fn serve(self, socket: Socket) {
        let PeerServer { service, limits, activity, clock, .. } = &self.shared.server;
        let Ok(Some((handshake, stream, received_bytes))) =
            tokio::time::timeout(limits.handshake_timeout, self.perform_handshake(socket)).await
        else {
            return;
        };
        let member_activity = activity.activity_of(handshake.from.member);
        member_activity.record_received(clock.monotonic());
        let stopping = self.shared.stopping.clone();
        let end_error = if handshake.lane == Lane::Reverse {
            let connection = Connection::new(handshake.from, String::new(), handshake.lane, limits);
            let task = client_connection::ConnectionTask {
                stream,
                received_bytes,
                activity: member_activity,
                clock: *clock,
                silence_timeout: limits.silence_timeout,
                idle_timeout: None,
            };
            reverse::run_accepted(connection, task, stopping).await
        } else {
            let task = ConnectionTask {
                handshake,
                limits,
                clock: *clock,
                activity: &member_activity,
                stopping,
            };
            server_connection::run(&**service, task, stream, received_bytes).await
        };
        let (member, lane) = (handshake.from.member, handshake.lane.name());
        tracing::debug!(%member, lane, error = %end_error, "a peer disconnected");
    }

    /// Handles the HTTP part of the connection, which is a single request. Returns the upgraded
    /// connection if the request was a successful handshake.
    async fn perform_handshake(&self, socket: Socket) -> Option<(Handshake, Stream, Bytes)> {
        let stream = net::accept(socket, self.shared.server.tls.as_ref()).await.ok()?;
        let accepted_handshake = Mutex::new(None);
        let service = service_fn(|mut request: Request<Incoming>| {
            if request.uri().path() != handshake::HANDSHAKE_PATH {
                let page = Arc::clone(&self.shared).answer_page_request(request.into_parts().0);
                return Either::Left(page.map(Ok).boxed());
            }
            let (response, handshake) = self.shared.answer_handshake(self.id, &request);
            if let Some(handshake) = handshake {
                *accepted_handshake.lock() = Some((handshake, hyper::upgrade::on(&mut request)));
            }
            Either::Right(ready(Ok::<_, Infallible>(response)))
        });
        // hyper answers invalid requests itself and closes their connections.
        let _ = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.shared.server.limits.handshake_timeout)
            .max_buf_size(MAX_HEADER_BYTES)
            .keep_alive(false)
            // A client such as `nc` shuts down its side right after the request.
            .half_close(true)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await;
        let (handshake, upgrade) = accepted_handshake.into_inner()?;
        let parts = upgrade.await.ok()?.downcast::<TokioIo<Stream>>().ok()?;
        Some((handshake, parts.io.into_inner(), parts.read_buf))
    }
}

impl<D> Drop for IncomingConnection<D> {
    fn drop(&mut self) {
        self.shared.connections.lock().remove(self.id);
    }
}
