//! Keeps this release from changing a cluster in which one runs that is older than the one before it.

use std::collections::BTreeSet;

use quorate_cluster::{EngineRelease, NodeName, Observed, Release};

use crate::{Obstacle, Step};

/// The step that takes the place of all others while a member or an agent is too old, or may be.
///
/// The reconciler then changes nothing at all, because whatever it starts is of its own release. Data
/// is no reason for this: a stopped node of any release is simply started.
pub fn hold_for_old_releases(observed: &Observed) -> Option<Step> {
    let releases = &observed.rollout.releases;

    let mut known: Vec<(&NodeName, Release)> = Vec::new();
    let mut unknown = None;
    for (node, member) in &releases.members {
        // A member in trouble may never tell, and must not hold up its own repair.
        let is_healthy = observed.nodes.get(node).is_some_and(|seen| seen.health.has_leader());
        match member.engine {
            EngineRelease::Quorate(release) => known.push((node, release)),
            EngineRelease::Unknown if is_healthy => unknown = unknown.or(Some(node)),
            EngineRelease::Unknown | EngineRelease::Upstream => {}
        }
    }
    known.extend(releases.agents.iter().map(|(node, release)| (node, *release)));

    known.retain(|(_, release)| *release < Release::OLDEST_SUPPORTED);
    if let Some(oldest) = known.iter().map(|(_, release)| *release).min() {
        let nodes: BTreeSet<NodeName> = known.into_iter().map(|(node, _)| node.clone()).collect();
        let why = Obstacle::ReleaseTooOld { nodes: Vec::from_iter(nodes), oldest };
        return Some(Step::Blocked { why });
    }

    let why = "its page /metrics does not answer, so its release is unknown";
    unknown.map(|node| Step::wait_until_readable(node, why))
}
