//! Passes each HTTP request to the service that handles it: a gRPC call by its path, JSON below
//! `/v3/` through `gateway`, and everything else to the routes in `http`. The checks that apply to
//! all gRPC calls are made here.
//!
//! Source: etcd's `api/v3rpc/interceptor.go`.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, Request, Response, Version};
use futures_util::future::ready;
use hyper::body::Incoming;
use prost::Message;
use quorate_io::proto::etcdserverpb::auth_server::AuthServer;
use quorate_io::proto::etcdserverpb::cluster_server::ClusterServer;
use quorate_io::proto::etcdserverpb::kv_server::KvServer;
use quorate_io::proto::etcdserverpb::lease_server::LeaseServer;
use quorate_io::proto::etcdserverpb::maintenance_server::MaintenanceServer;
use quorate_io::proto::health::health_server::HealthServer;
use quorate_io::proto::quoratepb::move_server::MoveServer;
use quorate_io::proto::quoratepb::usage_server::UsageServer;
use quorate_io::proto::v3electionpb::election_server::ElectionServer;
use quorate_io::proto::v3lockpb::lock_server::LockServer;
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::Service as _;

use super::auth::{Access, AuthService, Credentials};
use super::clients::Client;
use super::cluster::ClusterService;
use super::concurrency::ConcurrencyService;
use super::connection::Connection;
use super::grpc::health::HealthService;
use super::grpc::methods::{self, CallKind, LearnerAccess, Method, Service};
use super::grpc::reflection;
use super::grpc::status::to_grpc_go_error;
use super::grpc::unary::{self, UnaryRequest};
use super::kv::KvService;
use super::kv::large_response::LargeResponse;
use super::lease::LeaseService;
use super::maintenance::MaintenanceService;
use super::metrics::call_metrics::{CallCountingBody, CallTimer, MessageCountingBody};
use super::replica_access::Api;
use super::server::gate::MoveService;
use super::usage::UsageService;
use super::{gateway, http};
use crate::api_error::ApiError;
use crate::apply::Caller;
use crate::replica::Replica;

/// The largest request to the Auth service. It limits the memory of logins that wait for bcrypt.
const MAX_AUTH_MESSAGE_BYTES: usize = 64 << 10;

/// Answers a call that was admitted for this caller.
type Respond<R, B> = fn(&Dispatcher<R>, &Method, Option<Caller>, Request<B>) -> ResponseFuture;

/// The future response to a request.
pub(super) type ResponseFuture =
    Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// The watch service, which the creator of the server passes in
/// ([`Server::with_watch`](super::Server::with_watch)).
pub(super) type WatchHandler = Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>;

/// Passes requests to the services. All connections share one dispatcher.
pub(super) struct Dispatcher<R> {
    pub(super) api: Arc<Api<R>>,
    auth: AuthServer<AuthService<R>>,
    kv: KvServer<KvService<R>>,
    lease: LeaseServer<LeaseService<R>>,
    cluster: ClusterServer<ClusterService<R>>,
    maintenance: MaintenanceServer<MaintenanceService<R>>,
    health: HealthServer<HealthService<R>>,
    lock: LockServer<ConcurrencyService<R>>,
    election: ElectionServer<ConcurrencyService<R>>,
    watch: Option<WatchHandler>,
    http: axum::Router,
    /// Whether gRPC calls are served. Some ports serve only metrics and health checks.
    serves_grpc: bool,
}

impl<R: Replica> Dispatcher<R> {
    pub(super) fn new(api: &Arc<Api<R>>, watch: Option<WatchHandler>) -> Dispatcher<R> {
        let max_bytes = api.options().max_message_bytes();
        let auth = AuthServer::new(AuthService(Arc::clone(api)));
        let kv = KvServer::new(KvService(Arc::clone(api)));
        let lease = LeaseServer::new(LeaseService(Arc::clone(api)));
        let cluster = ClusterServer::new(ClusterService(Arc::clone(api)));
        let maintenance = MaintenanceServer::new(MaintenanceService(Arc::clone(api)));
        let health = HealthServer::new(HealthService(Arc::clone(api)));
        let concurrency = || ConcurrencyService { api: Arc::clone(api), watch: watch.clone() };
        Dispatcher {
            api: Arc::clone(api),
            auth: auth
                .accept_compressed(Gzip)
                .max_decoding_message_size(max_bytes.min(MAX_AUTH_MESSAGE_BYTES)),
            kv: kv.accept_compressed(Gzip).max_decoding_message_size(max_bytes),
            lease: lease.accept_compressed(Gzip).max_decoding_message_size(max_bytes),
            cluster: cluster.accept_compressed(Gzip).max_decoding_message_size(max_bytes),
            maintenance: maintenance.accept_compressed(Gzip).max_decoding_message_size(max_bytes),
            health: health.accept_compressed(Gzip).max_decoding_message_size(max_bytes),
            lock: LockServer::new(concurrency())
                .accept_compressed(Gzip)
                .max_decoding_message_size(max_bytes),
            election: ElectionServer::new(concurrency())
                .accept_compressed(Gzip)
                .max_decoding_message_size(max_bytes),
            watch,
            http: http::client_port_routes(Arc::clone(api)),
            serves_grpc: true,
        }
    }

    /// A dispatcher for a port that serves only metrics and health checks.
    pub(super) fn for_metrics(api: &Arc<Api<R>>) -> Dispatcher<R> {
        let http = http::metrics_routes(Arc::clone(api));
        Dispatcher { http, serves_grpc: false, ..Dispatcher::new(api, None) }
    }

    /// Answers a request. `common_name` is that of the client's verified certificate.
    pub(super) fn handle_request(
        self: &Arc<Self>,
        request: Request<Incoming>,
        common_name: Option<&Arc<str>>,
    ) -> ResponseFuture {
        let common_name = common_name.filter(|_| self.api.options().auth.has_certificate_users);
        if self.serves_grpc && is_grpc(&request) {
            return self.handle_grpc(request, common_name, |this, method, caller, request| {
                match method.path {
                    methods::RANGE => this.handle_without_tonic(
                        caller,
                        request,
                        async |kv, headers, caller, it| {
                            kv.range_with_headers(&headers, caller.as_ref(), it).await
                        },
                    ),
                    methods::PUT => this.handle_without_tonic(
                        caller,
                        request,
                        async |kv, headers, caller, it| {
                            kv.put_with_headers(&headers, caller.as_ref(), it).await
                        },
                    ),
                    methods::TXN => this.handle_without_tonic(
                        caller,
                        request,
                        async |kv, headers, caller, it| {
                            kv.txn_with_headers(&headers, caller.as_ref(), it).await
                        },
                    ),
                    _ => this.handle_by_tonic(method, caller, request.map(Body::new)),
                }
            });
        }
        // This is the default check of HAProxy. etcd answers it on client ports, for any path.
        if self.serves_grpc && request.method() == hyper::Method::OPTIONS {
            return Box::pin(ready(Ok(Response::default())));
        }
        if let Some(redirect) = http::redirect_to_clean_path(request.uri()) {
            return Box::pin(ready(Ok(redirect.map(Body::new))));
        }
        let serves_gateway = self.serves_grpc && self.api.options().serves_gateway;
        if serves_gateway && gateway::is_gateway_path(request.uri().path()) {
            // A source without `client-cert-auth` has served such clients, and they must not fail after a
            // switch. The name gives them no rights here either.
            if common_name.is_some_and(|it| !it.is_empty())
                && self
                    .api
                    .replica()
                    .read(|it| it.auth().is_enabled() && it.moves().pairing.source == 0)
            {
                return Box::pin(ready(Ok(http::common_name_refusal().map(Body::new))));
            }
            return Arc::clone(self).handle_json(request);
        }
        self.handle_http(request, common_name)
    }

    fn handle_json(self: Arc<Self>, request: Request<Incoming>) -> ResponseFuture {
        let max_bytes = self.api.options().max_message_bytes();
        let memory = self.api.json_memory.clone();
        let call_grpc = move |call| self.handle_grpc(call, None, Self::handle_by_tonic);
        Box::pin(async move { Ok(gateway::handle(request, max_bytes, &memory, call_grpc).await) })
    }

    /// Checks and counts a gRPC call, and lets `respond` answer it.
    fn handle_grpc<B: Send + 'static>(
        self: &Arc<Self>,
        request: Request<B>,
        common_name: Option<&Arc<str>>,
        respond: Respond<R, B>,
    ) -> ResponseFuture {
        let path = request.uri().path();
        let Some((position, method)) = methods::find(path) else {
            return unknown_method_response(path);
        };
        self.api.metrics().count_call_start(position);
        let is_timed = !method.is_slow_by_design || self.api.options().times_all_calls;
        let timer = CallTimer::new(Arc::clone(self.api.metrics()), position, is_timed);
        if let Err(error) = self.check_call(method, request.headers()) {
            return Box::pin(ready(Ok(self.refuse(error, timer))));
        }
        let credentials = self.api.credentials(request.headers(), common_name);
        match self.api.try_admit(method.access, &credentials) {
            Ok(caller) => self.respond_and_count(method, caller, request, respond, timer),
            Err(_) => {
                Arc::clone(self).admit_and_respond(method, credentials, request, respond, timer)
            }
        }
    }

    /// Handles a call that could not be admitted at once.
    fn admit_and_respond<B: Send + 'static>(
        self: Arc<Self>,
        method: &'static Method,
        credentials: Credentials,
        mut request: Request<B>,
        respond: Respond<R, B>,
        timer: CallTimer,
    ) -> ResponseFuture {
        Box::pin(async move {
            let caller = match (self.api.admit(method.access, &credentials).await, method.path) {
                (Ok(caller), _) => caller,
                // As in etcd, a transaction without any key needs no credentials.
                (Err(ApiError::UserEmpty), methods::TXN) => None,
                // As in etcd, the stream is opened, and each of its watches gets the error.
                (Err(error), methods::WATCH) => {
                    request.extensions_mut().insert(error);
                    None
                }
                (Err(error), _) => return Ok(self.refuse(error, timer)),
            };
            self.respond_and_count(method, caller, request, respond, timer).await
        })
    }

    /// Answers a call that was admitted, as a call of its client.
    fn respond_and_count<B>(
        &self,
        method: &Method,
        caller: Option<Caller>,
        request: Request<B>,
        respond: Respond<R, B>,
        mut timer: CallTimer,
    ) -> ResponseFuture {
        let (kind, client) = (method.kind, self.count_call(caller.as_ref()));
        let response = client.sync_scope(|| respond(self, method, caller, request));
        Box::pin(client.scope(async move {
            let Ok(mut response) = response.await;
            if LargeResponse::exchange_body(&mut response) {
                // The call's duration and its status are known only after the last value.
                return Ok(response.map(|body| Body::new(CallCountingBody::new(body, timer))));
            }
            let response = with_grpc_go_error(response);
            let code = Status::from_header_map(response.headers()).map(|it| it.code());
            match (code, kind) {
                (Some(code), _) => timer.finish(code),
                (None, CallKind::Unary) => timer.finish(tonic::Code::Ok),
                (None, CallKind::ServerStream | CallKind::BidiStream) => {
                    return Ok(response.map(|body| Body::new(CallCountingBody::new(body, timer))));
                }
            }
            Ok(response)
        }))
    }

    /// Answers a call that is not admitted. It counts too, because its client may repeat it in a loop.
    fn refuse(&self, error: ApiError, mut timer: CallTimer) -> Response<Body> {
        self.count_call(None);
        let status = Status::from(error);
        timer.finish(status.code());
        status.into_http()
    }

    fn count_call(&self, caller: Option<&Caller>) -> Client {
        let user = caller.and_then(Caller::name).unwrap_or_default();
        self.api.clients.count_call(Connection::current().origin(), user)
    }

    fn handle_by_tonic(
        &self,
        method: &Method,
        caller: Option<Caller>,
        request: Request<Body>,
    ) -> ResponseFuture {
        let request = with_caller(request, caller);
        let metrics = self.api.metrics();
        let request = request.map(|body| MessageCountingBody::of_request(body, metrics));
        // Cloning a service copies only a few pointers.
        let response: ResponseFuture = match method.service {
            Service::Kv => self.kv.clone().call(request),
            Service::Lease => self.lease.clone().call(request),
            Service::Cluster => self.cluster.clone().call(request),
            Service::Maintenance => self.maintenance.clone().call(request),
            Service::Health => self.health.clone().call(request),
            Service::Lock => self.lock.clone().call(request),
            Service::Election => self.election.clone().call(request),
            Service::Reflection => reflection::handle(request.map(Body::new)),
            Service::Auth => self.auth.clone().call(request),
            Service::Move => {
                MoveServer::new(MoveService(self.api.options().mover.clone())).call(request)
            }
            Service::Usage => UsageServer::new(UsageService(Arc::clone(&self.api))).call(request),
            Service::Watch => match &self.watch {
                Some(watch) => watch(request.map(Body::new)),
                None => not_implemented_response(),
            },
        };
        if method.kind != CallKind::Unary {
            return response; // `CallCountingBody` counts the messages of a stream
        }
        let metrics = Arc::clone(metrics);
        Box::pin(async move {
            let Ok(response) = response.await;
            Ok(response.map(|body| Body::new(MessageCountingBody::of_response(body, &metrics))))
        })
    }

    /// Whether a request is a health check or reads the metrics. Such requests are answered even
    /// before the node is ready.
    pub(super) fn is_probe<B>(request: &Request<B>) -> bool {
        // `OPTIONS` always succeeds, so a load balancer would take the node for ready.
        request.method() != hyper::Method::OPTIONS && http::is_probe(request.uri().path())
    }

    /// Handles a call of the KV service without tonic if the request allows it (`grpc/unary.rs`).
    fn handle_without_tonic<Q: Message + Default, A: Message, F>(
        &self,
        caller: Option<Caller>,
        request: Request<Incoming>,
        answer: impl FnOnce(KvService<R>, HeaderMap, Option<Caller>, Q) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<tonic::Response<A>, Status>> + Send,
    {
        let (api, mut tonic) = (Arc::clone(&self.api), self.kv.clone());
        Box::pin(async move {
            let (metrics, max_bytes) = (api.metrics(), api.options().max_message_bytes());
            let request = match unary::decode_request(request, max_bytes, metrics).await {
                UnaryRequest::Decoded(headers, it) => {
                    let result = answer(KvService(Arc::clone(&api)), headers, caller, it).await;
                    return Ok(unary::encode_response(result, metrics));
                }
                UnaryRequest::ForTonic(request) => request,
            };
            let request = request.map(|body| MessageCountingBody::of_request(body, metrics));
            let Ok(response) = tonic.call(with_caller(request, caller)).await;
            Ok(response.map(|body| Body::new(MessageCountingBody::of_response(body, metrics))))
        })
    }

    /// The checks that apply to every gRPC call, made before its request is decoded.
    fn check_call(&self, method: &Method, headers: &HeaderMap) -> Result<(), ApiError> {
        let version = headers.get("client-api-version").map_or(&b"unknown"[..], |it| it.as_bytes());
        let Ok(version) = std::str::from_utf8(version) else {
            return Err(ApiError::InvalidClientApiVersion);
        };
        self.api.metrics().count_client_request(method.kind, version);
        let raft_status = self.api.raft_status();
        if raft_status.is_learner && method.learner_access == LearnerAccess::Refused {
            return Err(ApiError::NotSupportedForLearner);
        }
        if raft_status.is_disk_stalled && !method.is_served_when_stalled {
            return Err(ApiError::DiskStalled);
        }
        // A backup must never hold half a copy, or the emptiness before the first one.
        if matches!(method.path, methods::WATCH | methods::SNAPSHOT)
            && self.api.options().mover.as_ref().is_some_and(|it| it.lacks_copy())
        {
            return Err(ApiError::StandbyCopying);
        }
        let requires_leader = headers.get("hasleader").is_some_and(|it| it == "true");
        if requires_leader && raft_status.leader.is_none() {
            return Err(ApiError::NoLeader);
        }
        Ok(())
    }

    fn handle_http(
        &self,
        request: Request<Incoming>,
        common_name: Option<&Arc<str>>,
    ) -> ResponseFuture {
        let (api, mut routes) = (Arc::clone(&self.api), self.http.clone());
        let access = http::access(request.method(), request.uri().path());
        let credentials = api.credentials(request.headers(), common_name);
        Box::pin(async move {
            if access != Access::Public
                && let Err(error) = api.admit(access, &credentials).await
            {
                return Ok(http::access_refusal(error).map(Body::new));
            }
            routes.call(request).await.map(|it| it.map(Body::new))
        })
    }
}

fn with_caller<B>(mut request: Request<B>, caller: Option<Caller>) -> Request<B> {
    if let Some(caller) = caller {
        request.extensions_mut().insert(caller);
    }
    request
}

/// Whether a request is a gRPC call. As in grpc-go, a call has to use HTTP/2.
pub(super) fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get("content-type").map_or(&b""[..], HeaderValue::as_bytes);
    request.version() == Version::HTTP_2 && kind.starts_with(b"application/grpc")
}

/// The error of grpc-go for a method that does not exist.
fn unknown_method_response(path: &str) -> ResponseFuture {
    let text = match path.trim_start_matches('/').rsplit_once('/') {
        Some((service, method)) if methods::has_service(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    Box::pin(ready(Ok(Status::unimplemented(text).into_http())))
}

fn not_implemented_response() -> ResponseFuture {
    Box::pin(ready(Ok(Status::from(ApiError::NotImplemented).into_http())))
}

/// Replaces an error of tonic by the one that grpc-go returns in this case ([`to_grpc_go_error`]).
fn with_grpc_go_error(response: Response<Body>) -> Response<Body> {
    // Only errors with the code `OutOfRange` (11) may have to be replaced, so others are not
    // parsed.
    if response.headers().get("grpc-status").is_none_or(|it| it != "11") {
        return response;
    }
    match Status::from_header_map(response.headers()) {
        Some(status) => to_grpc_go_error(status).into_http(),
        None => response,
    }
}
