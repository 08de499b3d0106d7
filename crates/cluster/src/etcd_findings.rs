//! What a node finds in the data of its upstream etcd, and no call to the member tells.

use serde::{Deserialize, Serialize};

use super::Wanted;

/// Tells a node that its cluster has `spec.auth`, if it is `true`. This is no setting, because a
/// release that does not know a setting cannot read a configuration that has it.
pub const HAS_AUTH_VARIABLE: &str = "QUORATE_HAS_AUTH";

/// The findings of a running node. The default is that there is nothing to report.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase", default)]
pub struct EtcdFindings {
    /// Whether raft counts the member's vote.
    pub vote: Vote,
    /// Whether etcd serves its v2 API, and why.
    pub v2_api: V2Api,
}

impl EtcdFindings {
    /// Whether a restart would turn the v2 API on or off.
    pub fn needs_restart(self, wanted: &Wanted) -> bool {
        match self.v2_api {
            V2Api::OnByDefault => wanted.options.has_auth,
            V2Api::OffDespiteKeys => true,
            V2Api::KeptForKeys | V2Api::AsWanted => false,
        }
    }
}

/// Whether raft counts the vote of a member that is listed as a voter (safety 7).
///
/// etcd before 3.5.31 and 3.6.12 lists a learner as a voter once its peer URL was updated
/// (`UpdateRaftAttributes` in its `membership/cluster.go`), and then refuses to promote it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub enum Vote {
    /// Its log has a promotion that etcd may have skipped.
    Doubtful,
    /// Its log has it as a learner. The node is about to find out whether a promotion follows.
    Unconfirmed,
    /// Its log has it as a learner, although it lists itself as a voter.
    Missing,
    /// Nothing contradicts the member list.
    #[default]
    #[serde(other)]
    AsListed,
}

impl Vote {
    /// Whether the member may be counted towards a quorum.
    pub fn counts(self) -> bool {
        matches!(self, Vote::AsListed | Vote::Doubtful)
    }
}

/// The state of etcd's v2 API, which does not check the users of `spec.auth` (safety 41).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub enum V2Api {
    /// It is on, because the node was started without `spec.auth`.
    OnByDefault,
    /// It is on despite `spec.auth`, because it has keys.
    KeptForKeys,
    /// It is off, because the node had no data at its start, and has got keys of it since.
    OffDespiteKeys,
    /// The setting `enable-v2` decides, it is off and has no keys, or this version has none.
    #[default]
    #[serde(other)]
    AsWanted,
}
