//! Writes the data of a recovered cluster beside that of one of this host's nodes.
//!
//! The data is restored from a snapshot with a raised revision, which is made of the node's data or
//! of the backups. If no snapshot can be made of a node's data, its files are copied instead. That
//! needs less room and no `etcdutl`, but gives out revisions again that clients may have seen.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::logs::read_own_logs;
use super::{RecoveredCluster, Recovery};
use crate::cluster::spec::RestorePointSpec;
use crate::cluster::{ClusterId, Founding, FoundingId};
use crate::execute::hosts::spec::NumberedSpec;
use crate::execute::hosts::survey::Place;
use crate::execute::hosts::{Agent, HostError};
use crate::execute::local::Engine;
use crate::execute::recovery::{SnapshotOrigin, revision_bump};
use crate::node::data::LogEnd;
use crate::node::home::{HomeLock, NodeHome, NodeLog};
use crate::node::restore_recovery_draft;
use crate::render::node_config;

/// What the agent tells `quorate recover` about the data of the new cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DraftReport {
    /// Whether its revisions are above all former ones.
    pub has_raised_revision: bool,
    /// What it was made of, and warnings.
    pub lines: Vec<String>,
}

/// A draft that is complete and durable.
pub(super) struct Draft {
    id: FoundingId,
    cluster: ClusterId,
    place: Place,
    log_end: LogEnd,
    pub(super) report: DraftReport,
}

impl Agent {
    /// Writes a draft with all entries in the log of the stopped node at this place.
    pub(super) async fn write_draft_of_node(&self, place: &Place) -> Result<Draft, HostError> {
        let (home, lock) = self.lock_node(&place.node)?;
        let mut logs = read_own_logs(vec![(place.node.clone(), home.clone())]).await;
        let Some(NodeLog::Intact { end: log_end, .. }) = logs.remove(&place.node) else {
            let node = &place.node;
            return Err(HostError::Refused(format!("the log of {node} is no longer intact")));
        };
        let location = home.data_dir().to_string_lossy().into_owned();
        let origin = SnapshotOrigin::Data { location, bump_revision: self.revision_bump() };
        let restore = async {
            let lines = self.make_snapshot(&origin).await?;
            self.restore_draft(&home, &lock, place, log_end, lines).await
        };
        let why = match restore.await {
            Ok(draft) => return Ok(draft),
            Err(error) => error.with_cause(),
        };
        self.local.delete_snapshot()?;
        // The IDs are random, so that two recoveries that do not know of each other never share
        // one.
        let (id, cluster) = (FoundingId(getrandom::u64()?), ClusterId(getrandom::u64()?));
        // The page has to be served while the files are copied.
        let runtime = tokio::runtime::Handle::current();
        let write = move || runtime.block_on(home.write_recovery_draft(&lock, cluster, id));
        tokio::task::spawn_blocking(write).await??;
        let lines = vec![format!("warning: the revision could not be raised: {why}")];
        let report = DraftReport { has_raised_revision: false, lines };
        Ok(Draft { id, cluster, place: place.clone(), log_end, report })
    }

    /// Makes a snapshot of the backups of the lost cluster. The nodes may go on running meanwhile.
    pub(super) async fn make_snapshot_of_backups(
        &self,
        at: &RestorePointSpec,
        timeline: Option<u32>,
    ) -> Result<Vec<String>, HostError> {
        let refuse = |why: &str| HostError::Refused(why.to_owned());
        let cluster = self.observer.record.founding.as_ref().and_then(|it| it.cluster);
        let cluster = cluster.ok_or_else(|| refuse("the cluster was never founded"))?;
        let spec = &self.observer.spec().given;
        let origin = SnapshotOrigin::of_backups(spec, cluster, at, timeline, self.revision_bump());
        self.make_snapshot(&origin.map_err(refuse)?).await
    }

    /// Writes a draft from the snapshot of the backups, for the stopped node at this place. Logs that
    /// end at `given_up` or before it are set aside without asking a person again.
    pub(super) async fn write_draft_of_backups(
        &self,
        place: &Place,
        given_up: LogEnd,
        lines: Vec<String>,
    ) -> Result<Draft, HostError> {
        self.observer.home.node_home(&place.node).create()?;
        let (home, lock) = self.lock_node(&place.node)?;
        self.restore_draft(&home, &lock, place, given_up, lines).await
    }

    fn revision_bump(&self) -> u64 {
        revision_bump(self.observer.host.recoveries.len() as u64)
    }

    /// Returns the lines that tell a person what the snapshot has.
    async fn make_snapshot(&self, origin: &SnapshotOrigin) -> Result<Vec<String>, HostError> {
        let (spec, mut lines) = (&self.observer.spec().given, Vec::new());
        self.local.make_snapshot(spec, origin, &mut |it| lines.push(it.to_owned())).await?;
        Ok(lines)
    }

    /// Restores the snapshot that was just made. The agent deletes that file at the end of its turn.
    async fn restore_draft(
        &self,
        home: &NodeHome,
        lock: &HomeLock,
        place: &Place,
        log_end: LogEnd,
        lines: Vec<String>,
    ) -> Result<Draft, HostError> {
        let id = FoundingId(getrandom::u64()?);
        let (wanted, data) = (&self.observer.spec().wanted, home.data_dir());
        let mut config = node_config(wanted, &[], &place.node, &data.to_string_lossy());
        config.initial_cluster = vec![(config.name.clone(), place.peer_url.clone())];
        config.initial_advertise_peer_urls = vec![place.peer_url.clone()];
        // The IDs follow from the token, so two recoveries never share one.
        config.initial_cluster_token = format!("{}-{id}", wanted.token);
        let etcd = match &self.options.engine {
            Engine::Embedded => None,
            Engine::Upstream(path) => Some(path.as_path()),
        };
        let file = self.local.snapshot_path();
        let cluster = Box::pin(restore_recovery_draft(home, lock, &config, id, &file, etcd)).await;
        let cluster = cluster.map_err(|it| HostError::Refused(it.detail))?;
        let report = DraftReport { has_raised_revision: true, lines };
        Ok(Draft { id, cluster, place: place.clone(), log_end, report })
    }

    /// The cluster that the draft becomes in the place of the founding `from_founding`.
    pub(super) fn cluster_of_draft(
        &self,
        Draft { id, cluster, place, log_end, .. }: &Draft,
        from_founding: FoundingId,
    ) -> Result<RecoveredCluster, HostError> {
        let host = &self.observer.host;
        let founding = Founding {
            id: *id,
            token: self.observer.spec().wanted.token.clone(),
            nodes: BTreeMap::from([(place.node.clone(), place.peer_url.clone())]),
            started: BTreeSet::from([place.node.clone()]),
            cluster: Some(*cluster),
        };
        let mut recoveries = host.recoveries.clone();
        recoveries.push(Recovery { from_founding, node: place.node.clone(), log_end: *log_end });
        Ok(RecoveredCluster {
            founding,
            recoveries,
            spec: host.spec.as_ref().map(NumberedSpec::without_release).transpose()?,
            client_urls: Vec::new(),
        })
    }

    /// Frees the disk space of a recovery that was never decided on. A draft that cannot be deleted
    /// does no harm, because it is used only for its own cluster ID.
    pub(in crate::execute::hosts) fn delete_recovery_drafts(&self) {
        let home = &self.observer.home;
        if self.observer.host.switching_to.is_none() {
            for node in home.nodes().unwrap_or_default() {
                let _ = home.node_home(&node).delete_recovery_draft();
            }
        }
    }
}
