//! Limits how many clusters are restarted for the operator's image at a time (safety 49).

use std::sync::Arc;

use quorate_cluster::Timestamp;
use quorate_plan::{Step, WaitReason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::operator::cluster::Cluster;
use crate::operator::decide::TurnPlan;

/// How long a cluster may hold up others, besides the time of its canary.
const MAX_SLOT_MS: u64 = 15 * 60 * 1000;

/// A cluster's turn to get the operator's image.
pub(crate) struct UpgradeSlot {
    /// One permit for each cluster that may get the operator's image at a time.
    slots: Arc<Semaphore>,
    slot: Option<(OwnedSemaphorePermit, Timestamp)>,
}

impl UpgradeSlot {
    pub(crate) fn new(slots: Arc<Semaphore>) -> UpgradeSlot {
        UpgradeSlot { slots, slot: None }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.slot.is_some()
    }

    /// Takes or returns this cluster's slot. Returns whether it has just got one.
    pub(crate) fn update(
        &mut self,
        cluster: &Cluster,
        TurnPlan { wanted, seen, step, .. }: TurnPlan<'_>,
    ) -> bool {
        let limit = MAX_SLOT_MS + wanted.rollout.canary_seconds * 1000;
        let is_at_rest =
            matches!(step, Step::Done | Step::Blocked { .. }) && seen.rollout.canaries.is_empty();
        if cluster.object.spec.is_paused() || is_at_rest {
            self.slot = None;
        } else if let Step::Wait { what: WaitReason::OtherClusters, .. } = step {
            self.slot = Arc::clone(&self.slots).try_acquire_owned().ok().map(|it| (it, seen.now));
            return self.slot.is_some();
        }
        self.slot.take_if(|(_, since)| seen.now.since(*since) > limit);
        false
    }
}
