//! The events that a raft node counts for its metrics, since this process started.

use std::sync::atomic::{AtomicU64, Ordering};

use super::node::RaftNode;
use crate::replica::ReplicaMetrics;

/// A number that only increases.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add_one(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What a raft node counts for [`ReplicaMetrics`].
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Expired leases that this member, as leader, has revoked.
    pub(super) expired_leases: Counter,
    /// Heartbeats that this member, as leader, has sent more than one interval late.
    pub(super) late_heartbeats: Counter,
    /// Promotions of learners that were requested by clients and made by this member as leader.
    pub(super) learner_promotions: Counter,
    /// How often applying a group of entries took too long.
    pub(super) slow_applies: Counter,
}

impl RaftNode {
    pub(super) fn collect_metrics(&self) -> ReplicaMetrics {
        let Counters { expired_leases, late_heartbeats, learner_promotions, slow_applies } =
            &self.inner.shared.counters;
        ReplicaMetrics {
            log_sync_durations: self.inner.log.sync_durations(),
            checkpoint_flush_durations: self.inner.checkpointer.flush_durations(),
            disk_wait: self.inner.disk_wait(),
            expired_leases: expired_leases.value(),
            late_heartbeats: late_heartbeats.value(),
            learner_promotions: learner_promotions.value(),
            slow_applies: slow_applies.value(),
            peers: self.inner.network.peers.activity().traffic(),
        }
    }
}
