//! Snapshots, which a leader sends to a follower, and the checkpoint on disk. As the checkpoint
//! advances, the log is purged.

pub(super) mod cache;
pub(super) mod checkpointer;
pub(super) mod incoming;
pub(super) mod log_holds;
pub(super) mod outgoing;
pub(super) mod room;
pub(super) mod stored_chunk;
