//! Watches of the embedded node: the hub against a naive model, and the service on real sockets,
//! with real clients, the real etcdctl, and beside a real etcd.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

mod batches;
mod beside_etcd;
mod counted;
mod frozen;
mod many;
mod model;
mod real_etcdctl;
mod slow;
mod stream;
mod support;
