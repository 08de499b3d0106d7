//! The API of etcd on the client port: its gRPC calls, and the health checks, metrics and v2 member
//! list over plain HTTP.
//!
//! ```text
//! socket ── ClientStream (protocol, :authority) ── Dispatcher ─┬─ kv, lease, cluster, ..  gRPC
//!                                                              ├─ gateway                 JSON
//!                                                              └─ http                    HTTP
//!                     all services ── Api ── Replica::propose / read_barrier / read
//! ```
//!
//! A service checks a request, passes it to the [`Replica`](super::replica::Replica), and completes
//! the header of the response. The module [`apply`](super::apply) defines what each operation does
//! to the state. The watch service is added to a server by [`Server::with_watch`].

mod auth;
mod call_metrics;
mod charged_body;
mod client_stream;
pub mod clients;
mod cluster;
mod concurrency;
mod connection;
mod dispatch;
mod downgrade;
mod fair_share;
mod gate;
mod gateway;
mod grpc_status;
mod grpc_timeout;
mod hash_cache;
mod health;
mod http;
mod http_limits;
mod kv;
mod large_response;
mod lease;
mod listener;
mod maintenance;
mod memory_budget;
mod methods;
mod metrics;
mod options;
mod peer_urls;
mod proposal_queue;
mod range_stream;
mod read_threads;
mod reads;
mod reflection;
mod replica_access;
mod response_memory;
mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
mod slow_calls;
mod snapshot_stream;
mod stalled;
mod stream_scheduler;
mod unary;
mod usage;
pub mod watch;

pub use auth::{AuthOptions, Jwt, JwtSettings};
#[cfg(fuzzing)]
pub use client_stream::fuzzing;
pub use gate::{Mover, Treatment};
pub use grpc_status::to_grpc_go_error;
pub use listener::{ClientListener, SocketFile};
pub use metrics::Metrics;
pub use options::ApiOptions;
pub use replica_access::{Api, CLUSTER_VERSION, ETCD_VERSION, STORAGE_VERSION, requires_leader};
pub use server::{Server, serve, serve_metrics};
