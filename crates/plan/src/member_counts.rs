//! Counts the members of a cluster: how many vote, how many are healthy, how many may still fail.

use quorate_cluster::{Observed, Wanted, quorum};

use super::view::ClusterView;

/// The members of a cluster in numbers. All are zero while the member list is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct MemberCounts {
    /// Voters in the member list.
    pub voters: usize,
    /// Voters that are healthy (safety 7) and have their data. One whose data is gone still votes, but
    /// nobody should take another member down on the strength of that.
    pub healthy: usize,
    /// Voters that have to agree.
    pub quorum: usize,
    /// Healthy voters that may fail before the quorum is lost.
    pub tolerance: usize,
    /// Learners in the member list.
    #[serde(skip)]
    pub learners: usize,
}

impl MemberCounts {
    /// Counts the members of the observed cluster.
    pub fn of(wanted: &Wanted, observed: &Observed) -> Self {
        let Some(list) = observed.members.known() else { return MemberCounts::default() };
        let view = ClusterView::new(wanted, observed, list);
        let voters = view.voters().count();
        let has_data = |it| view.observed_node(it).is_none_or(|node| !node.data_gone);
        let healthy = view.voters().filter(|it| view.is_healthy(it) && has_data(it)).count();
        let quorum = quorum(voters);
        let learners = view.learners().count();
        MemberCounts {
            voters,
            healthy,
            quorum,
            tolerance: healthy.saturating_sub(quorum),
            learners,
        }
    }
}
