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
//!
//! Each service is a module with its name. Besides those, [`server`] has the sockets and connections,
//! [`grpc`] what all calls have in common, and [`fairness`] each connection's share of memory and threads.

mod auth;
mod client_stream;
pub mod clients;
mod cluster;
mod concurrency;
mod connection;
mod dispatch;
mod fairness;
mod gateway;
mod grpc;
mod http;
mod kv;
mod lease;
mod maintenance;
mod metrics;
mod options;
mod replica_access;
mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
mod usage;
pub mod watch;

pub use auth::{AuthOptions, Jwt, JwtSettings};
#[cfg(feature = "fuzzing")]
pub use client_stream::fuzzing;
pub use grpc::status::to_grpc_go_error;
pub use metrics::Metrics;
pub use options::ApiOptions;
pub use replica_access::{Api, CLUSTER_VERSION, ETCD_VERSION, STORAGE_VERSION, requires_leader};
pub use server::gate::{Mover, Treatment};
pub use server::listener::{ClientListener, SocketFile};
pub use server::{Server, serve, serve_metrics};
