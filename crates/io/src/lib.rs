//! What servers and clients both need: the clock, signals, other programs, listening sockets,
//! etcd's API as Rust types, and TLS.

pub mod clock;
pub mod direct;
pub mod programs;
pub mod proto;
pub mod sockets;
mod stop_signals;
pub mod test_abort;
pub mod tls;
pub mod version;

pub use stop_signals::StopSignals;

/// Whether this build has the feature `simulation`, with which time is virtual and the engine keeps
/// its files in memory. Cargo enables a feature for all crates of a build if one of them asks for it.
pub const IS_SIMULATED: bool = cfg!(feature = "simulation");
