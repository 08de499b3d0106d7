//! Says when a voter may get a change of its program or settings (safety 49). The change itself is
//! judged in [`rollout`](crate::rollout).

use quorate_cluster::NodeName;
use quorate_cluster::rollout::{BackupCoverage, FailedChange};

use crate::obstacle::Obstacle;
use crate::standby::blocked_by_removed_standby;
use crate::step::{Step, WaitReason};
use crate::view::ClusterView;

/// Whether a node is left as it runs, because it would be restarted for a change that has failed.
pub(crate) fn is_spared(view: &ClusterView<'_>, node: &NodeName) -> bool {
    let failure = view.observed.rollout.failure(view.wanted);
    failure.is_some_and(|failure| !failure.canaries.contains(node))
}

/// Why a healthy voter does not get a change yet.
pub(crate) fn hold_back(view: &ClusterView<'_>, node: &NodeName) -> Option<Step> {
    if let Some(blocked) = blocked_by_refused_pod(view, node) {
        return Some(blocked);
    }
    if let Some(blocked) = blocked_by_removed_standby(view.wanted, view.observed) {
        return Some(blocked);
    }

    let rollout = &view.observed.rollout;
    let is_next = rollout.affected.contains(node) && !rollout.canaries.contains_key(node);
    let canary = rollout.canaries.keys().find(|name| is_next && view.member_of(name).is_some());
    let backup_step = if is_next { wait_for_backup(view) } else { None };

    let what = match (&rollout.unreadable, backup_step) {
        (Some(why), _) => WaitReason::Unknown(why.clone()),
        (_, None | Some(Step::Wait { .. })) if rollout.is_queued => WaitReason::OtherClusters,
        (_, Some(step)) => return Some(step),
        (_, None) => WaitReason::Canary {
            node: canary?.clone(),
            seconds: view.wanted.rollout.canary_seconds,
        },
    };
    Some(Step::Wait { what, since: None })
}

/// Blocked if a node would not get another pod once its present one is stopped.
pub(crate) fn blocked_by_refused_pod(view: &ClusterView<'_>, node: &NodeName) -> Option<Step> {
    let detail = view.observed.rollout.refused_pods.get(node)?.clone();
    Some(Step::Blocked { why: Obstacle::PodRefused { node: node.clone(), detail } })
}

/// The step while the backups do not have the state before the change.
pub(crate) fn wait_for_backup(view: &ClusterView<'_>) -> Option<Step> {
    let rollout = &view.observed.rollout;
    let new_programs = rollout.record.new_programs(&rollout.target);
    let is_upgrade =
        new_programs.iter().any(|program| !rollout.record.former_programs.contains(*program));

    match &rollout.backup {
        BackupCoverage::Failing(why) if is_upgrade => {
            Some(Step::Blocked { why: Obstacle::BackupRequired(why.clone()) })
        }
        // During an alarm, the change may be the larger quota that clients wait for.
        BackupCoverage::Pending if is_upgrade || !view.has_no_space_alarm() => {
            Some(Step::Wait { what: WaitReason::Backup, since: None })
        }
        BackupCoverage::Sufficient | BackupCoverage::Pending | BackupCoverage::Failing(_) => None,
    }
}

/// Blocked if the spec still asks for a change that has failed.
pub(crate) fn report_failure(view: &ClusterView<'_>) -> Option<Step> {
    let FailedChange { node, detail, is_rolled_back, .. } =
        view.observed.rollout.failure(view.wanted)?.clone();
    Some(Step::Blocked { why: Obstacle::CanaryFailed { node, detail, is_rolled_back } })
}
