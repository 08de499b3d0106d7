//! Asks the API server whether it would admit a member's next pod, before the present one is stopped
//! for it (safety 14). That finds a missing priority class or service account, a limit range, a
//! quota, a policy and a webhook that is down. Only the scheduler knows whether a machine has room.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::ResourceExt;
use quorate_cluster::{NodeName, Observed, Process, Timestamp, Wanted};
use quorate_io::clock::Clock;

use super::build::PodStart;
use super::quota::{fits_quota, pod_usage};
use super::raw_observation::RawObservation;
use super::status::NodePlace;
use super::{PodExecutor, PodsError};

/// How long the answer to a dry run counts.
const DRY_RUN_VALIDITY_MS: u64 = 5_000;

/// The answer to the last dry run for a node.
#[derive(Clone)]
pub(super) struct DryRun {
    /// The generation of the spec that was tried.
    generation: Option<i64>,
    at: Timestamp,
    refusal: Option<String>,
}

impl PodExecutor {
    /// Tries the next pod of each running node that is to be restarted or replaced. A failure is a
    /// refusal of that pod and no error of the turn, because repairs have to go on.
    pub(super) async fn try_next_pods(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        raw: &RawObservation,
    ) {
        let (this, generation) = (&*self, self.object.metadata.generation);
        let is_active = seen.members.known().is_some() && !self.object.spec.is_paused();
        let tries = seen.nodes.iter().filter(|_| is_active).filter_map(|(name, node)| {
            let place = this.status().places.get(name)?;
            let last = this.dry_runs.get(name).filter(|it| it.generation == generation);
            let requested = seen.record.requests.get(name).and_then(|it| it.member);
            let is_replaced =
                node.data_gone || requested.is_some_and(|it| Some(it) == place.member);
            // All clusters can be queued for an upgrade at once, so each asks when its turn has come.
            let is_restarted = node.outdated
                && (!seen.rollout.is_queued || last.is_some_and(|it| it.refusal.is_some()));
            let is_due =
                matches!(node.process, Process::Running { .. }) && (is_replaced || is_restarted);
            let present = raw.pods.get(&place.pod).filter(|_| is_due)?;
            Some(async move {
                if let Some(last) = last.filter(|it| seen.now.since(it.at) < DRY_RUN_VALIDITY_MS) {
                    return (name.clone(), last.clone());
                }
                let result = this.try_next_pod(wanted, seen, name, place, present).await;
                let refusal = result.err().map(|it| it.with_cause());
                (name.clone(), DryRun { generation, at: Clock.steady_now(), refusal })
            })
        });
        let answers = join_all(tries.collect::<Vec<_>>()).await;
        self.dry_runs = answers.into_iter().collect();
    }

    async fn try_next_pod(
        &self,
        wanted: &Wanted,
        seen: &Observed,
        node: &NodeName,
        place: &NodePlace,
        present: &Pod,
    ) -> Result<(), PodsError> {
        let config = self.builder().pod_config(self.member_config(wanted, seen, node));
        let founding = self.status().founding.as_ref().map(|it| it.id);
        let start = PodStart { founding, member: self.member_of(place), ..PodStart::default() };
        let map = self.builder().config_map(place, &config)?;
        let pod = self.builder().pod(node, place, &config, &map.name_any(), start)?;
        if !self.exists::<ConfigMap>(&map).await? {
            self.create_in_dry_run(&map, "create a configuration").await?;
        }
        let Err(error) = self.create_in_dry_run(&pod, "create a pod").await else { return Ok(()) };
        // The present pod counts against a quota until it is stopped.
        let fits =
            error.rejection_message().and_then(|it| fits_quota(it, |it| pod_usage(present, it)));
        if fits == Some(true) { Ok(()) } else { Err(error) }
    }

    /// Why the next pods of nodes would be refused.
    pub(super) fn refused_pods(&self) -> BTreeMap<NodeName, String> {
        let refusal =
            |it: &DryRun| self.taken_name_that_pods_need().or(it.refusal.as_ref()).cloned();
        self.dry_runs.iter().filter_map(|(node, it)| Some((node.clone(), refusal(it)?))).collect()
    }
}
