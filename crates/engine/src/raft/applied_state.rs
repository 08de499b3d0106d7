//! What all parts of a raft node share: the applied state, and channels that tell other tasks when
//! it changes.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use quorate_io::clock::Clock;
use tokio::sync::{Notify, watch};

use super::adapter::types::{LogId, StoredMembership, log_id};
use super::exit::ExitSignal;
use super::metrics::Counters;
use super::pending_proposals::PendingProposals;
use super::state_lock::{StateLock, StateWriter};
use crate::apply::State;
use crate::durations::Stopwatch;
use crate::lease::{Lessor, LoggedRevocations};
use crate::log::MemberIds;
use crate::logins::Logins;
use crate::platform::locks::Mutex;
use crate::watch::ChangeListener;

/// The replicated state with the membership that openraft keeps beside it. Both are always as of
/// the same log entry.
#[derive(Clone)]
pub(super) struct AppliedState {
    pub(super) state: State,
    pub(super) membership: StoredMembership,
    /// Whether the membership has changed since it was last written to the checkpoint.
    pub(super) is_membership_unsaved: bool,
}

impl AppliedState {
    /// The ID of the last applied entry.
    pub(super) fn last_applied(&self) -> Option<LogId> {
        self.state.last_applied().map(|it| log_id(it.term, it.index))
    }
}

/// What all parts of a raft node share.
pub(super) struct RaftShared {
    pub(super) ids: MemberIds,
    pub(super) applied_state: Arc<StateLock>,
    /// The index of the next entry to apply, which is one more than that of the last applied entry.
    pub(super) next_to_apply: watch::Sender<u64>,
    /// The term of the last applied entry.
    pub(super) last_applied_term: watch::Sender<u64>,
    pub(super) pending_proposals: Arc<PendingProposals>,
    /// Tracks the expiry of leases. To avoid deadlocks, `applied_state` has to be locked first if
    /// both are needed.
    pub(super) lessor: Mutex<Lessor>,
    /// Wakes the task that revokes expired leases: a lease was granted or revoked, or this member
    /// became the leader or has its quorum back.
    pub(super) lessor_changed: Notify,
    pub(super) logged_revocations: Arc<LoggedRevocations>,
    pub(super) change_listener: Arc<dyn ChangeListener>,
    pub(super) logins: Logins,
    pub(super) exit: ExitSignal,
    /// Whether the applied membership says that this member was removed.
    pub(super) is_removed: watch::Sender<bool>,
    /// Whether the applied state contains this member's current name, client URLs and incarnation.
    pub(super) is_published: watch::Sender<bool>,
    /// Notifies when [`State::moves`] may have changed.
    pub(super) moves_changed: watch::Sender<()>,
    pub(super) clock: Clock,
    pub(super) election_timeout: Duration,
    pub(super) counters: Counters,
    pub(super) slow_apply_threshold: Duration,
    /// Times the waits of applying: for room in the backlog of the checkpoint, and for an entry that
    /// takes longer than its work explains.
    pub(super) apply_wait: Stopwatch,
    /// The size of the applied entries whose changes were not passed to the checkpoint's writer yet. It
    /// grows only under the state's writer, so that a round finds it together with the changes.
    pub(super) unwritten_bytes: AtomicUsize,
}

impl RaftShared {
    /// Reports that all entries before `next` are applied.
    pub(super) fn report_next_to_apply(&self, next: u64) {
        self.next_to_apply.send_replace(next);
        self.logged_revocations.forget_before(next);
    }

    pub(super) fn report_applied_term(&self, term: u64) {
        self.last_applied_term.send_if_modified(|it| {
            let is_later = *it < term;
            *it = term.max(*it);
            is_later
        });
    }

    /// Reports it if this member was removed from the cluster.
    pub(super) fn report_own_removal(&self, state: &State) {
        if state.is_removed(self.ids.member) {
            self.is_removed.send_replace(true);
        }
    }

    /// Replaces the state with the one of a snapshot. Freeing the former one takes long.
    pub(super) fn install_snapshot(
        &self,
        writer: &StateWriter,
        mut state: State,
        membership: StoredMembership,
    ) {
        let mut applied_state = writer.lock();
        state.set_operation_counts(applied_state.state.operation_counts());
        // A snapshot comes with its own checkpoint, which contains the membership.
        let installed = AppliedState { state, membership, is_membership_unsaved: false };
        let _former = std::mem::replace(&mut *applied_state, installed);
        self.report_own_removal(&applied_state.state);
        self.logins.report_permission_change();
        // Only followers receive snapshots, and only a leader tracks the expiry of leases.
        self.lessor.lock().stop_tracking();
        let (next, term) =
            applied_state.last_applied().map_or((0, 0), |it| (it.index + 1, *it.leader_id));
        drop(applied_state);
        self.report_next_to_apply(next);
        self.report_applied_term(term);
        self.moves_changed.send_replace(());
        self.change_listener.on_replaced();
    }

    /// Starts to track the expiry of leases, because this member has become the leader.
    pub(super) fn start_lessor(&self) {
        let applied_state = self.applied_state.read();
        let leases = applied_state.state.leases().map(|it| (it.id(), it.ttl()));
        let now = self.clock.monotonic();
        self.lessor.lock().start_tracking(leases, now, self.election_timeout);
        drop(applied_state);
        self.lessor_changed.notify_one();
    }

    /// Stops tracking the expiry of leases, because this member is no longer the leader.
    pub(super) fn stop_lessor(&self) {
        self.lessor.lock().stop_tracking();
    }

    /// Returns once the entry with this index is applied.
    pub(super) async fn wait_applied(&self, index: u64) {
        let mut applied = self.next_to_apply.subscribe();
        // This cannot fail: the sender lives as long as `self`.
        let _ = applied.wait_for(|next| *next > index).await;
    }
}

impl std::fmt::Debug for RaftShared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftShared").field("ids", &self.ids).finish_non_exhaustive()
    }
}
