//! Moves a host into a recovered cluster: as its first node, or as one that joins it.
//!
//! The decision is written into `host.json` before any data is moved. Until then, an interruption
//! leaves the old cluster as it was. From then on, every turn of an agent first completes the move.

use std::collections::BTreeSet;

use quorate_agent::home::ClusterHome;
use quorate_cluster::spec::RestorePointSpec;
use quorate_cluster::{ClusterRecord, FoundingId, NodeName, with_causes};
use quorate_home::files::{read_json, write_json};
use quorate_home::{HomeError, ProcessRef, aside};
use quorate_node::recovery::switch_to_cluster;
use quorate_reconcile::test_abort::abort_if_requested;
use serde::{Deserialize, Serialize};

use super::choice::find_refusal;
use super::rejoin::{Rejoin, recovered_clusters};
use super::{BackupReach, RecoveredCluster, Recovery};
use crate::machine::hosts::log_check::ShortLogs;
use crate::machine::hosts::observe::survey::Survey;
use crate::machine::hosts::{HostAgent, HostError, HostObservation, HostSpec};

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
        /// Whether the node's files are copied, so that the revision is not raised.
        #[serde(default)]
        keeps_revision: bool,
        /// Whether the backups must not be newer, because the person has not given them up.
        #[serde(default)]
        checks_backups: bool,
        /// Whether the person gives up what is damaged in the node's store.
        #[serde(default)]
        salvage: bool,
    },
    /// Make a new cluster of the backups of `spec.backup`, on a node of this host.
    RecoverFromBackup {
        /// The state to restore.
        at: RestorePointSpec,
        /// Its timeline, unless a time selects that.
        timeline: Option<u32>,
        /// The nodes with unknown data that the person has given up.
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
    /// How the restored state differs from what was asked for.
    #[serde(default)]
    pub warnings: Vec<String>,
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

/// A salvage is for a damaged store, whose copy would be damaged too.
fn suggest_copy(error: &HostError, is_salvage: bool) -> HostError {
    let why = with_causes(error);
    if is_salvage {
        return HostError::Refused(why);
    }
    HostError::Refused(format!(
        "{why}. With --keep-revision, the node's files are copied instead, which helps unless they \
         are damaged, and you have to restart the clients"
    ))
}

impl HostAgent {
    /// Carries out a person's request, or joins a recovered cluster if that loses nothing. Returns
    /// whether it has tried either, after which the observation is outdated.
    pub(in crate::machine::hosts) async fn take_part_in_recovery(
        &mut self,
        observation: &HostObservation,
    ) -> Result<bool, HostError> {
        let survey = &observation.survey;
        let own = self.observer.record.founding.as_ref().map(|founding| founding.id);
        let request = RecoveryRequest::read(&self.observer.home);
        let request =
            request.filter(|request| Some(request.founding) == own && request.refusal.is_none());

        let cluster = match (request, &observation.rejoin) {
            (Some(request), _) => match Box::pin(self.prepare_request(&request)).await {
                Ok(cluster) => cluster,
                Err(error) => {
                    self.delete_recovery_drafts();
                    let refusal = Some(with_causes(&error));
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
        request: &RecoveryRequest,
    ) -> Result<RecoveredCluster, HostError> {
        // The turn's observation can be older than the request, and lack what the person has seen.
        let observation = &self.observe_hosts().await?;
        let survey = &observation.survey;
        let place_of = |node: &NodeName| {
            let unknown = || HostError::Refused(format!("there is no node {node}"));
            survey.places.get(node).ok_or_else(unknown)
        };

        let mut warnings = Vec::new();
        let (place, log_end, draft) = match &request.action {
            RecoveryAction::Recover { from, lost, keeps_revision, checks_backups, salvage } => {
                let has_backups = self.observer.spec().given.backup.is_some() && *checks_backups;
                let founding = self.observer.record.founding.as_ref();
                let backups = match founding.and_then(|founding| founding.cluster) {
                    Some(cluster) if has_backups => {
                        Some(BackupReach::read(&self.observer.home, cluster).await)
                    }
                    _ => None,
                };

                let salvaged = salvage.then_some(from);
                let options = self.observer.recovery_options(observation, salvaged).await;
                options.check_choice(from, lost, backups.as_ref()).map_err(HostError::Refused)?;

                self.stop_own_nodes(survey).await?;
                let place = place_of(from)?;
                let log_end = self.read_log_end(place).await?;
                let draft = if *keeps_revision {
                    self.copy_draft(place).await?
                } else {
                    warnings = self
                        .make_snapshot_of_node(place, *salvage)
                        .await
                        .map_err(|error| suggest_copy(&error, *salvage))?;
                    self.check_still_needed(survey, request).await?;
                    self.restore_draft(place).await.map_err(|error| suggest_copy(&error, false))?
                };
                (place, log_end, draft)
            }
            RecoveryAction::RecoverFromBackup { at, timeline, lost } => {
                let options = self.observer.recovery_options(observation, None).await;
                let node = options.check_choice_of_backups(lost).map_err(HostError::Refused)?;
                let given_up =
                    options.best_node().and_then(|best| best.log_end).unwrap_or_default();
                warnings = self.make_snapshot_of_backups(at, *timeline).await?;
                // This comes before the stop, which could end a quorum that has formed meanwhile.

                self.check_still_needed(survey, request).await?;
                self.stop_own_nodes(survey).await?;
                let place = place_of(node)?;
                (place, given_up, self.restore_draft(place).await?)
            }
            RecoveryAction::Join(node) => return self.prepare_join(survey, node).await,
        };

        self.check_still_needed(survey, request).await?;
        if !warnings.is_empty() {
            self.events.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
            RecoveryRequest { warnings, ..request.clone() }.write(&self.observer.home)?;
        }

        let recovery =
            Recovery { from_founding: request.founding, node: place.node.clone(), log_end };
        self.cluster_of_draft(draft, place, recovery)
    }

    async fn prepare_join(
        &self,
        survey: &Survey,
        node: &NodeName,
    ) -> Result<RecoveredCluster, HostError> {
        let refuse = |what| HostError::Refused(format!("{node} {what}; see `quorate status`"));
        let Some((_, cluster)) = recovered_clusters(survey).find(|(name, _)| *name == node) else {
            return Err(refuse("shows no recovered cluster to join"));
        };
        if !cluster.has_quorum(&self.observer).await {
            return Err(refuse("belongs to a recovered cluster that has no quorum"));
        }

        self.stop_own_nodes(survey).await?;
        Ok(cluster.clone())
    }

    /// Each part of a recovery can take minutes, in which the person may have pressed Ctrl-C, and
    /// lost hosts may have come back. `first` is the survey on which the request was accepted.
    async fn check_still_needed(
        &mut self,
        first: &Survey,
        request: &RecoveryRequest,
    ) -> Result<(), HostError> {
        let fresh = self.observe_hosts().await?.survey;
        let was_silent = |address: &String| first.pages.get(address).is_some_and(Result::is_err);
        let returned =
            fresh.pages.iter().find(|(address, page)| page.is_ok() && was_silent(address));

        let refusal = if !request.process.is_alive() {
            Some("the recovery was interrupted".to_owned())
        } else if let Some((address, _)) = returned {
            Some(format!("{address} is back; see `quorate status`"))
        } else {
            find_refusal(&fresh)
        };
        refusal.map_or(Ok(()), |why| Err(HostError::Refused(why)))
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

    /// Moves this host into the recovered cluster that it has decided on, if there is one.
    pub(in crate::machine::hosts) fn complete_switch(&mut self) -> Result<(), HostError> {
        let Some(new) = self.observer.host.switching_to.clone() else { return Ok(()) };
        self.persist()?;
        abort_if_requested("recover", "decided");

        let cluster = new.founding.cluster.unwrap_or_else(|| new.founding.cluster_id());
        for node in self.nodes_with_homes(new.founding.nodes.keys())? {
            let (home, lock) = self.lock_node(&node)?;
            switch_to_cluster(&home, &lock, cluster)?;
            aside::keep_all(&home)?;
        }
        abort_if_requested("recover", "after");

        let source = new.recoveries.last().map(|recovery| format!(" on {}", recovery.node));
        let host = &mut self.observer.host;
        let has_new_spec = new.spec != host.spec
            && new.spec.as_ref().is_some_and(|spec| HostSpec::parse(&spec.text).is_ok());
        if has_new_spec {
            host.spec = new.spec;
            host.file.against = None;
        }
        host.recoveries = new.recoveries;
        host.recovered_on = None;
        host.members.clear();
        self.short_logs = ShortLogs::default();
        self.observer
            .begin_with(ClusterRecord { founding: Some(new.founding), ..ClusterRecord::default() });

        // The decision is taken out of `host.json` only after both files have the new cluster.
        self.persist()?;
        self.observer.host.switching_to = None;
        self.persist()?;
        self.publish_page();

        self.events.push(format!(
            "this host now belongs to cluster {cluster}, which was recovered{}; `quorate aside list` \
             shows its former data",
            source.unwrap_or_default()
        ));
        Ok(())
    }
}
