//! Each part of the engine, on real files and connections.

mod api;
mod apply;
mod checkpoint;
mod log;
mod mvcc;
mod raft;
mod tmpfs;
mod transport;
mod watch;
