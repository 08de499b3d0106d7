//! The interfaces that openraft needs: its types, log storage, a state machine and a network.

pub(super) mod codec;
pub(super) mod commit_index;
mod heartbeats;
pub(super) mod log_storage;
pub(super) mod network;
pub(super) mod peer_logger;
mod prefetch;
mod send_snapshot;
mod send_window;
pub(super) mod state_machine;
pub(super) mod types;
