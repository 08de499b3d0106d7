//! Carries out one planned step in Kubernetes.
//!
//! Each step is written into the status of the `EtcdCluster` resource before it is carried out. The
//! write contains the resource version that was read, so it fails if somebody else has changed the
//! resource since, and then nothing is done (safety 23).
//!
//! A place is the pod name and the volume of one member.

use k8s_openapi::api::core::v1::Pod;
use quorate_cluster::{MemberId, NodeName, Observed, Role};
use quorate_io::clock::Clock;
use quorate_plan::{Step, StopReason};
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::{not_now, record_removal};
use serde_json::{Value, json};

use super::founding::refusal_to_stop_founding_node;
use super::naming::{MEMBER_ID_ANNOTATION, ROLE_LABEL};
use super::raw_observation::RawObservation;
use super::status::{ClusterStatus, Phase};
use super::turn::TurnPlan;
use super::{PodExecutor, PodsError};

/// A wait that is shorter than this is not written into the status.
const MIN_REPORTED_WAIT_MS: u64 = 2_000;

impl PodExecutor {
    /// Refuses a step for what the planner does not see.
    pub(super) fn find_refusal(
        &self,
        TurnPlan { wanted, step, raw, .. }: TurnPlan<'_>,
    ) -> Option<Outcome> {
        let mut pods = self.status().places.values().filter_map(|it| raw.pods.get(&it.pod));
        let is_any_deleted = pods.any(|it| it.metadata.deletion_timestamp.is_some());
        match step {
            Step::Found { .. } if !self.tls.certificates.allow(&self.tls_stage()) => {
                Some(not_now("there are no usable certificates"))
            }
            Step::Found { .. } if self.taken_name_that_pods_need().is_some() => {
                self.taken_name_that_pods_need().cloned().map(not_now)
            }
            // A pod that was evicted just before the budget was closed may still answer.
            Step::Upkeep(it) if it.paused_member().is_some() && is_any_deleted => {
                Some(not_now("the pod of a member is being deleted"))
            }
            _ => self.tls.certificates.refuse_restart(wanted, step, None),
        }
    }

    /// Writes a step into the status, and returns the refusal if the resource has changed.
    pub(super) async fn record_step(
        &mut self,
        plan: TurnPlan<'_>,
    ) -> Result<Option<Outcome>, PodsError> {
        let mut status = self.build_status(plan);
        match plan.step {
            // These write the status themselves, once they know the places.
            Step::Found { .. } | Step::Start { .. } | Step::ForgetNode { .. } => return Ok(None),
            Step::AddLearner { node, .. } => {
                status
                    .places
                    .extend(self.draft_places.get(node).map(|it| (node.clone(), it.clone())));
            }
            Step::Remove { member, node, why } => {
                let mut record = status.record();
                record_removal(&mut record, node.as_ref(), *member, *why, Clock.steady_now());
                status.set_record(record);
            }
            _ => {}
        }
        let refusal = self.write_status(status).await?;
        match (&refusal, plan.step) {
            (None, Step::AddLearner { node, .. }) => drop(self.draft_places.remove(node)),
            (None, Step::Remove { node: Some(node), .. }) => {
                self.label_as_learner(node, plan.raw).await?;
            }
            _ => {}
        }
        Ok(refusal)
    }

    /// Founds the cluster, or starts, stops or forgets nodes.
    pub(super) async fn change_nodes(&mut self, plan: TurnPlan<'_>) -> Result<Outcome, PodsError> {
        match plan.step {
            Step::Found { nodes, founding } => self.found_cluster(plan, nodes, *founding).await,
            Step::Start { nodes } => self.start_nodes(plan, nodes).await,
            Step::Stop { node, member, why } => self.stop_node(plan, node, *member, *why).await,
            Step::ForgetNode { node, .. } => self.forget_node(plan, node).await,
            _ => Ok(Outcome::Done),
        }
    }

    /// Whether the cluster was ready until a moment ago and now waits for something. The first call
    /// for a wait records when it began. A single late answer is not worth a write of the status.
    pub(super) fn is_short_wait(&mut self, seen: &Observed, step: &Step) -> bool {
        if !matches!(step, Step::Wait { .. })
            || *step == Step::PAUSED
            || self.status().operation.is_some()
        {
            self.times.unreported_wait_since = None;
            return false;
        }
        let since = *self.times.unreported_wait_since.get_or_insert(seen.now);
        self.status().phase == Some(Phase::Ready) && seen.now.since(since) < MIN_REPORTED_WAIT_MS
    }

    /// Deletes exactly this pod, with its grace period.
    pub(super) async fn delete_pod(&mut self, pod: &Pod) -> Result<(), PodsError> {
        if pod.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        self.delete(pod, "delete a pod").await
    }

    async fn stop_node(
        &mut self,
        plan: TurnPlan<'_>,
        node: &NodeName,
        member: Option<MemberId>,
        why: StopReason,
    ) -> Result<Outcome, PodsError> {
        let seen = plan.seen;
        let Some(place) = self.status().places.get(node).cloned() else { return Ok(Outcome::Done) };
        let found = self.api::<Pod>().get_opt(&place.pod).await;
        let Some(pod) = found.map_err(PodsError::api_error("read a pod"))? else {
            return Ok(Outcome::Done);
        };
        let runs = self.member_of(&place);
        if let (Some(expected), Some(runs)) = (member, runs)
            && expected != runs
        {
            return Ok(not_now(format!("{node} runs member {runs}, not {expected}")));
        }
        if why == StopReason::FoundingGivenUp
            && let Some(refusal) = refusal_to_stop_founding_node(node, &pod, Clock.now()).await
        {
            return Ok(refusal);
        }
        if pod.metadata.deletion_timestamp.is_some() {
            return Ok(Outcome::Done);
        }
        if why == StopReason::FoundingGivenUp {
            return self.stop_founding_node(plan, node, &pod).await;
        }
        let has_run =
            pod.metadata.annotations.as_ref().is_some_and(|a| a.contains_key(MEMBER_ID_ANNOTATION));
        if why == StopReason::Silent
            && place.volume.is_none()
            && has_run
            && seen.members.known().is_none()
        {
            return Ok(not_now(format!("{node} has its data in its pod, which is not deleted")));
        }
        if let Some(refusal) = self.data_loss_risk(&place, seen.members.known()).await? {
            return Ok(not_now(refusal));
        }
        // The disruption budget of a cluster with one voter forbids every eviction, so its pod is
        // deleted directly. The interruption was announced before (safety 14).
        let voters = seen
            .members
            .known()
            .map_or(0, |list| list.members.iter().filter(|m| m.role == Role::Voter).count());
        if why != StopReason::Restart || voters == 1 {
            self.delete_pod(&pod).await?;
            return Ok(Outcome::Done);
        }
        self.evict_pod(node, &place, &pod).await
    }

    async fn forget_node(
        &mut self,
        plan: TurnPlan<'_>,
        node: &NodeName,
    ) -> Result<Outcome, PodsError> {
        if let Some(place) = self.status().places.get(node).cloned() {
            let found = self.api::<Pod>().get_opt(&place.pod).await;
            if let Some(pod) = found.map_err(PodsError::api_error("read a pod"))? {
                self.delete_pod(&pod).await?;
                return Ok(not_now(format!("the pod {} is still there", place.pod)));
            }
        }
        let forget = |status: &mut ClusterStatus| {
            status.places.remove(node);
            status.requests.remove(node);
        };
        if let Some(refusal) = self.record_intent(plan, forget).await? {
            return Ok(refusal);
        }
        self.cache.needs_pruning = true;
        Ok(Outcome::Done)
    }

    /// Labels the pod of a member that is about to be removed as a learner's, so that the
    /// disruption budget no longer counts it.
    async fn label_as_learner(
        &mut self,
        node: &NodeName,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let pod = self.status().places.get(node).and_then(|it| raw.pods.get(&it.pod));
        let Some(pod) = pod else { return Ok(()) };
        self.patch_pod_metadata(pod, json!({"labels": {ROLE_LABEL: "learner"}})).await
    }

    /// Changes labels and annotations of a pod.
    pub(super) async fn patch_pod_metadata(
        &mut self,
        pod: &Pod,
        metadata: Value,
    ) -> Result<(), PodsError> {
        self.patch_metadata(pod, metadata, "label a pod").await
    }
}

pub(super) fn has_status_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}
