//! Notices that the cluster cannot commit although it has a leader.
//!
//! Heartbeats and read barriers are small and need no disk, so they succeed while entries do not get
//! through. Only the leader knows that entries wait. It tells the others with each read index.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_io::clock::Moment;

use crate::platform::locks::Mutex;
use crate::raft::node::NodeInner;

/// What this member knows of the progress of commits.
#[derive(Debug, Default)]
pub(crate) struct CommitProgress {
    /// On a leader with uncommitted entries: the commit index, and since when they wait behind it.
    waiting: Mutex<Option<(u64, Moment)>>,
    is_overdue: AtomicBool,
}

impl CommitProgress {
    /// Whether the leader has entries, and has committed none for as long as a request may take.
    pub(crate) fn is_overdue(&self) -> bool {
        self.is_overdue.load(Ordering::Relaxed)
    }

    /// Records the leader's verdict, and logs a change.
    pub(super) fn set_overdue(&self, is_overdue: bool) {
        match (self.is_overdue.swap(is_overdue, Ordering::Relaxed), is_overdue) {
            (false, true) => tracing::warn!(
                "writes time out, because the leader commits nothing; check the disks, and the links between the members"
            ),
            (true, false) => tracing::info!("commits are no longer overdue"),
            _ => {}
        }
    }
}

impl NodeInner {
    /// Has to be called several times in each election timeout.
    pub(super) fn check_commit_progress(&self, is_leader: bool, now: Moment) {
        let committed = self.network.commit_index.get();
        let is_waiting = is_leader && self.log.bounds().next > committed + 1;
        let mut waiting = self.commit_progress.waiting.lock();
        let since = waiting.filter(|it| it.0 == committed).map_or(now, |it| it.1);
        *waiting = is_waiting.then_some((committed, since));
        if is_leader {
            self.commit_progress.set_overdue(now.since(since) >= self.options.request_timeout());
        }
    }
}
