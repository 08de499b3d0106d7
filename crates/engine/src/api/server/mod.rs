//! Accepts client connections up to a limit, serves HTTP/1 and HTTP/2 on them, and shuts down
//! gracefully.
//!
//! All listeners accept HTTP/1 and HTTP/2, either with TLS or without. A client has
//! [`ApiOptions::header_timeout`] for its TLS handshake and its first bytes, and less near the
//! limit, so that unused connections do not keep others out. For the same reason, idle HTTP/1
//! connections are closed near the limit. HTTP/2 clients are pinged when they have sent nothing for
//! some time.

pub(super) mod gate;
pub(super) mod http_limits;
pub(super) mod listener;
pub(super) mod stalled;
mod stream_scheduler;

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::{Request, Response};
use futures_util::TryFutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_io::direct::Opener;
use quorate_io::sockets::{AcceptErrorLogger, ConnectionLimitLogger};
use quorate_io::tls::Stream;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::NamedService;

use self::gate::{Pass, identify};
use self::http_limits::{http1_builder, http2_builder};
use self::listener::{ClientListener, ClientSocket};
use self::stalled::StallSignal;
use self::stream_scheduler::StreamScheduler;
use super::client_stream::{ClientStream, Protocol};
use super::connection::Connection;
use super::dispatch::{Dispatcher, ResponseFuture, WatchHandler};
use super::fairness::charged_body::ChargedBody;
use super::options::ApiOptions;
use super::replica_access::Api;
use crate::replica::Replica;

/// How long a new client may take for its first bytes near the limit of connections.
const CROWDED_TIMEOUT: Duration = Duration::from_secs(2);
/// The most connections to a port that serves only metrics and health checks.
const MAX_METRICS_CONNECTIONS: usize = 64;
/// How long a new HTTP/2 client waits for the node to get ready before it is disconnected.
const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause after a connection could not be accepted, for example because the limit of open files
/// is reached.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Serves the API on the client port.
pub struct Server<R> {
    api: Arc<Api<R>>,
    watch: Option<WatchHandler>,
    is_ready: watch::Receiver<bool>,
}

impl<R: Replica> Server<R> {
    /// A server that is ready at once and has no watch service.
    pub fn new(api: Arc<Api<R>>) -> Server<R> {
        let (_, is_ready) = watch::channel(true);
        Server { api, watch: None, is_ready }
    }

    /// Sets the signal that the node is ready. Until it is true, only health checks and metrics are
    /// served, and only over HTTP/1. Other HTTP/1 requests wait. On HTTP/2 connections the server
    /// sends nothing at all, so that a client with several endpoints uses another one.
    #[must_use]
    pub fn with_ready_signal(self, is_ready: watch::Receiver<bool>) -> Server<R> {
        Server { is_ready, ..self }
    }

    /// Sets the service for `etcdserverpb.Watch`. Without one, its calls get `Unimplemented`.
    #[must_use]
    pub fn with_watch<S>(self, watch: S) -> Server<R>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
            + NamedService
            + Clone
            + Send
            + Sync
            + 'static,
        S::Future: Send + 'static,
    {
        let watch = move |request| -> ResponseFuture { Box::pin(watch.clone().call(request)) };
        Server { watch: Some(Arc::new(watch)), ..self }
    }

    /// Serves on all listeners until `shutdown` completes. Then the server accepts no further
    /// connections, ends long-lived streams, and waits up to [`ApiOptions::shutdown_grace`] for
    /// other calls to complete.
    pub async fn serve(
        self,
        listeners: Vec<impl Into<ClientListener>>,
        shutdown: impl Future<Output = ()>,
    ) {
        let options = self.api.options().clone();
        let (stop, stopping) = watch::channel(false);
        let dispatcher = Dispatcher::new(&self.api, self.watch);
        let stall = self.api.stall_signal.clone();
        let lifecycle = LifecycleSignals { is_ready: self.is_ready, stopping, stall };

        let mut tasks = spawn_acceptors(listeners, dispatcher, &options, &lifecycle);
        let leader_change_counter = tokio::spawn(count_leader_changes(Arc::clone(&self.api)));
        shutdown.await;

        self.api.stop();
        stop.send_replace(true);
        let all_ended = async { while tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(options.shutdown_grace, all_ended).await.is_err() {
            tracing::info!("connections that are still open are closed");
            tasks.shutdown().await;
        }
        leader_change_counter.abort();
    }
}

/// Serves a replica on all listeners until `shutdown` completes; see [`Server::serve`].
pub async fn serve<R: Replica>(
    listeners: Vec<impl Into<ClientListener>>,
    api: Arc<Api<R>>,
    shutdown: impl Future<Output = ()>,
) {
    Server::new(api).serve(listeners, shutdown).await;
}

/// Serves only metrics and health checks (etcd's `--listen-metrics-urls`) until the future is
/// dropped. This may begin before the node is ready. The readiness check then fails.
pub async fn serve_metrics<R: Replica>(
    listeners: Vec<impl Into<ClientListener>>,
    api: Arc<Api<R>>,
) {
    let options = api.options().clone();
    let max_connections = options.max_connections.min(MAX_METRICS_CONNECTIONS);
    let options = ApiOptions { max_connections, mover: None, ..options };

    let (_stop, stopping) = watch::channel(false);
    let lifecycle = LifecycleSignals {
        is_ready: watch::channel(true).1,
        stopping,
        stall: StallSignal::never(),
    };

    let dispatcher = Dispatcher::for_metrics(&api);
    let mut tasks = spawn_acceptors(listeners, dispatcher, &options, &lifecycle);
    while tasks.join_next().await.is_some() {}
}

fn spawn_acceptors<R: Replica>(
    listeners: Vec<impl Into<ClientListener>>,
    dispatcher: Dispatcher<R>,
    options: &ApiOptions,
    lifecycle: &LifecycleSignals,
) -> JoinSet<()> {
    let dispatcher = Arc::new(dispatcher);
    let permits = Arc::new(Semaphore::new(options.max_connections));

    let mut tasks = JoinSet::new();
    for listener in listeners {
        let acceptor = Acceptor {
            dispatcher: Arc::clone(&dispatcher),
            options: options.clone(),
            permits: Arc::clone(&permits),
            lifecycle: lifecycle.clone(),
        };
        tasks.spawn(acceptor.accept(listener.into()));
    }
    tasks
}

/// Counts the leader changes for the metrics.
async fn count_leader_changes<R: Replica>(api: Arc<Api<R>>) {
    let mut changes = api.replica().raft_status_changes();
    let mut last = None;
    loop {
        let leader = changes.borrow_and_update().leader;
        if leader.is_some() && leader != last {
            api.metrics().leader_changes.inc();
        }
        // As in etcd, the same leader counts again if there was none in between.
        last = leader;
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The signals that connections wait for: that the node is ready, that the server stops, and that
/// the disk has stalled.
#[derive(Clone)]
struct LifecycleSignals {
    is_ready: watch::Receiver<bool>,
    stopping: watch::Receiver<bool>,
    stall: StallSignal,
}

impl LifecycleSignals {
    /// Waits until the node is ready. Returns false if the server stops first.
    async fn wait_ready(&mut self) -> bool {
        tokio::select! {
            biased;
            ready = self.is_ready.wait_for(|is_ready| *is_ready) => ready.is_ok(),
            _ = self.stopping.wait_for(|is_stopping| *is_stopping) => false,
        }
    }
}

/// Accepts the connections of one listener.
struct Acceptor<R> {
    dispatcher: Arc<Dispatcher<R>>,
    options: ApiOptions,
    /// Each connection holds one permit. All listeners share them.
    permits: Arc<Semaphore>,
    lifecycle: LifecycleSignals,
}

impl<R: Replica> Acceptor<R> {
    /// Accepts connections until the server stops, and then waits until all of them have ended.
    async fn accept(mut self, listener: ClientListener) {
        let mut connections = JoinSet::new();
        let mut accept_errors = AcceptErrorLogger::default();
        let mut connection_limit = ConnectionLimitLogger::default();

        loop {
            if self.permits.available_permits() == 0 {
                connection_limit.log(self.options.max_connections);
            }

            // This cannot fail, because nothing closes the semaphore.
            let permit = Arc::clone(&self.permits).acquire_owned();
            let accepted = tokio::select! {
                biased;
                _ = self.lifecycle.stopping.wait_for(|is_stopping| *is_stopping) => break,
                Some(ended) = connections.join_next() => {
                    log_if_panicked(ended);
                    continue;
                }
                accepted = async { (permit.await, listener.accept().await) } => accepted,
            };
            let (Ok(permit), accepted) = accepted else { break };

            match accepted {
                Ok((socket, peer, origin)) => {
                    let connection = HttpConnection {
                        dispatcher: Arc::clone(&self.dispatcher),
                        options: self.options.clone(),
                        lifecycle: self.lifecycle.clone(),
                        common_name: None,
                        permits: Arc::clone(&self.permits),
                    };
                    let run = async move {
                        Connection::with_origin(origin).scope(connection.run(socket, &peer)).await;
                        drop(permit);
                    };
                    let runtime =
                        self.options.client_runtime.clone().unwrap_or_else(Handle::current);
                    connections.spawn_on(run, &runtime);
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => {
                    accept_errors.log_error(&error);
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }

        drop(listener);
        while let Some(ended) = connections.join_next().await {
            log_if_panicked(ended);
        }
    }
}

fn log_if_panicked(ended: Result<(), JoinError>) {
    if let Err(error) = ended
        && error.is_panic()
    {
        tracing::error!(%error, "a connection of a client failed");
    }
}

/// Whether the next connection can be accepted without a pause: the client has closed this one
/// before it was accepted, or a signal has interrupted the call.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}

/// Whether three quarters of the permits are in use.
fn is_crowded(permits: &Semaphore, options: &ApiOptions) -> bool {
    permits.available_permits() <= options.max_connections / 4
}

/// Returns when the server is crowded, but not before [`CROWDED_TIMEOUT`].
async fn wait_until_crowded(permits: &Semaphore, options: &ApiOptions) {
    loop {
        tokio::time::sleep(CROWDED_TIMEOUT).await;
        if is_crowded(permits, options) {
            return;
        }
    }
}

/// A client's connection.
struct HttpConnection<R> {
    dispatcher: Arc<Dispatcher<R>>,
    options: ApiOptions,
    lifecycle: LifecycleSignals,
    /// The common name of the client's certificate, once it is verified.
    common_name: Option<Arc<str>>,
    /// The permits for further connections.
    permits: Arc<Semaphore>,
}

impl<R: Replica> HttpConnection<R> {
    async fn run(mut self, socket: ClientSocket, peer: &str) {
        let admitted = tokio::select! {
            admitted = Box::pin(Pass::obtain(socket, &self.options, &self.permits)) => admitted,
            _ = self.lifecycle.stopping.wait_for(|is_stopping| *is_stopping) => None,
        };
        let Some((socket, pass)) = admitted else { return };

        let next_stall = self.lifecycle.stall.clone().next_stall();
        let connection = Connection::current();
        tokio::select! {
            biased;
            () = pass.expired() => {}
            () = next_stall => {}
            () = connection.evicted() => tracing::warn!(
                %peer,
                "a connection was closed, because memory is short and its client does not read"
            ),
            () = self.serve(socket, peer, &pass) => {}
        }
    }

    async fn serve(&mut self, mut socket: ClientSocket, peer: &str, pass: &Pass) {
        let is_stalled = self.lifecycle.stall.is_stalled();
        let mut is_sent_away = false;
        let opening = async {
            if is_stalled {
                let opener;
                (socket, opener) = identify(socket).await?;
                is_sent_away = opener != Opener::Quorate;
            }
            let stream = socket.open().await?;
            self.common_name = stream.remote_common_name().map(Arc::from);
            ClientStream::detect_protocol(stream).await
        };
        let accepted = tokio::select! {
            accepted = tokio::time::timeout(self.options.header_timeout, opening) => accepted,
            () = wait_until_crowded(&self.permits, &self.options) => return,
            _ = self.lifecycle.stopping.wait_for(|is_stopping| *is_stopping) => return,
        };

        let ended = match accepted {
            Err(_) => {
                tracing::debug!(%peer, "a client has sent nothing in time");
                return;
            }
            Ok(Err(error)) => {
                tracing::debug!(%peer, %error, "a client was disconnected before its first request");
                return;
            }
            Ok(Ok((Protocol::Http1, stream))) => self.serve_http1(stream, pass).await,
            Ok(Ok((Protocol::Http2, _))) if is_sent_away => return,
            Ok(Ok((Protocol::Http2, stream))) => {
                // The timeout also ends connections whose clients have gone away. That cannot be
                // noticed while nothing is sent to them.
                let is_ready = tokio::time::timeout(READY_TIMEOUT, self.lifecycle.wait_ready());
                if is_ready.await != Ok(true) {
                    return;
                }
                self.serve_http2(stream, pass).await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%peer, %error, "a connection broke");
        }
    }

    async fn serve_http1(
        &mut self,
        mut stream: ClientStream<Stream>,
        pass: &Pass,
    ) -> Result<(), hyper::Error> {
        let dispatcher = Arc::clone(&self.dispatcher);
        let lifecycle = self.lifecycle.clone();
        let common_name = self.common_name.clone();
        let eof_delay = stream.eof_delay();
        let has_new_request = &AtomicBool::new(false);

        let service = service_fn(move |request: Request<Incoming>| {
            has_new_request.store(true, Ordering::Relaxed);
            let dispatcher = Arc::clone(&dispatcher);
            let mut lifecycle = lifecycle.clone();
            let common_name = common_name.clone();
            let is_probe = Dispatcher::<R>::is_probe(&request);

            // Any other request may wait without a limit, for a lock or for the node to be ready.
            let is_answered_soon =
                is_probe || (request.method().is_safe() && *lifecycle.is_ready.borrow());
            let eof_guard = is_answered_soon.then(|| eof_delay.begin());

            async move {
                let _eof_guard = eof_guard;
                // If the server stops before the node is ready, the request is handled all the
                // same.
                if !is_probe {
                    lifecycle.wait_ready().await;
                }

                let refusal = pass.refuse(&request, common_name.is_some());
                refusal
                    .unwrap_or_else(|| dispatcher.handle_request(request, common_name.as_ref()))
                    .await
                    .map(|response| {
                        ChargedBody::wrap(response, dispatcher.api.unsent_memory.clone())
                    })
            }
        });

        let mut connection = pin!(
            http1_builder()
                .keep_alive(pass.allows_keep_alive() && !self.lifecycle.stall.is_stalled())
                .serve_connection(TokioIo::new(stream), service)
        );

        let mut was_used = false;
        loop {
            tokio::select! {
                biased;
                ended = &mut connection => return ended,
                _ = self.lifecycle.stopping.wait_for(|is_stopping| *is_stopping) => break,
                () = tokio::time::sleep(self.options.header_timeout) => {}
            }

            // A request fails if it is sent just as its connection is closed. So one that was used
            // stays open, as with etcd, unless other clients need its place.
            if has_new_request.swap(false, Ordering::Relaxed) {
                was_used = true;
            } else if !was_used {
                return Ok(());
            } else if is_crowded(&self.permits, &self.options) {
                break;
            }
        }

        // A response that is under way, such as that of a watch, continues.
        connection.as_mut().graceful_shutdown();
        connection.await
    }

    async fn serve_http2(
        &mut self,
        stream: ClientStream<Stream>,
        pass: &Pass,
    ) -> Result<(), hyper::Error> {
        let dispatcher = Arc::clone(&self.dispatcher);
        let mut scheduler = StreamScheduler::new();
        let common_name = self.common_name.clone();
        let service = service_fn(move |request| {
            let memory = dispatcher.api.unsent_memory.clone();
            pass.refuse(&request, common_name.is_some())
                .unwrap_or_else(|| dispatcher.handle_request(request, common_name.as_ref()))
                .map_ok(move |response| ChargedBody::wrap(response, memory))
        });

        let connection = http2_builder(scheduler.spawner(), &self.options)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        tokio::select! {
            ended = poll_fn(|context| scheduler.poll(connection.as_mut(), context)) => return ended,
            _ = self.lifecycle.stopping.wait_for(|is_stopping| *is_stopping) => {}
        }

        connection.as_mut().graceful_shutdown();
        poll_fn(|context| scheduler.poll(connection.as_mut(), context)).await
    }
}
