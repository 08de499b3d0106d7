//! Starts nodes: records their places in the status, and creates the volume claim, the ConfigMap
//! and the pod of each.
//!
//! A place is the pod name and the volume of one member. At the founding barrier, the nodes of a
//! new cluster wait until all of them are there.

use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use quorate_cluster::render::{InitialState, NodeConfig};
use quorate_cluster::{Founding, FoundingId, MemberId, NodeName, Observed, Role, Wanted, render};
use quorate_io::clock::Clock;
use quorate_plan::StartNode;
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;

use super::build::PodStart;
use super::naming::{DIGEST_ANNOTATION, MEMBER_ID_ANNOTATION, RESTARTED_AT_ANNOTATION};
use super::raw_observation::RawObservation;
use super::status::{ClusterStatus, NodePlace};
use super::turn::TurnPlan;
use super::{PodExecutor, PodsError, interpret, random};

/// If a container ended longer ago than this and does not run, its pod is deleted and created
/// again. Until then, the kubelet restarts it, with pauses that grow each time.
const MAX_BACKOFF_MS: u64 = 10_000;
/// The same for a pod that has its data in itself, which is deleted with the pod. By then the
/// kubelet has restarted the container several times.
const MAX_BACKOFF_WITH_DATA_MS: u64 = 60_000;
/// A pod that has ended is created again only at this age, because a kubelet that rejects it would
/// reject the next one at once too.
const MIN_ENDED_POD_AGE_MS: u64 = 5_000;

impl PodExecutor {
    /// Starts founding nodes for the first time. All of them are recorded as started before that
    /// (safety 1).
    pub(super) async fn found_cluster(
        &mut self,
        plan: TurnPlan<'_>,
        nodes: &[NodeName],
        id: Option<FoundingId>,
    ) -> Result<Outcome, PodsError> {
        let wanted = plan.wanted;
        let mut founding = match (id, self.status().founding.clone()) {
            (Some(id), Some(founding)) if founding.id == id && !self.is_founding_given_up() => {
                founding
            }
            (Some(_), _) => return Ok(not_now("the record holds another bootstrap")),
            (None, Some(founding)) if founding.cluster.is_some() => {
                return Ok(not_now("this cluster was bootstrapped before"));
            }
            (None, _) => {
                if let Some(why) = self.reason_against_founding().await? {
                    return Ok(not_now(why));
                }
                Founding::new(FoundingId(random()?), wanted)
            }
        };
        for node in nodes {
            if !founding.started.insert(node.clone()) {
                return Ok(not_now(format!("{node} was started before")));
            }
        }
        let drafts = self.draft_places.clone();
        let recorded = founding.clone();
        let record = |status: &mut ClusterStatus| {
            for node in nodes {
                if let Some(draft) = drafts.get(node) {
                    status.places.insert(node.clone(), draft.clone());
                }
                if let Some(place) = status.places.get_mut(node) {
                    place.started = true;
                }
            }
            status.founding = Some(recorded);
        };
        if let Some(refusal) = self.record_intent(plan, record).await? {
            return Ok(refusal);
        }
        // If a quota or a webhook refuses one pod, the others are created all the same.
        let mut first_error = None;
        for node in nodes {
            self.draft_places.remove(node);
            let config = self.founding_config(wanted, &founding, node);
            let start =
                PodStart { founding: Some(founding.id), is_first: true, ..PodStart::default() };
            if let Err(error) = self.create_node_objects(node, config, start, plan.raw).await {
                first_error.get_or_insert(error);
            }
        }
        first_error.map_or(Ok(Outcome::Done), Err)
    }

    /// The configuration of a founding node. Its initial cluster is the recorded one, because the
    /// spec may have changed since the founding.
    fn founding_config(&self, wanted: &Wanted, founding: &Founding, node: &NodeName) -> NodeConfig {
        let mut config = render::node_config(&self.wanted_with_node(wanted, node), &[], node, "");
        config.initial_cluster =
            founding.nodes.iter().map(|(n, url)| (n.0.clone(), url.clone())).collect();
        config.initial_cluster_state = InitialState::New;
        config.initial_cluster_token.clone_from(&founding.token);
        config
    }

    /// The configuration of a node whose cluster exists.
    pub(super) fn member_config(
        &self,
        wanted: &Wanted,
        seen: &Observed,
        node: &NodeName,
    ) -> NodeConfig {
        let members = seen.members.known().map_or(&[][..], |list| &list.members);
        let config = render::node_config(&self.wanted_with_node(wanted, node), members, node, "");
        NodeConfig { initial_cluster_state: InitialState::Existing, ..config }
    }

    /// The wanted state with this node in it. A node that the spec no longer names counts towards
    /// the quorum until its member is removed, so it may have to be started.
    fn wanted_with_node(&self, wanted: &Wanted, node: &NodeName) -> Wanted {
        let mut all = wanted.clone();
        if let Some(place) = self.place(node) {
            let at = || self.addresses_of(node, place);
            all.nodes.entry(node.clone()).or_insert_with(at);
        }
        all
    }

    /// Starts nodes from their data, or with a new member that joins.
    pub(super) async fn start_nodes(
        &mut self,
        plan: TurnPlan<'_>,
        nodes: &[StartNode],
    ) -> Result<Outcome, PodsError> {
        let TurnPlan { wanted, seen, .. } = plan;
        let members = seen.members.known().map_or(&[][..], |list| &list.members);
        let is_new_voter = |id: MemberId| {
            members.iter().any(|m| m.id == id && m.role == Role::Voter && !m.is_started())
        };
        let drafts = self.draft_places.clone();
        let record = |status: &mut ClusterStatus| {
            for StartNode { node, member, .. } in nodes {
                if let Some(draft) = drafts.get(node) {
                    status.places.insert(node.clone(), draft.clone());
                }
                if let Some(place) = status.places.get_mut(node) {
                    place.started = true;
                    place.member = Some(*member);
                }
                // Such a voter may vote before it can report that it has run.
                if is_new_voter(*member) {
                    status.adopted.insert(*member);
                }
            }
        };
        if let Some(refusal) = self.record_intent(plan, record).await? {
            return Ok(refusal);
        }
        let mut outcome = not_now("the kubelet starts these again");
        let mut first_error = None;
        for StartNode { node, member, replaces } in nodes {
            self.draft_places.remove(node);
            let founding = self.status().founding.clone();
            let at_barrier = founding.as_ref().filter(|f| {
                f.cluster.is_none() && f.started.contains(node) && seen.members.known().is_none()
            });
            let (config, start) = if let Some(founding) = at_barrier {
                let start = PodStart { founding: Some(founding.id), ..PodStart::default() };
                (self.founding_config(wanted, founding, node), start)
            } else {
                let config = self.member_config(wanted, seen, node);
                let replaces = match replaces {
                    Some(id) => Some(*id),
                    None => self.former_member_on_volume(node, *member).await?,
                };
                let founding = founding.map(|f| f.id);
                let entry = members.iter().find(|m| m.id == *member);
                let is_learner = entry.is_some_and(|m| m.role == Role::Learner);
                (
                    config,
                    PodStart {
                        founding,
                        member: Some(*member),
                        replaces,
                        is_learner,
                        is_first: false,
                    },
                )
            };
            match self.create_node_objects(node, config, start, plan.raw).await {
                Ok(true) => outcome = Outcome::Done,
                Ok(false) => {}
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }
        first_error.map_or(Ok(outcome), Err)
    }

    /// Creates a node's volume claim, ConfigMap and pod, unless they exist. Returns false if the
    /// node already has a pod: the kubelet restarts it, or it is obsolete and is deleted now.
    async fn create_node_objects(
        &mut self,
        node: &NodeName,
        config: NodeConfig,
        start: PodStart,
        raw: &RawObservation,
    ) -> Result<bool, PodsError> {
        let has_quorum = raw.members.known().is_some();
        let Some(place) = self.status().places.get(node).cloned() else { return Ok(false) };
        let config = self.builder().pod_config(config);
        let found = self.api::<Pod>().get_opt(&place.pod).await;
        if let Some(pod) = found.map_err(PodsError::api_error("read a pod"))? {
            self.delete_pod_if_obsolete(&pod, &place, &config, start, has_quorum).await?;
            return Ok(false);
        }
        let founding = self.status().founding.clone();
        let claim =
            self.builder().volume_claim(node, &place, &self.cluster_token(), founding.as_ref())?;
        if let Some(claim) = claim {
            self.create_volume(&claim, raw).await?;
        }
        let map = self.builder().config_map(&place, &config)?;
        self.create_if_absent::<ConfigMap>(&map, "create a configuration").await?;
        let map = map.metadata.name.unwrap_or_default();
        let pod = self.builder().pod(node, &place, &config, &map, start)?;
        if let Some(uid) = self.create_if_absent(&pod, "create a pod").await? {
            self.operator_check.own_pods.insert(place.pod.clone(), uid);
        }
        self.cache.needs_pruning = true;
        Ok(true)
    }

    /// Deletes a pod that would not run what is wanted now. A pod that the kubelet restarts by
    /// itself stays. A pod that has its data in itself is deleted only while a quorum answers
    /// without it, and only if its configuration has changed or its container keeps failing.
    async fn delete_pod_if_obsolete(
        &mut self,
        pod: &Pod,
        place: &NodePlace,
        config: &NodeConfig,
        start: PodStart,
        has_quorum: bool,
    ) -> Result<(), PodsError> {
        let now = Clock.now();
        // No container of such a pod is ever restarted, and its `emptyDir` is gone.
        if interpret::has_ended(pod) {
            let is_due = interpret::age_ms(pod, now) >= MIN_ENDED_POD_AGE_MS;
            if is_due && self.data_loss_risk(place, None).await?.is_none() {
                self.delete_pod(pod).await?;
            }
            return Ok(());
        }
        if interpret::is_container_running(pod) || self.is_from_other_operator(pod, now) {
            return Ok(());
        }
        let annotation = |key| pod.metadata.annotations.as_ref().and_then(|a| a.get(key));
        let is_outdated = !self.builder().is_current_digest(annotation(DIGEST_ANNOTATION), config)
            || self
                .object
                .spec
                .rollout_policy()
                .asks_for_restart(annotation(RESTARTED_AT_ANNOTATION).map(String::as_str));
        let args =
            pod.spec.iter().flat_map(|s| &s.containers).flat_map(|c| c.args.iter().flatten());
        let arguments: Vec<_> = args.cloned().collect();
        // A restarted container learns from this annotation which member has run in its pod
        // (`QUORATE_HAS_RUN`).
        let has_run = annotation(MEMBER_ID_ANNOTATION).is_some();
        let expected =
            start.member.filter(|id| annotation(MEMBER_ID_ANNOTATION) != Some(&id.to_string()));
        let expected = expected.map(|id| format!("--expect-member={id}"));
        let replaces = start.replaces.map(|id| format!("--replaces={id}"));
        let has_expected_arguments =
            [expected, replaces].into_iter().flatten().all(|arg| arguments.contains(&arg));
        let holds_data = place.volume.is_none() && has_run;
        if holds_data && !has_quorum {
            return Ok(());
        }
        let pod_state = interpret::pod_state(Some(pod), None, None, now);
        let max_backoff = if holds_data { MAX_BACKOFF_WITH_DATA_MS } else { MAX_BACKOFF_MS };
        let is_backoff_too_long = pod_state.ended_at.is_some_and(|at| now.since(at) > max_backoff);
        let must_go = is_outdated || !has_expected_arguments && !holds_data || is_backoff_too_long;
        if must_go && self.data_loss_risk(place, None).await?.is_none() {
            self.delete_pod(pod).await?;
        }
        Ok(())
    }
}
