//! Decides what a host does when it finds that its cluster was recovered without it.
//!
//! It joins by itself only if that loses nothing. Otherwise it starts nothing and stops nothing
//! until a person decides, because hosts that were thought lost may have gone on acknowledging
//! writes behind a partition.

use std::time::Duration;

use super::logs::{NodeLog, read_own_logs};
use super::{RecoveredCluster, find_recovery};
use crate::client::Client;
use crate::clock::Clock;
use crate::cluster::{FoundingId, NodeName, Timestamp};
use crate::execute::hosts::HostObserver;
use crate::execute::hosts::survey::{NoPage, Survey};
use crate::execute::membership::read_member_list;
use crate::plan::{Obstacle, Step, WaitReason};
use crate::wal::LogEnd;

/// How long a log that was found to be newer is not read again.
const RECHECK_INTERVAL_MS: u64 = 30_000;
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// What this host does about a recovered cluster.
#[derive(Clone, Debug)]
pub(in crate::execute::hosts) enum Rejoin {
    /// Set the data aside and join, if the log still ends at this entry or before it.
    Join(Box<RecoveredCluster>, LogEnd),
    /// Wait, or report why a person is needed.
    Hold(Step),
}

impl Rejoin {
    /// The same as a step of the planner, for people.
    pub(in crate::execute::hosts) fn to_step(&self) -> Step {
        match self {
            Rejoin::Join(..) => {
                wait("this host to set its data aside, and join the recovered cluster")
            }
            Rejoin::Hold(step) => step.clone(),
        }
    }
}

/// Why this host's log has kept it from joining a cluster, and when it was read.
#[derive(Debug)]
pub(in crate::execute::hosts) struct NewerLog {
    cluster: FoundingId,
    cause: String,
    read_at: Timestamp,
}

fn wait(what: impl Into<String>) -> Step {
    Step::Wait { what: WaitReason::Agents(what.into()), since: None }
}

/// The recovered clusters that other hosts show, each with the node of that host.
pub(super) fn recovered_clusters(
    survey: &Survey,
) -> impl Iterator<Item = (&NodeName, &RecoveredCluster)> {
    survey.places.iter().filter_map(|(name, place)| match survey.page_at(place) {
        Err(NoPage::Recovered(cluster)) => Some((name, &**cluster)),
        _ => None,
    })
}

impl RecoveredCluster {
    pub(super) async fn has_quorum(&self) -> bool {
        let client = Client::new(QUORUM_TIMEOUT);
        let list = read_member_list(&client, &self.client_urls, 0, None, Some(&self.founding));
        list.await.known().is_some()
    }
}

impl HostObserver {
    /// What this host does instead of the planner's step; `None` if it knows of no recovery that it
    /// is not a part of.
    pub(in crate::execute::hosts) async fn decide_rejoin(
        &mut self,
        survey: &Survey,
    ) -> Option<Rejoin> {
        let own = self.record.founding.as_ref()?.id;
        let newest = recovered_clusters(survey).max_by_key(|(_, it)| it.recoveries.len());
        let Some((node, cluster)) = newest else {
            // If every host answers and none has the recovered cluster, a person has deleted it.
            if survey.pages.values().all(Result::is_ok) {
                self.host.recovered_on = None;
            }
            let node = self.host.recovered_on.as_ref()?;
            return Some(Rejoin::Hold(wait(format!(
                "the agent of {node}, which has run a recovered cluster; if that is lost too, see \
                 `quorate recover`"
            ))));
        };
        let blocked = |cause: String| {
            let why = Obstacle::RecoveredElsewhere { node: node.clone(), cause };
            Some(Rejoin::Hold(Step::Blocked { why }))
        };
        let Some(recovery) = find_recovery(&cluster.recoveries, own) else {
            // Neither cluster replaces the other, so this one still starts its nodes.
            survey.members.known()?;
            return blocked("this host belongs to another recovery of the same cluster".to_owned());
        };
        self.host.recovered_on = Some(node.clone());
        let is_rival =
            |id| id != cluster.founding.id && find_recovery(&cluster.recoveries, id).is_none();
        if let Some((other, _)) = recovered_clusters(survey).find(|it| is_rival(it.1.founding.id)) {
            return blocked(format!("{other} runs another recovery of the same cluster"));
        }
        if survey.members.known().is_some() {
            return blocked("the old cluster has a quorum too, and both accept writes".to_owned());
        }
        let now = Clock.steady_now();
        self.newer_log.take_if(|it| {
            it.cluster != cluster.founding.id || now.since(it.read_at) >= RECHECK_INTERVAL_MS
        });
        if let Some(log) = &self.newer_log {
            return blocked(log.cause.clone());
        }
        if !cluster.has_quorum().await {
            return Some(Rejoin::Hold(wait(format!(
                "a quorum of the recovered cluster on {node}"
            ))));
        }
        let Some(cause) = self.find_newer_entries(survey, recovery.log_end).await else {
            return Some(Rejoin::Join(Box::new(cluster.clone()), recovery.log_end));
        };
        let cluster = cluster.founding.id;
        self.newer_log = Some(NewerLog { cluster, cause: cause.clone(), read_at: now });
        blocked(cause)
    }

    /// Says what this host may have beyond the entry `limit`; `None` if it has nothing.
    pub(super) async fn find_newer_entries(
        &self,
        survey: &Survey,
        limit: LogEnd,
    ) -> Option<String> {
        let homes = self.source.lock().nodes.homes();
        read_own_logs(homes).await.into_iter().find_map(|(node, log)| match log {
            NodeLog::Unknown(why) => Some(format!("the log of {node} is unknown: {why}")),
            NodeLog::Intact { end, .. } | NodeLog::Damaged(end) => (end > limit).then(|| {
                format!(
                    "the log of {node} ends at {end}, and the recovered one had ended at {limit}"
                )
            }),
            NodeLog::Missing => (survey.statuses.get(&node)?.applied_index > limit.index)
                .then(|| format!("{node} has lost its data dir, and still serves newer data")),
        })
    }
}
