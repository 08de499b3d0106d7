//! What a node finds in the data of its upstream etcd, and no call to the member tells.

use serde::{Deserialize, Serialize};

use crate::auth::AuthStatus;
use crate::spec::{BackupSpec, ClusterSpec};
use crate::{Defaults, Wanted};

/// Each tells a node to leave etcd's v2 API off unless it has keys, if it is `true`. This is no setting, because
/// a release that does not know a setting cannot read a configuration that has it.
///
/// A reconciler sets both, and a node obeys the first that is set. The second is the only one that 0.5 sets
/// and reads, so 0.7 can delete it.
pub const AVOIDS_V2_VARIABLES: [&str; 2] = ["QUORATE_AVOID_V2_API", "QUORATE_HAS_AUTH"];

/// The v2 API knows no users, and its keys are in no backup. Authentication outlasts `spec.auth`, so
/// `recorded_auth` counts too.
fn avoids_v2_api(
    has_auth: bool,
    has_backups: bool,
    defaults: Defaults,
    recorded_auth: Option<&AuthStatus>,
) -> bool {
    has_auth
        || recorded_auth.is_some_and(|status| status.enabled)
        || has_backups && defaults == Defaults::Safe
}

impl Wanted {
    /// The value of [`AVOIDS_V2_VARIABLES`] for a node that starts now.
    pub fn avoids_v2_api(&self, recorded_auth: Option<&AuthStatus>) -> bool {
        avoids_v2_api(self.options.has_auth, self.options.has_backups, self.defaults, recorded_auth)
    }
}

impl ClusterSpec {
    /// As [`Wanted::avoids_v2_api`], for a spec in force.
    pub fn avoids_v2_api(&self, defaults: Defaults, recorded_auth: Option<&AuthStatus>) -> bool {
        let has_backups = self.backup.as_ref().is_some_and(BackupSpec::is_enabled);
        avoids_v2_api(self.auth.is_some(), has_backups, defaults, recorded_auth)
    }
}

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
            V2Api::OnByDefault => wanted.avoids_v2_api(None),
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

/// The state of etcd's v2 API, which neither the users of `spec.auth` nor the backups cover (safety 41).
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "camelCase")]
pub enum V2Api {
    /// It is on, because the node was not told to avoid it.
    OnByDefault,
    /// It is on although the node was told to avoid it, because it has keys.
    KeptForKeys,
    /// It is off, because the node had no data at its start, and has got keys of it since.
    OffDespiteKeys,
    /// The setting `enable-v2` decides, it is off and has no keys, or this version has none.
    #[default]
    #[serde(other)]
    AsWanted,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::UpkeepPolicy;

    #[test]
    fn backups_turn_the_v2_api_off_only_in_a_new_cluster() {
        let running = EtcdFindings { v2_api: V2Api::OnByDefault, ..EtcdFindings::default() };
        for (defaults, has_backups, is_off) in [
            (Defaults::Safe, true, true),
            (Defaults::Safe, false, false),
            (Defaults::Former, true, false),
        ] {
            let mut wanted = Wanted::external("", BTreeMap::new(), UpkeepPolicy::default());
            wanted.follow_defaults(defaults);
            wanted.options.has_backups = has_backups;
            assert_eq!(wanted.avoids_v2_api(None), is_off, "{defaults:?}");
            assert_eq!(running.needs_restart(&wanted), is_off, "{defaults:?}");
        }
    }

    #[test]
    fn the_v2_api_stays_off_for_as_long_as_authentication_outlasts_its_section() {
        for enabled in [true, false] {
            let recorded = AuthStatus::undeclared(enabled);
            let spec = ClusterSpec::default();
            assert_eq!(spec.avoids_v2_api(Defaults::Former, recorded.as_ref()), enabled);
        }
    }
}
