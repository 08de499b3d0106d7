//! Asks the recovered clusters that other hosts show, and reads this host's logs, to learn whether it
//! may join one.

use futures_util::future::join_all;
use quorate_cluster::{FoundingId, LogEnd, NodeLog, NodeName, Timestamp};
use quorate_io::clock::Clock;
use quorate_plan::hosts::{RejoinVerdict, ServingRecovery, judge_rejoin, wait_for};
use quorate_plan::{Obstacle, Step};
use quorate_reconcile::membership::read_member_list;

use super::logs::read_own_logs;
use super::{RecoveredCluster, find_recovery};
use crate::machine::hosts::HostObserver;
use crate::machine::hosts::observe::survey::{ANSWER_TIMEOUT, NoPage, Survey};

/// How long a log that was found to be newer is not read again.
const RECHECK_INTERVAL_MS: u64 = 30_000;

/// What this host does about a recovered cluster.
#[derive(Clone, Debug)]
pub(crate) enum Rejoin {
    /// Set the data aside and join, if the log still ends at this entry or before it.
    Join(Box<RecoveredCluster>, LogEnd),
    /// Wait, or report why a person is needed.
    Hold(Step),
}

impl Rejoin {
    /// The same as a step of the planner, for people.
    pub(in crate::machine::hosts) fn to_step(&self) -> Step {
        match self {
            Rejoin::Join(..) => {
                wait_for("this host to set its data aside, and join the recovered cluster")
            }
            Rejoin::Hold(step) => step.clone(),
        }
    }
}

/// Why this host's log has kept it from joining a cluster, and when it was read.
#[derive(Debug)]
pub(crate) struct NewerLog {
    cluster: FoundingId,
    cause: String,
    read_at: Timestamp,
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
    pub(super) async fn has_quorum(&self, observer: &HostObserver) -> bool {
        let client = observer.root_client(ANSWER_TIMEOUT);
        let list = read_member_list(&client, &self.client_urls, 0, None, Some(&self.founding));
        list.await.known().is_some()
    }
}

impl HostObserver {
    /// What this host does instead of the planner's step; `None` if it knows of no recovery that it
    /// is not a part of.
    pub(in crate::machine::hosts) async fn decide_rejoin(
        &mut self,
        survey: &Survey,
    ) -> Option<Rejoin> {
        let own = self.record.founding.as_ref()?.id;
        let shown: Vec<_> = recovered_clusters(survey).collect();
        let successor =
            shown.iter().find(|(_, cluster)| find_recovery(&cluster.recoveries, own).is_some());
        if let Some((node, _)) = successor {
            self.host.recovered_on = Some(NodeName::clone(node));
        }

        // A recovery that has failed must neither be joined nor keep a host from joining another.
        let observer = &*self;
        let asked = shown.iter().map(|&(node, cluster)| async move {
            cluster.has_quorum(observer).await.then_some((node, cluster))
        });
        let serving: Vec<_> = join_all(asked).await.into_iter().flatten().collect();

        let lineages = serving.iter().map(|(node, cluster)| ServingRecovery {
            node,
            founding: cluster.founding.id,
            ancestors: cluster
                .recoveries
                .iter()
                .map(|recovery| (recovery.from_founding, recovery.log_end))
                .collect(),
        });
        let has_quorum = survey.members.known().is_some();
        let is_empty = !serving.is_empty() && self.home.nodes().is_ok_and(|nodes| nodes.is_empty());
        let Some((at, verdict)) =
            judge_rejoin(&lineages.collect::<Vec<_>>(), own, has_quorum, is_empty)
        else {
            // If every host answers and none has the recovered cluster, a person has deleted it.
            if survey.pages.values().all(Result::is_ok) {
                self.host.recovered_on = None;
            }
            let node = self.host.recovered_on.as_ref()?;
            return Some(Rejoin::Hold(wait_for(format!(
                "a quorum of the recovered cluster that {node} has shown; if that is lost too, see \
                 `quorate recover`"
            ))));
        };

        let (node, cluster) = serving[at];
        let blocked = |cause: String| {
            let why = Obstacle::RecoveredElsewhere { node: node.clone(), cause };
            Some(Rejoin::Hold(Step::Blocked { why }))
        };
        let limit = match verdict {
            RejoinVerdict::UpTo(limit) => limit,
            RejoinVerdict::Blocked(cause) => return blocked(cause),
        };

        let now = Clock.steady_now();
        self.newer_log.take_if(|log| {
            log.cluster != cluster.founding.id || now.since(log.read_at) >= RECHECK_INTERVAL_MS
        });
        if let Some(log) = &self.newer_log {
            return blocked(log.cause.clone());
        }

        let Some(cause) = self.find_newer_entries(survey, limit).await else {
            return Some(Rejoin::Join(Box::new(cluster.clone()), limit));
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
                if limit == LogEnd::default() {
                    return format!("the log of {node} ends at {end}, and the recovery had none");
                }
                format!(
                    "the log of {node} ends at {end}, and the recovered one had ended at {limit}"
                )
            }),
            NodeLog::Missing => (survey.statuses.get(&node)?.applied_index > limit.index)
                .then(|| format!("{node} has lost its data dir, and still serves newer data")),
        })
    }
}
