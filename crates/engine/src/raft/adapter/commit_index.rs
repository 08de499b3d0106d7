//! The commit index, which is the read index of Raft (thesis §6.4).
//!
//! openraft's metrics have it too, but are published only after it has been acted on. A commit can
//! leave openraft in two ways, and both raise this index *first*:
//!
//! - to this member's state machine, which gets entries only after `save_committed` has returned
//!   (`run_save_committed_and_apply` in openraft's `core/raft_core.rs`), and
//! - to another member, as `leader_commit` in a message that `PeerNetwork` encodes.
//!
//! All that a client can see of an entry follows from one of these: a state, a response, an event
//! or a snapshot. So it does not matter on which thread an entry is applied, or when that is reported.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::raft::adapter::types::LogId;

/// The last entry that this process has let any member apply; see [the module](self).
#[derive(Debug, Default)]
pub(crate) struct CommitIndex(AtomicU64);

impl CommitIndex {
    /// Has to be called before anybody learns that the entry is committed.
    pub(super) fn raise_to(&self, committed: LogId) {
        self.0.fetch_max(committed.index, Ordering::SeqCst);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}
