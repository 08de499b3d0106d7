//! Carries out one planned step in Kubernetes.
//!
//! Each step is written into the status of the `EtcdCluster` resource before it is carried out. The
//! write contains the resource version that was read, so it fails if somebody else has changed the
//! resource since, and then nothing is done (safety 23). An object is deleted only if it still has
//! the uid that was read.
//!
//! A place is the pod name and the volume of one member.

use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use quorate_cluster::{Health, MemberId, NodeName, Observed, Role};
use quorate_io::clock::Clock;
use quorate_plan::{RemoveReason, Step, StopReason, Upkeep, next_step};
use quorate_reconcile::membership::{MembershipClient, not_now};
use quorate_reconcile::{Outcome, membership};
use serde_json::{Value, json};

use super::founding::refusal_to_stop_founding_node;
use super::naming::{MEMBER_ID_ANNOTATION, ROLE_LABEL};
use super::status::ClusterStatus;
use super::turn::TurnPlan;
use super::{PodExecutor, PodsError};

/// A wait that is shorter than this is not written into the status.
const MIN_REPORTED_WAIT_MS: u64 = 2_000;

impl PodExecutor {
    /// Carries out a step.
    pub(super) async fn carry_out_step(
        &mut self,
        plan: TurnPlan<'_>,
    ) -> Result<Outcome, PodsError> {
        let TurnPlan { wanted, seen, step, .. } = plan;
        if self.object.spec.is_paused() {
            let refusal = self.record_intent(plan, |_| ()).await?;
            return Ok(refusal.unwrap_or_else(|| not_now("the cluster is paused")));
        }
        if matches!(step, Step::Found { .. }) && !self.tls.certificates.allow(&self.tls_stage()) {
            let refusal = self.record_intent(plan, |_| ()).await?;
            return Ok(refusal.unwrap_or_else(|| not_now("there are no usable certificates")));
        }
        // A destructive step is carried out only if it is still the one to take (safety 6).
        let latest;
        let plan = if membership::is_destructive(step) {
            latest = self.read_raw_observation().await?;
            if next_step(wanted, &self.build_observation(wanted, &latest)) != *step {
                return Ok(not_now("the cluster has changed since this was planned"));
            }
            TurnPlan { raw: &latest, ..plan }
        } else {
            plan
        };
        if !changes_record(step) {
            if self.is_short_wait(seen, step) {
                return Ok(Outcome::Done);
            }
            if let Some(refusal) = self.record_intent(plan, |_| ()).await? {
                return Ok(refusal);
            }
        }
        if let Some(refusal) = self.tls.certificates.refuse_restart(wanted, step, None) {
            return Ok(refusal);
        }
        match step {
            Step::Found { nodes, founding } => self.found_cluster(plan, nodes, *founding).await,
            Step::Start { nodes } => self.start_nodes(plan, nodes).await,
            Step::Stop { node, member, why } => self.stop_node(plan, node, *member, *why).await,
            Step::MoveLeader { from, to } => {
                let leader = client_url_of(plan, *from);
                Ok(self.membership_client(plan).move_leader(leader, *from, *to).await)
            }
            Step::Remove { member, node, why } => {
                self.remove_member(plan, *member, node.as_ref(), *why).await
            }
            Step::AddLearner { node, peer_url } => self.add_learner(plan, node, peer_url).await,
            Step::Promote { member, .. } => {
                Ok(self.membership_client(plan).promote_learner(*member).await)
            }
            Step::UpdatePeerUrls { member, peer_urls, .. } => {
                Ok(self.membership_client(plan).update_peer_urls(*member, peer_urls).await)
            }
            Step::ForgetNode { node, .. } => self.forget_node(plan, node).await,
            Step::Upkeep(upkeep) => Ok(self.carry_out_upkeep(plan, upkeep).await),
            Step::Wait { .. } | Step::Blocked { .. } => Ok(Outcome::Done),
            Step::Done => {
                self.prune_configs_and_volumes(plan.raw).await?;
                self.complete_pod_metadata(plan.raw).await?;
                Ok(Outcome::Done)
            }
        }
    }

    async fn carry_out_upkeep(&mut self, plan: TurnPlan<'_>, upkeep: &Upkeep) -> Outcome {
        // A pod that was evicted just before the budget was closed may still answer.
        let mut pods = self.status().places.values().filter_map(|it| plan.raw.pods.get(&it.pod));
        if upkeep.paused_member().is_some()
            && pods.any(|it| it.metadata.deletion_timestamp.is_some())
        {
            return not_now("the pod of a member is being deleted");
        }
        self.times
            .history
            .upkeep
            .carry_out(&self.clients.members, &plan.raw.client_urls, plan.seen, upkeep)
            .await
    }

    async fn add_learner(
        &mut self,
        plan: TurnPlan<'_>,
        node: &NodeName,
        peer_url: &str,
    ) -> Result<Outcome, PodsError> {
        let draft = self.draft_places.get(node).cloned();
        let record = |status: &mut ClusterStatus| {
            if let Some(draft) = draft {
                status.places.insert(node.clone(), draft);
            }
        };
        if let Some(refusal) = self.record_intent(plan, record).await? {
            return Ok(refusal);
        }
        self.draft_places.remove(node);
        Ok(self.membership_client(plan).add_learner(node, peer_url).await)
    }

    async fn remove_member(
        &mut self,
        plan: TurnPlan<'_>,
        member: MemberId,
        node: Option<&NodeName>,
        why: RemoveReason,
    ) -> Result<Outcome, PodsError> {
        let now = Clock.steady_now();
        let record_removal = |status: &mut ClusterStatus| {
            let mut record = status.record();
            membership::record_removal(&mut record, node, member, why, now);
            status.set_record(record);
        };
        if let Some(refusal) = self.record_intent(plan, record_removal).await? {
            return Ok(refusal);
        }
        if let Some(node) = node {
            self.label_as_learner(node).await?;
        }
        let own_endpoint = client_url_of(plan, member);
        // This is checked last, so that nothing else can delay the removal after the check.
        if let Err(outcome) = self.membership_client(plan).check_removal(plan.seen, member).await {
            return Ok(outcome);
        }
        Ok(self.membership_client(plan).remove_member(own_endpoint.as_ref(), member).await)
    }

    /// Whether the cluster was ready until a moment ago and now waits for something. The first call
    /// for a wait records when it began. A single late answer is not worth a write of the status.
    fn is_short_wait(&mut self, seen: &Observed, step: &Step) -> bool {
        if !matches!(step, Step::Wait { .. }) || self.status().operation.is_some() {
            self.times.unreported_wait_since = None;
            return false;
        }
        let since = *self.times.unreported_wait_since.get_or_insert(seen.now);
        self.status().phase.as_deref() == Some("Ready")
            && seen.now.since(since) < MIN_REPORTED_WAIT_MS
    }

    fn membership_client<'a>(&'a self, plan: TurnPlan<'a>) -> MembershipClient<'a> {
        MembershipClient {
            client: &self.clients.members,
            endpoints: &plan.raw.endpoints,
            deadline: None,
        }
    }

    /// Deletes exactly this pod, with its grace period.
    pub(super) async fn delete_pod(&mut self, pod: &Pod) -> Result<(), PodsError> {
        if pod.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }
        let name = pod.metadata.name.clone().unwrap_or_default();
        let deleted = self.api::<Pod>().delete(&name, &delete_params_with_uid(pod)).await;
        self.writes.count_write();
        match deleted {
            Ok(_) => Ok(()),
            // The pod is gone, or another one has its name now.
            Err(e) if has_status_code(&e, 404) || has_status_code(&e, 409) => Ok(()),
            Err(e) => Err(PodsError::api_error("delete a pod")(e)),
        }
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
    async fn label_as_learner(&mut self, node: &NodeName) -> Result<(), PodsError> {
        let Some(place) = self.status().places.get(node).cloned() else { return Ok(()) };
        self.patch_pod_metadata(&place.pod, json!({"labels": {ROLE_LABEL: "learner"}})).await
    }

    /// Changes labels and annotations of a pod.
    pub(super) async fn patch_pod_metadata(
        &mut self,
        pod: &str,
        metadata: Value,
    ) -> Result<(), PodsError> {
        let patch = json!({"metadata": metadata});
        let patched =
            self.api::<Pod>().patch(pod, &PatchParams::default(), &Patch::Merge(patch)).await;
        self.writes.count_write();
        match patched {
            Ok(_) => Ok(()),
            Err(e) if has_status_code(&e, 404) => Ok(()),
            Err(e) => Err(PodsError::api_error("label a pod")(e)),
        }
    }
}

/// The client URL of the node that runs this member.
fn client_url_of(plan: TurnPlan<'_>, member: MemberId) -> Option<String> {
    let answers =
        |health: &Health| matches!(health, Health::Answers { member: id, .. } if *id == member);
    let node = plan.seen.nodes.iter().find(|(_, node)| answers(&node.health))?.0;
    plan.raw.client_urls.get(node).cloned()
}

/// Whether something has to be remembered of a step other than that it has begun. Such a step
/// writes the status itself.
fn changes_record(step: &Step) -> bool {
    match step {
        Step::Found { .. }
        | Step::Start { .. }
        | Step::Remove { .. }
        | Step::AddLearner { .. }
        | Step::ForgetNode { .. } => true,
        Step::Stop { .. }
        | Step::MoveLeader { .. }
        | Step::Promote { .. }
        | Step::Upkeep(_)
        | Step::UpdatePeerUrls { .. }
        | Step::Wait { .. }
        | Step::Blocked { .. }
        | Step::Done => false,
    }
}

/// Options that delete an object only if it still has the same uid.
pub(super) fn delete_params_with_uid<K: kube::ResourceExt>(object: &K) -> DeleteParams {
    DeleteParams {
        preconditions: Some(Preconditions { uid: object.uid(), resource_version: None }),
        ..DeleteParams::default()
    }
}

pub(super) fn has_status_code(error: &kube::Error, code: u16) -> bool {
    matches!(error, kube::Error::Api(status) if status.code == code)
}
