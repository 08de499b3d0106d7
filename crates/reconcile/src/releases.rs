//! Reads the releases of the members for an observation.
//!
//! A member of 0.4 tells its release only in its metrics, which take too long for every turn: an agent
//! may act only on an observation that is fresh. So a supported release is remembered for as long as its
//! member answers in each observation. A member that restarts misses one, and is asked again.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_client::{Client, Status};
use quorate_cluster::{EngineRelease, MemberRelease, NodeName, ObservedReleases, Release};

/// The last release that does not name itself in its answer to a Status call.
const LAST_UNNAMED: Release = Release { major: 0, minor: 4 };

/// The releases of the members in the last observation.
#[derive(Debug, Default)]
pub struct ReleaseHistory(BTreeMap<NodeName, MemberRelease>);

impl ReleaseHistory {
    /// The releases of the members that have given these answers at these client URLs.
    pub async fn read(
        &self,
        client: &Client,
        urls: &BTreeMap<NodeName, String>,
        statuses: &BTreeMap<NodeName, Status>,
    ) -> ObservedReleases {
        let mut readings = Vec::new();
        for (node, status) in statuses {
            let Some(url) = urls.get(node) else { continue };
            readings.push(async move {
                let engine = match self.remembered(node, status) {
                    Some(engine) => engine,
                    None => Box::pin(client.engine_release(url, status)).await,
                };
                let found = MemberRelease { member: status.member, engine };
                (node.clone(), keep_known_engine(self.0.get(node), found))
            });
        }

        let members = join_all(readings).await.into_iter().collect();
        ObservedReleases { members, agents: BTreeMap::new() }
    }

    /// Keeps what an observation has found.
    pub(crate) fn record(&mut self, releases: &ObservedReleases) {
        self.0.clone_from(&releases.members);
    }

    /// What was found before, unless the answer tells by itself, or the finding holds the cluster up.
    fn remembered(&self, node: &NodeName, status: &Status) -> Option<EngineRelease> {
        let last = self.0.get(node)?;
        if last.member != status.member || status.release.is_some() {
            return None;
        }

        match last.engine {
            EngineRelease::Quorate(LAST_UNNAMED) | EngineRelease::Upstream => Some(last.engine),
            EngineRelease::Quorate(_) | EngineRelease::Unknown => None,
        }
    }
}

/// A member whose metrics are refused looks like an upstream etcd whose port speaks only gRPC. No member
/// of the embedded engine becomes one, so its last release counts until another can be read.
fn keep_known_engine(last: Option<&MemberRelease>, found: MemberRelease) -> MemberRelease {
    let Some(last) = last.filter(|last| last.member == found.member) else { return found };

    match (last.engine, found.engine) {
        (EngineRelease::Quorate(_), EngineRelease::Upstream) => *last,
        _ => found,
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::MemberId;

    use super::*;

    #[test]
    fn an_old_member_whose_metrics_are_refused_is_not_taken_for_an_upstream_etcd() {
        let reading = |id, engine| MemberRelease { member: MemberId(id), engine };
        let old = reading(1, EngineRelease::Quorate(Release::FIRST));
        assert_eq!(keep_known_engine(Some(&old), reading(1, EngineRelease::Upstream)), old);

        let upgraded = reading(1, EngineRelease::Quorate(LAST_UNNAMED));
        let replaced = reading(2, EngineRelease::Upstream);
        for found in [upgraded, replaced] {
            assert_eq!(keep_known_engine(Some(&old), found), found);
        }
    }
}
