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

    let mut too_old: BTreeSet<NodeName> = BTreeSet::new();
    let mut unknown = None;
    for (node, engine) in &releases.members {
        // A member in trouble may never tell, and must not hold up its own repair.
        let is_healthy = observed.nodes.get(node).is_some_and(|seen| seen.health.has_leader());
        if *engine == EngineRelease::Unknown && is_healthy {
            unknown = unknown.or(Some(node));
        }

        let is_too_old = match *engine {
            EngineRelease::Quorate(release) => release < Release::OLDEST_SUPPORTED,
            EngineRelease::Unnamed => true,
            EngineRelease::Unknown | EngineRelease::Upstream => false,
        };
        if is_too_old {
            too_old.insert(node.clone());
        }
    }
    for (node, release) in &releases.agents {
        if *release < Release::OLDEST_SUPPORTED {
            too_old.insert(node.clone());
        }
    }

    if !too_old.is_empty() {
        let why = Obstacle::ReleaseTooOld { nodes: Vec::from_iter(too_old) };
        return Some(Step::Blocked { why });
    }

    let why =
        "its member names no release, and its engine cannot be read, so its release is unknown";
    unknown.map(|node| Step::wait_until_readable(node, why))
}
