//! The database: one raft member that speaks etcd's v3 API.
//!
//! ```text
//!  client ──> api ──> replica ──> raft ──> log            committed once a quorum has it on disk
//!              ^                   │  └──> transport ──> the other members
//!              │                   v
//!            watch <── changes ── apply ──> mvcc ──> checkpoint     written later, in batches
//! ```
//!
//! The engine serves the data directory that it is given. `quorate-node` decides beforehand
//! whether this member may start from that directory. It also starts, watches and stops the engine,
//! as it does with an upstream etcd.

pub mod api;
pub mod api_error;
pub mod apply;
pub mod checkpoint;
pub mod durations;
pub mod lease;
pub mod limits;
pub mod log;
pub mod logins;
pub mod mvcc;
pub mod pacer;
pub mod platform;
pub mod raft;
pub mod replica;
pub mod serve;
pub mod snapshot_file;
mod ticks;
pub mod transport;
pub mod usage;
pub mod watch;

pub mod in_memory_replica;
