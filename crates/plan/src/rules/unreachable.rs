//! Waits for members that only the reconciler cannot reach. Their platform sees them work, so nothing is
//! concluded from their silence (safety 5).

use quorate_cluster::Observed;

use crate::obstacle::{Obstacle, comma_separated};
use crate::rule_outcome::RuleOutcome;
use crate::step::{Step, WaitReason};
use crate::view::ClusterView;

/// Kubernetes takes up to 50 s to notice a machine that has died, and calls its pods ready until then.
const ONE_MEMBER_MS: u64 = 60_000;
/// Without a quorum in reach, a person is told sooner. This is time enough for the probes of members that
/// have crashed.
const QUORUM_MS: u64 = 10_000;

pub(crate) fn wait_for_unreachable_members(view: &ClusterView<'_>) -> RuleOutcome {
    wait_or_report(view.observed, ONE_MEMBER_MS).map_or(RuleOutcome::Pass, RuleOutcome::Hold)
}

/// The step while the members that can be reached are no quorum.
pub(crate) fn wait_for_unreachable_quorum(observed: &Observed) -> Option<Step> {
    wait_or_report(observed, QUORUM_MS)
}

fn wait_or_report(observed: &Observed, patience_ms: u64) -> Option<Step> {
    let unreachable =
        observed.nodes.iter().filter_map(|(name, it)| Some((name.clone(), it.unreachable_since?)));
    let (nodes, times): (Vec<_>, Vec<_>) = unreachable.unzip();
    let since = times.into_iter().min()?;
    Some(if observed.now.since(since) >= patience_ms {
        Step::Blocked { why: Obstacle::MembersUnreachable(nodes) }
    } else {
        let what = format!("{}, which cannot be reached from here", comma_separated(&nodes));
        Step::Wait { what: WaitReason::Unknown(what), since: Some(since) }
    })
}
