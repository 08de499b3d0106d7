//! Checks a new etcd binary before a member is stopped or replaced for it (safety 42), and the
//! votes of members whose nodes do not report them (safety 7).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::peer::PeerClient;
use quorate_client::{Client, Status};
use quorate_cluster::{EtcdRelease, EtcdVersion, MemberId, NodeName, Role, Vote};
use quorate_home::wal;
use quorate_node::upstream::v2_requests::{self, Peers};
use quorate_node::upstream::{EtcdBinary, admission, findings};

use super::change_trial::{Programs, last_programs, present_programs};
use super::{Engine, LocalNodes};

/// How long a binary may take to print its version. The reconciler does nothing else meanwhile.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The version of the installed etcd, and the state of its file when it was asked.
pub(super) type InstalledEtcd = Option<(Option<Programs>, EtcdVersion)>;

/// What the logs of running etcds have shown. They are too long to be read in every turn.
#[derive(Debug, Default)]
pub(super) struct EtcdLogs {
    votes: BTreeMap<MemberId, Vote>,
    /// Why the installed etcd cannot read a member's log, with the snapshot file that was its newest.
    refusals: BTreeMap<(MemberId, EtcdVersion), (Option<PathBuf>, Option<String>)>,
}

impl LocalNodes {
    /// Whether raft counts the vote of an upstream etcd whose node does not report that, because it
    /// is not adopted yet, or has not looked yet. Otherwise the rollout that ends this would count
    /// on that vote.
    pub(crate) async fn find_unreported_vote(
        &mut self,
        node: &NodeName,
        status: &Status,
    ) -> Option<Vote> {
        let home = self.home.node_home(node);
        if status.role != Role::Voter
            || home.read_state().ok()?.is_some_and(|state| state.etcd.is_some())
        {
            return None;
        }

        if let Entry::Vacant(entry) = self.etcd_logs.votes.entry(status.member) {
            let version = EtcdVersion::from_number(&status.version)?;
            let vote = match findings::read_summary(home.clone()).await {
                // A promotion that was just applied may not be in the log yet.
                Ok(Some(log)) if log.last_index < status.raft_index => return None,
                Ok(Some(log)) => findings::judge_vote(version, &log),
                Ok(None) | Err(_) => Vote::AsListed,
            };
            entry.insert(vote);
        }
        self.etcd_logs.votes.get(&status.member).copied()
    }

    /// Whether a node was started with another binary of an upstream etcd than it would be now.
    pub(super) fn has_other_etcd(&self, node: &NodeName) -> bool {
        let etcd = |programs: Option<Programs>| programs?.get(1).copied();
        let last = || etcd(last_programs(&self.home.node_home(node)));
        etcd(present_programs(&self.engine_in_force()))
            .is_some_and(|now| last().is_some_and(|last| last != now))
    }

    /// Makes the check that a running node would make at its next start, and returns why it fails.
    pub(crate) async fn find_engine_refusal(
        &mut self,
        node: &NodeName,
        status: &Status,
        peer_url: &str,
        peer_client: &PeerClient,
        client: &Client,
    ) -> Option<String> {
        let Engine::Upstream(path) = self.engine_in_force() else { return None };
        let home = self.home.node_home(node);
        let programs = present_programs(&self.engine_in_force());
        let serves = status.leader.is_some() && home.config_env_path().exists();
        if !serves || programs == last_programs(&home) {
            return None;
        }
        // The home of an adopted etcd has no record of its version, nor has one from before 0.3.
        if let Some(release) = EtcdRelease::from_number(&status.version) {
            admission::record_served_version(&home, status.member, release);
        }

        let version = match &self.installed_etcd {
            Some((asked, version)) if *asked == programs => *version,
            _ => match ask_version(&path).await {
                Ok(version) => version,
                Err(why) => return Some(why),
            },
        };
        self.installed_etcd = Some((programs, version));

        let peers = Peers { urls: &[peer_url.to_owned()], peer_client, client };
        let admitted = async {
            admission::check_restart(version, &home, peers.urls, peer_client).await?;
            v2_requests::check_peers(version, &home, &peers).await
        };
        if let Err(refusal) = admitted.await {
            return Some(refusal.detail);
        }

        let key = (status.member, version);
        let snapshot = wal::newest_snapshot_path(&home.data_dir());
        if self.etcd_logs.refusals.get(&key).is_none_or(|(checked, _)| *checked != snapshot) {
            let refusal =
                v2_requests::check_log(version, &home).await.err().map(|refusal| refusal.detail);
            self.etcd_logs.refusals.insert(key, (snapshot, refusal));
        }
        let (_, refusal) = self.etcd_logs.refusals.get(&key)?;
        refusal.clone()
    }
}

async fn ask_version(path: &Path) -> Result<EtcdVersion, String> {
    let binary = tokio::time::timeout(VERSION_TIMEOUT, EtcdBinary::new(path)).await;
    let binary = binary.map_err(|_| format!("{} does not print its version", path.display()))?;
    Ok(binary.map_err(|refusal| refusal.detail)?.version())
}
