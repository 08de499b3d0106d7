//! Moves a host into a recovered cluster: as its first node, or as one that joins it.
//!
//! The decision is written into `host.json` before any data is moved. Until then, an interruption
//! leaves the old cluster as it was. From then on, every turn of an agent first completes the move.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::choice::find_refusal;
use super::logs::read_own_logs;
use super::rejoin::{Rejoin, recovered_clusters};
use super::{RecoveredCluster, Recovery};
use crate::cluster::{ClusterId, ClusterRecord, Founding, FoundingId, NodeName};
use crate::execute::hosts::log_check::ShortLogs;
use crate::execute::hosts::spec::NumberedSpec;
use crate::execute::hosts::survey::Survey;
use crate::execute::hosts::{Agent, HostError, HostObservation, HostSpec};
use crate::execute::local::home::ClusterHome;
use crate::execute::local::test_abort::abort_if_requested;
use crate::node::home::{HomeError, NodeLog, ProcessRef, read_json, write_json};

const REQUEST_FILE: &str = "recover.json";

/// What a person asks the agent of this host to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RecoveryAction {
    /// Make a new cluster of the data of a node of this host.
    Recover {
        /// That node.
        from: NodeName,
        /// The nodes whose data the person has given up.
        lost: BTreeSet<NodeName>,
    },
    /// Set this host's data aside, and join the recovered cluster that this node belongs to.
    Join(NodeName),
}

/// The content of `recover.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The `quorate recover` that waits for the result. The request ends with this process.
    pub process: ProcessRef,
    /// The founding that the person has looked at. The request is fulfilled once the host has
    /// another one.
    pub founding: FoundingId,
    /// What is asked for.
    pub action: RecoveryAction,
    /// Why the agent has not done it.
    pub refusal: Option<String>,
}

impl RecoveryRequest {
    /// The request of a running `quorate recover`.
    pub fn read(home: &ClusterHome) -> Option<RecoveryRequest> {
        let request: RecoveryRequest = read_json(&home.dir().join(REQUEST_FILE)).ok()??;
        request.process.is_alive().then_some(request)
    }

    /// Writes the request into the home.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write(&self, home: &ClusterHome) -> Result<(), HomeError> {
        write_json(home.dir(), REQUEST_FILE, self)
    }
}

impl Agent {
    /// Carries out a person's request, or joins a recovered cluster if that loses nothing. Returns
    /// whether it has tried either, after which the observation is outdated.
    pub(in crate::execute::hosts) async fn take_part_in_recovery(
        &mut self,
        observation: &HostObservation,
    ) -> Result<bool, HostError> {
        let survey = &observation.survey;
        let own = self.observer.record.founding.as_ref().map(|it| it.id);
        let request = RecoveryRequest::read(&self.observer.home);
        let request = request.filter(|it| Some(it.founding) == own && it.refusal.is_none());
        let cluster = match (request, &observation.rejoin) {
            (Some(request), _) => match self.prepare_request(observation, &request).await {
                Ok(cluster) => cluster,
                Err(error) => {
                    self.delete_recovery_drafts();
                    let refusal = Some(error.with_cause());
                    if request.process.is_alive() {
                        RecoveryRequest { refusal, ..request }.write(&self.observer.home)?;
                    }
                    return Err(error);
                }
            },
            (None, Some(Rejoin::Join(cluster, limit))) => {
                self.stop_own_nodes(survey).await?;
                // The log may have grown between the decision and the stop.
                if self.observer.find_newer_entries(survey, *limit).await.is_some() {
                    return Ok(true);
                }
                RecoveredCluster::clone(cluster)
            }
            (None, _) => return Ok(false),
        };
        abort_if_requested("recover", "before");
        self.observer.host.switching_to = Some(cluster);
        self.complete_switch()?;
        Ok(true)
    }

    /// Checks a request and stops this host's nodes. Returns the cluster to move into.
    async fn prepare_request(
        &mut self,
        observation: &HostObservation,
        request: &RecoveryRequest,
    ) -> Result<RecoveredCluster, HostError> {
        let survey = &observation.survey;
        let (from, lost) = match &request.action {
            RecoveryAction::Recover { from, lost } => (from, lost),
            RecoveryAction::Join(node) => {
                let cluster = recovered_clusters(survey).find(|it| it.0 == node).map(|it| it.1);
                let refuse =
                    |what| HostError::Refused(format!("{node} {what}; see `quorate status`"));
                let cluster =
                    cluster.ok_or_else(|| refuse("shows no recovered cluster to join"))?;
                if !cluster.has_quorum(&self.observer.certificates.root).await {
                    return Err(refuse("belongs to a recovered cluster that has no quorum"));
                }
                self.stop_own_nodes(survey).await?;
                return Ok(cluster.clone());
            }
        };
        let options = self.observer.recovery_options(observation).await;
        options.check_choice(from, lost).map_err(HostError::Refused)?;
        self.stop_own_nodes(survey).await?;
        let cluster = self.write_draft(survey, from, request.founding).await?;
        // Copying can take minutes, in which the person may have pressed Ctrl-C, and lost hosts may
        // have come back.
        let fresh = self.observe().await?;
        let has_returned = |address: &String| survey.pages.get(address).is_some_and(Result::is_err);
        let returned = fresh.survey.pages.iter().find(|it| it.1.is_ok() && has_returned(it.0));
        let refusal = match returned {
            _ if !request.process.is_alive() => Some("the recovery was interrupted".to_owned()),
            Some((address, _)) => Some(format!("{address} is back; see `quorate status`")),
            None => find_refusal(&fresh.survey),
        };
        refusal.map_or(Ok(cluster), |why| Err(HostError::Refused(why)))
    }

    async fn stop_own_nodes(&self, survey: &Survey) -> Result<(), HostError> {
        for node in survey.own_nodes.keys() {
            let home = self.observer.home.node_home(node);
            if home.is_released() && home.etcd_using_data().is_some() {
                return Err(HostError::Refused(format!("{node} is released; stop its unit first")));
            }
            self.local.stop_node(node).await?;
        }
        Ok(())
    }

    /// Writes the data of a new cluster beside that of the stopped node `from`.
    async fn write_draft(
        &self,
        survey: &Survey,
        from: &NodeName,
        from_founding: FoundingId,
    ) -> Result<RecoveredCluster, HostError> {
        let unusable = || HostError::Refused(format!("the log of {from} is no longer intact"));
        let place = survey.places.get(from).ok_or_else(unusable)?;
        let node = place.node.clone();
        let (home, lock) = self.lock_node(&node)?;
        let log = read_own_logs(vec![(node.clone(), home.clone())]).await.remove(&node);
        let Some(NodeLog::Intact { end: log_end, .. }) = log else { return Err(unusable()) };
        // The IDs are random, so that two recoveries that do not know of each other never share
        // one.
        let (id, cluster) = (FoundingId(getrandom::u64()?), ClusterId(getrandom::u64()?));
        // The page has to be served while the files are copied.
        let runtime = tokio::runtime::Handle::current();
        let write = move || runtime.block_on(home.write_recovery_draft(&lock, cluster, id));
        tokio::task::spawn_blocking(write).await??;

        let host = &self.observer.host;
        let founding = Founding {
            id,
            token: self.observer.spec().wanted.token.clone(),
            nodes: BTreeMap::from([(node.clone(), place.peer_url.clone())]),
            started: BTreeSet::from([node.clone()]),
            cluster: Some(cluster),
        };
        let mut recoveries = host.recoveries.clone();
        recoveries.push(Recovery { from_founding, node, log_end });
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

    /// Moves this host into the recovered cluster that it has decided on, if there is one.
    pub(in crate::execute::hosts) fn complete_switch(&mut self) -> Result<(), HostError> {
        let Some(new) = self.observer.host.switching_to.clone() else { return Ok(()) };
        self.persist()?;
        abort_if_requested("recover", "decided");
        let cluster = new.founding.cluster.unwrap_or_else(|| new.founding.cluster_id());
        for node in self.observer.home.nodes()? {
            let (home, lock) = self.lock_node(&node)?;
            home.switch_to_cluster(&lock, cluster)?;
            home.keep_set_asides()?;
        }
        abort_if_requested("recover", "after");
        let source = new.recoveries.last().map(|it| format!(" from {} at {}", it.node, it.log_end));
        let host = &mut self.observer.host;
        if new.spec != host.spec
            && new.spec.as_ref().is_some_and(|it| HostSpec::parse(&it.text).is_ok())
        {
            (host.spec, host.file.against) = (new.spec, None);
        }
        (host.recoveries, host.recovered_on) = (new.recoveries, None);
        host.members.clear();
        self.short_logs = ShortLogs::default();
        self.observer
            .begin_with(ClusterRecord { founding: Some(new.founding), ..ClusterRecord::default() });
        // The decision is taken out of `host.json` only after both files have the new cluster.
        self.persist()?;
        self.observer.host.switching_to = None;
        self.persist()?;
        self.publish();
        self.events.push(format!(
            "this host now belongs to cluster {cluster}, which was recovered{}; `quorate aside list` \
             shows its former data",
            source.unwrap_or_default()
        ));
        Ok(())
    }
}
