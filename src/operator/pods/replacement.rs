//! Takes up a person's request to replace a member, and finds a place for its successor before the
//! member is removed (safety 22).
//!
//! Only the scheduler, the storage and the admission rules know whether there is a place. So the
//! successor's claim is created first, and a trial pod runs on it (`trial_pod.rs`). The planner sees
//! the request only after that pod has succeeded, and goes on with all other work meanwhile.

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{Api, ResourceExt};
use quorate_cluster::spec::Storage;
use quorate_cluster::{ClusterRecord, NodeName, ReplaceRequest, Role, Timestamp};
use quorate_plan::member_of;

use super::naming::{TRIAL_LABEL, new_place};
use super::raw_observation::RawObservation;
use super::status::{Blocked, ClusterStatus, NodePlace, Successor};
use super::turn::TurnPlan;
use super::{Notice, PodExecutor, PodsError, interpret, random, with_retries};

/// On the `EtcdCluster` resource: the node that is to get a new member, on a new volume.
pub const REPLACE_ANNOTATION: &str = "quorate.dev/replace";
/// On the `EtcdCluster` resource: the node that is to get a new member, on its present volume.
const IN_PLACE_ANNOTATION: &str = "quorate.dev/replace-in-place";
/// On the `EtcdCluster` resource: the node whose member is no longer to be replaced.
const CANCEL_ANNOTATION: &str = "quorate.dev/cancel-replace";

/// The reason in the status and in Events while a successor cannot be placed.
pub(super) const NO_PLACE: &str = "NoPlaceForSuccessor";
/// How long the result of a trial counts. Then it is repeated, because machines come and go.
const TRIAL_VALIDITY_MS: u64 = 60_000;
/// How long a trial pod may be unschedulable before that is reported. It is so for a moment while
/// its volume is provisioned.
const SCHEDULING_GRACE_MS: u64 = 10_000;
/// After this time a trial pod that has not run is reported, whatever it waits for.
const TRIAL_TIMEOUT_MS: u64 = 120_000;

impl Successor {
    /// The name of its trial pod.
    pub(super) fn trial_pod(&self) -> String {
        format!("{}-trial", self.pod)
    }

    /// The place that the new member gets.
    pub(super) fn place(&self) -> NodePlace {
        let Successor { pod, volume, machine, .. } = self.clone();
        NodePlace { pod, volume, machine, ..NodePlace::default() }
    }

    /// Whether a trial has succeeded, and its volume is still there.
    pub(super) fn is_placed(&self, raw: &RawObservation) -> bool {
        self.tried_at.is_some()
            && self.volume.as_ref().is_none_or(|it| raw.usable_claim(it).is_some())
    }
}

impl PodExecutor {
    /// Records the requests in the resource's annotations, and removes these.
    pub(super) async fn take_up_requests(&mut self, plan: TurnPlan<'_>) -> Result<(), PodsError> {
        for annotation in [REPLACE_ANNOTATION, IN_PLACE_ANNOTATION, CANCEL_ANNOTATION] {
            let Some(node) = self.object.annotations().get(annotation).cloned() else { continue };
            let (node, mut status) = (NodeName(node), self.status().clone());
            match self.refuse_request(annotation, &node, plan).await {
                None => record_request(&mut status, annotation, node, plan),
                refusal => self.problems.notice = refusal,
            }
            if self.write_status(status).await?.is_none() {
                self.remove_request(annotation).await?;
            }
            self.cache.needs_pruning = true;
        }
        Ok(())
    }

    async fn refuse_request(
        &self,
        annotation: &str,
        node: &NodeName,
        TurnPlan { seen, raw, .. }: TurnPlan<'_>,
    ) -> Option<Notice> {
        if !seen.nodes.contains_key(node) {
            let nodes: Vec<_> = seen.nodes.keys().map(ToString::to_string).collect();
            let message = format!(
                "the annotation {annotation} names {node}, which is no node of this cluster; its \
                 nodes are {}",
                nodes.join(", ")
            );
            return Some(Notice { reason: "UnknownNode", message });
        }
        let place = self.place(node).filter(|_| annotation == IN_PLACE_ANNOTATION)?;
        let name = machine_of(raw.pods.get(&place.pod)?)?;
        // An operator that is installed for single namespaces may not read machines.
        let machines = Api::<Node>::all(self.clients.kube.clone());
        let machine = with_retries(|| machines.get(&name)).await.ok()?;
        let message = format!(
            "{node} is not replaced in place, because its machine {name} is cordoned; uncordon it, \
             or use {REPLACE_ANNOTATION}"
        );
        machine.spec?.unschedulable?.then_some(Notice { reason: NO_PLACE, message })
    }

    /// Whether a request for this node's member has to wait for a trial. It need not if the volume
    /// is gone, because there is nothing left to lose, nor for the only voter, which the planner
    /// refuses to replace.
    pub(super) fn needs_trial(
        &self,
        node: &NodeName,
        place: &NodePlace,
        raw: &RawObservation,
    ) -> bool {
        let Some(list) = raw.members.known() else { return false };
        let requested = self.status().requests.get(node).and_then(|it| it.member);
        let exists =
            |it: &String| raw.claims.contains_key(it) && !raw.unreachable_volumes.contains(it);
        !place.keeps_volume
            && place.volume.as_ref().is_none_or(exists)
            && list.members.iter().any(|it| Some(it.id) == requested)
            && list.members.iter().any(|it| Some(it.id) != requested && it.role == Role::Voter)
    }

    fn has_passed_trial(&self, next: &Successor, raw: &RawObservation) -> bool {
        next.is_placed(raw)
            && next.generation == self.object.metadata.generation
            && next.tried_at.is_some_and(|at| raw.now.0.abs_diff(at.0) < TRIAL_VALIDITY_MS)
    }

    /// The nodes whose members are to be replaced, and whose successors have no place yet.
    fn nodes_awaiting_place(&self, raw: &RawObservation) -> Vec<NodeName> {
        let waiting = self.status().places.iter().filter(|(node, place)| {
            self.needs_trial(node, place, raw)
                && !place.successor.as_ref().is_some_and(|it| self.has_passed_trial(it, raw))
        });
        waiting.map(|(node, _)| node.clone()).collect()
    }

    /// The record without the requests that must not be followed yet. This holds for a member that
    /// does not answer too, or a restart would be enough to have a good voter removed.
    pub(super) fn record_for_planner(&self, raw: &RawObservation) -> ClusterRecord {
        let mut record = self.status().record();
        for node in self.nodes_awaiting_place(raw) {
            record.requests.remove(&node);
        }
        record
    }

    /// Whether a replacement is being prepared. No watch reports on trial pods.
    pub(super) fn has_successors(&self) -> bool {
        self.status().places.values().any(|it| it.successor.is_some())
    }

    /// Records, tries and gives up successors. A trial that fails is reported, and stops no repair.
    pub(super) async fn place_successors(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        if raw.members.known().is_none() {
            return Ok(());
        }
        let status = self.with_present_successors(raw)?;
        self.cache.needs_pruning |= status.places != self.status().places;
        if self.write_status(status).await?.is_some() {
            return Ok(());
        }
        self.problems.unplaced_successor = None;
        if !self.has_successors() && !self.cache.needs_pruning {
            return Ok(());
        }
        let trials = format!("{TRIAL_LABEL}={}", self.names.cluster);
        let mut pods = self.list_owned::<Pod>(&trials, "list pods").await?;
        for node in self.nodes_awaiting_place(raw) {
            let next = self.status().places.get(&node).and_then(|it| it.successor.clone());
            let Some(next) = next else { continue };
            let at = pods.iter().position(|it| it.name_any() == next.trial_pod());
            let failure = match at.map(|at| pods.swap_remove(at)) {
                Some(pod) => self.follow_trial(&node, &pod, raw).await?,
                None => self.begin_trial(&node, &next, raw).await.err().map(|error| {
                    error.rejection_message().map_or_else(|| error.to_string(), ToOwned::to_owned)
                }),
            };
            if let Some(why) = failure {
                self.report_no_place(&node, &why);
            }
        }
        for unused in &pods {
            self.delete_pod(unused).await?;
        }
        Ok(())
    }

    /// The status with a successor for each request whose turn it is, and without outdated ones.
    fn with_present_successors(&self, raw: &RawObservation) -> Result<ClusterStatus, PodsError> {
        let (mut status, generation) = (self.status().clone(), self.object.metadata.generation);
        for (node, place) in &mut status.places {
            if self.is_member_removed(place, raw) {
                continue;
            }
            let is_needed = self.needs_trial(node, place, raw);
            place.successor.take_if(|it| !is_needed || it.generation != generation);
            if let Some(next) =
                place.successor.as_mut().filter(|it| !self.has_passed_trial(it, raw))
            {
                next.tried_at = None;
            }
        }
        let keeps_data = matches!(self.object.spec.storage(), Storage::Volume(_));
        let serves = |node: &NodeName| {
            raw.statuses.get(node).is_some_and(|it| it.leader.is_some() && it.role == Role::Voter)
        };
        for node in self.nodes_awaiting_place(raw) {
            // Voters that serve take turns, or two successors could count on the same free machine.
            let is_due = !serves(&node)
                || status.places.iter().all(|(node, it)| serves(node) && it.successor.is_none());
            let Some(place) = status.places.get_mut(&node).filter(|_| is_due) else { continue };
            let NodePlace { pod, volume, .. } = new_place(&node, random()?, None, keeps_data);
            let next = Successor { pod, volume, generation, machine: None, tried_at: None };
            place.successor.get_or_insert(next);
        }
        Ok(status)
    }

    async fn begin_trial(
        &mut self,
        node: &NodeName,
        next: &Successor,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let (token, founding) = (self.cluster_token(), self.status().founding.as_ref());
        if let Some(mut claim) =
            self.builder().volume_claim(node, &next.place(), &token, founding)?
        {
            claim.labels_mut().insert(TRIAL_LABEL.to_owned(), self.names.cluster.clone());
            self.create_volume(&claim, raw).await?;
        }
        let pod = self.builder().trial_pod(node, next)?;
        self.create_if_absent(&pod, "create a trial pod").await.map(drop)
    }

    /// Records a trial that has succeeded. Returns why it fails, if it does.
    async fn follow_trial(
        &mut self,
        node: &NodeName,
        pod: &Pod,
        raw: &RawObservation,
    ) -> Result<Option<String>, PodsError> {
        if pod.metadata.deletion_timestamp.is_some() || !has_succeeded(pod) {
            if interpret::has_ended(pod) && interpret::age_ms(pod, raw.now) > TRIAL_VALIDITY_MS {
                self.delete_pod(pod).await?;
            }
            return Ok(trial_failure(pod, raw.now));
        }
        // The pod is deleted first, so that its success is never counted twice.
        self.delete_pod(pod).await?;
        let (mut status, machine) = (self.status().clone(), machine_of(pod));
        let Some(place) = status.places.get_mut(node) else { return Ok(None) };
        if raw.pods.get(&place.pod).and_then(machine_of) == machine {
            let message = format!(
                "the next member of {node} stays on {}, because no other machine suits it better; \
                 to leave that machine, cordon it and ask again",
                machine.as_deref().unwrap_or_default()
            );
            self.problems.notice = Some(Notice { reason: "SameMachine", message });
        }
        if let Some(next) = &mut place.successor {
            (next.machine, next.tried_at) = (machine, Some(raw.now));
        }
        self.write_status(status).await.map(|_| None)
    }

    fn report_no_place(&mut self, node: &NodeName, why: &str) {
        let message = format!("{node} keeps its member, because a new one has no place: {why}");
        let unblock = format!(
            "make room for one more pod and volume, or keep the volume with: kubectl annotate \
             etcdcluster {} -n {} {IN_PLACE_ANNOTATION}={node}, or give up with \
             {CANCEL_ANNOTATION}={node}",
            self.names.cluster, self.names.namespace
        );
        let notice = Notice { reason: NO_PLACE, message: format!("{message}; {unblock}") };
        self.problems.notice.get_or_insert(notice);
        self.problems.unplaced_successor =
            Some(Blocked { reason: NO_PLACE.to_owned(), message, unblock });
    }
}

fn record_request(
    status: &mut ClusterStatus,
    annotation: &str,
    node: NodeName,
    plan: TurnPlan<'_>,
) {
    let member = member_of(plan.wanted, plan.seen, &node);
    // Once the member is removed, its successor keeps the place that was found for it.
    if let Some(place) = status.places.get_mut(&node).filter(|_| member.is_some()) {
        place.keeps_volume = annotation == IN_PLACE_ANNOTATION;
        place.changes_volume = false;
        place.successor = None;
    }
    if annotation == CANCEL_ANNOTATION {
        status.requests.remove(&node);
    } else {
        status.requests.insert(node, ReplaceRequest { member, at: plan.seen.now });
    }
}

fn machine_of(pod: &Pod) -> Option<String> {
    pod.spec.as_ref()?.node_name.clone()
}

/// The container counts and not the pod, which a sidecar from a webhook may keep running.
fn has_succeeded(pod: &Pod) -> bool {
    let end =
        interpret::member_container(pod).and_then(|it| it.state.as_ref()?.terminated.as_ref());
    end.is_some_and(|it| it.exit_code == 0)
}

/// Why a trial pod does not succeed; `None` while it may only be starting.
fn trial_failure(pod: &Pod, now: Timestamp) -> Option<String> {
    let state = interpret::pod_state(Some(pod), None, None, now);
    let is_stuck = state.exit.is_some() || interpret::is_unschedulable(pod);
    let patience = if is_stuck { SCHEDULING_GRACE_MS } else { TRIAL_TIMEOUT_MS };
    let why = state.detail.unwrap_or_else(|| "see its Events".to_owned());
    (interpret::age_ms(pod, now) > patience)
        .then(|| format!("the pod {} does not run ({why})", pod.name_any()))
}
