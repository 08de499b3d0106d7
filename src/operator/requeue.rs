//! When a cluster gets its next turn.

use std::time::Duration;

use quorate_plan::{Step, WaitReason};
use quorate_reconcile::stalls::{STALL_MS, lagging_nodes};
use quorate_reconcile::{Outcome, Turn};

use super::pods::resource::ClusterObject;

/// The pause after a step that was carried out.
pub(super) const REQUEUE_AFTER_STEP: Duration = Duration::from_millis(20);
/// The pause while the cluster waits for something that no watch reports.
const REQUEUE_WHILE_WAITING: Duration = Duration::from_millis(500);
/// The pause while the cluster matches its spec. No watch reports that a data directory was deleted
/// (safety 10).
const REQUEUE_WHEN_DONE: Duration = Duration::from_secs(2);
/// The same, while the operator also waits for changes on the nodes' state pages. These turns are
/// most of what an idle operator costs.
const REQUEUE_WHEN_DONE_AND_WATCHED: Duration = Duration::from_secs(10);
/// The same, while a member is behind another one. If it has stalled, the next turn shows that.
const REQUEUE_WHILE_LAGGING: Duration = Duration::from_millis(STALL_MS);
/// The pause while the cluster is blocked until a person does something, or is paused.
const REQUEUE_WHEN_BLOCKED: Duration = Duration::from_secs(3);
/// The pause while other clusters are upgraded first. All clusters can be waiting at once.
const REQUEUE_WHILE_QUEUED: Duration = Duration::from_secs(10);

/// When to take the next turn, if no change is reported before.
pub(super) fn requeue_after(turn: &Turn, object: &ClusterObject, is_watched: bool) -> Duration {
    if object.spec.is_paused() {
        return REQUEUE_WHEN_BLOCKED;
    }
    match &turn.step {
        // A new stage starts a turn by its write. Otherwise this may be waiting for a person.
        Step::Done if turn.report.services.is_moving_tls() => REQUEUE_WHEN_BLOCKED,
        Step::Done if object.status.as_ref().is_some_and(|it| it.operation.is_some()) => {
            REQUEUE_WHILE_WAITING
        }
        Step::Done if is_watched && !lagging_nodes(&turn.seen).is_empty() => REQUEUE_WHILE_LAGGING,
        Step::Done if is_watched => REQUEUE_WHEN_DONE_AND_WATCHED,
        Step::Done => REQUEUE_WHEN_DONE,
        Step::Blocked { .. } => REQUEUE_WHEN_BLOCKED,
        Step::Wait { what: WaitReason::OtherClusters, .. } if turn.outcome == Outcome::Done => {
            REQUEUE_WHILE_QUEUED
        }
        Step::Wait { .. } => REQUEUE_WHILE_WAITING,
        _ => match turn.outcome {
            Outcome::Done => REQUEUE_AFTER_STEP,
            Outcome::NotNow(_) => REQUEUE_WHILE_WAITING,
        },
    }
}
