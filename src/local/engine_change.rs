//! Checks a new etcd binary before a member is stopped or replaced for it (safety 42).

use std::path::Path;
use std::time::Duration;

use quorate_client::Status;
use quorate_client::peer::PeerClient;
use quorate_cluster::{EtcdVersion, NodeName};
use quorate_node::upstream::{EtcdBinary, admission};

use super::change_trial::{Programs, last_programs, present_programs};
use super::{Engine, LocalExecutor};

/// How long a binary may take to print its version. The reconciler does nothing else meanwhile.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);

/// The version of the installed etcd, and the state of its file when it was asked.
pub(super) type InstalledEtcd = Option<(Option<Programs>, EtcdVersion)>;

impl LocalExecutor {
    /// Whether a node was started with another binary of an upstream etcd than it would be now.
    pub(super) fn has_other_etcd(&self, node: &NodeName) -> bool {
        let etcd = |programs: Option<Programs>| programs?.get(1).copied();
        let last = || etcd(last_programs(&self.home.node_home(node)));
        etcd(present_programs(&self.engine_in_force()))
            .is_some_and(|now| last().is_some_and(|it| it != now))
    }

    /// Makes the check that a running node would make at its next start, and returns why it fails.
    pub(crate) async fn find_engine_refusal(
        &mut self,
        node: &NodeName,
        status: &Status,
        peer_url: &str,
        client: &PeerClient,
    ) -> Option<String> {
        let Engine::Upstream(path) = self.engine_in_force() else { return None };
        let (home, programs) =
            (self.home.node_home(node), present_programs(&self.engine_in_force()));
        let serves = status.leader.is_some() && home.config_env_path().exists();
        if !serves || programs == last_programs(&home) {
            return None;
        }
        // An adopted etcd, and a node of an earlier release, have not recorded their version.
        if let Some(version) = EtcdVersion::from_number(&status.version) {
            admission::record_served_version(&home, status.member, version);
        }
        let version = match &self.installed_etcd {
            Some((asked, version)) if *asked == programs => *version,
            _ => match ask_version(&path).await {
                Ok(version) => version,
                Err(why) => return Some(why),
            },
        };
        self.installed_etcd = Some((programs, version));
        let admitted =
            admission::check_restart(version, &home, &[peer_url.to_owned()], client).await;
        admitted.err().map(|it| it.detail)
    }
}

async fn ask_version(path: &Path) -> Result<EtcdVersion, String> {
    let binary = tokio::time::timeout(VERSION_TIMEOUT, EtcdBinary::new(path)).await;
    let binary = binary.map_err(|_| format!("{} does not print its version", path.display()))?;
    Ok(binary.map_err(|it| it.detail)?.version())
}
