//! Quorate runs etcd clusters so that they never lose their quorum or their data.
//!
//! This library exists for the `quorate` binary and its tests. It was never offered to other
//! crates, and its names may change in every release.
//!
//! Read these modules first: [`cluster`] describes clusters, [`plan`] decides the next step, and
//! [`render`] writes a node's configuration. They do no I/O.
//!
//! Comments such as "(safety 5)" refer to the numbered rules in `docs/safety.md`.

#![warn(missing_docs)]

pub mod cluster;
pub mod plan;
pub mod render;

#[cfg(feature = "runtime")]
pub mod backup;
#[cfg(feature = "runtime")]
pub mod cli;
#[cfg(feature = "node")]
pub mod client;
#[cfg(feature = "node")]
pub mod clock;
#[cfg(feature = "node")]
pub mod engine;
#[cfg(feature = "runtime")]
pub mod execute;
#[cfg(feature = "node")]
pub mod node;
#[cfg(feature = "runtime")]
pub mod operator;
#[cfg(feature = "node")]
pub mod proto;
#[cfg(feature = "node")]
pub mod tls;
#[cfg(feature = "node")]
pub mod wal;
