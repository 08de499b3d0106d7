//! Work that goes with every turn, whatever the step: creates the objects that pods depend on,
//! keeps labels and annotations up to date, and deletes what nothing uses any more. It never
//! changes which members the cluster has or what they run.
//!
//! A place is the pod name and the volume of one member. A founding is the recorded decision to
//! create a cluster. A stamp is a file beside a node's data that says which member the data belongs
//! to.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use quorate_cluster::spec::SpecError;
use quorate_cluster::{Founding, FoundingId, MemberId, NodeName, Observed, Process, Role};
use quorate_reconcile::membership;
use serde_json::{Value, json};

use super::naming::{
    CLUSTER_LABEL, FOUNDING_ID_ANNOTATION, FOUNDING_NODES_ANNOTATION, MEMBER_ID_ANNOTATION,
    PLACE_ANNOTATION, ROLE_LABEL, SET_ASIDE_AT_ANNOTATION, TOKEN_ANNOTATION,
};
use super::raw_observation::{RawObservation, node_of};
use super::resource::ClusterObject;
use super::status::{ClusterStatus, NodePlace};
use super::turn::TurnPlan;
use super::{Notice, PodExecutor, PodsError, founding, interpret};

/// How long a founding node that waits for the others is protected from eviction.
const FOUNDING_NODE_PROTECTION_MS: u64 = 60_000;

impl PodExecutor {
    /// Does the housekeeping for one turn, before its step is carried out.
    pub(super) async fn do_housekeeping(&mut self, plan: TurnPlan<'_>) -> Result<(), PodsError> {
        let TurnPlan { seen, raw, .. } = plan;
        self.record_incarnations(raw);
        // A policy that requires a label refuses every other change of an object that lacks it. An
        // error is returned later, because the changes that follow are more important.
        let inherited = self.apply_inherited_metadata(raw).await;
        // This is done even while the cluster is paused, because a pause is not meant to let its
        // data be deleted.
        self.protect_volumes_from_argo_cd(raw).await?;
        if self.object.spec.is_paused() {
            return Ok(());
        }
        self.update_record(plan).await?;
        Box::pin(self.take_up_requests(plan)).await?;
        // The Service for clients selects pods by these labels, so they come first.
        self.mark_pods_with_role_and_member(seen, raw).await?;
        inherited?;
        self.apply_supporting_objects(plan).await?;
        self.annotate_and_expand_volumes(raw).await?;
        self.annotate_with_tls(raw).await?;
        self.record_serving_pods(seen, raw).await?;
        Box::pin(self.renew_outdated_claims(raw)).await?;
        Box::pin(self.request_other_volume(plan)).await?;
        Box::pin(self.place_successors(raw)).await?;
        Box::pin(self.begin_hibernation(plan)).await?;
        self.delete_unused_pods(seen, raw).await
    }

    /// Records the cluster's ID, and the volumes that somebody has deleted.
    async fn update_record(&mut self, plan: TurnPlan<'_>) -> Result<(), PodsError> {
        let TurnPlan { seen, raw, .. } = plan;
        let mut status = self.status().clone();
        let mut record = status.record();
        membership::record_cluster_id(&mut record, seen.members.known());
        self.times.history.record_times.drop_expired(&mut record, seen.now);
        status.set_record(record);
        self.record_founding_member_ids(&mut status);
        status.deleted_volumes = self.deleted_volumes(seen, raw);
        self.write_status(status).await.map(drop)
    }

    /// Removes the annotation with a request that has been taken up.
    pub(super) async fn remove_request(&mut self, annotation: &str) -> Result<(), PodsError> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {annotation: Value::Null}}}));
        let api = self.api::<ClusterObject>();
        let patched = api.patch(&self.names.cluster, &PatchParams::default(), &patch).await;
        self.writes.count_write();
        self.set_object(patched.map_err(PodsError::api_error("take up a request"))?);
        Ok(())
    }

    /// Records the IDs of the founding members as soon as the cluster is known to be founded. The
    /// ID of a founding member is derived from its peer URL, which a later change of the spec may
    /// change.
    fn record_founding_member_ids(&self, status: &mut ClusterStatus) {
        if status.founding.as_ref().is_none_or(|f| f.cluster.is_none()) {
            return;
        }
        for place in status.places.values_mut() {
            if place.started && place.member.is_none() {
                place.member = self.member_of(place);
            }
        }
    }

    /// Keeps the labels by which the disruption budget and the Service for clients select voters,
    /// and the annotation with the member that has run in a pod. A restarted container reads that
    /// annotation. Without it, a container on a volume that was emptied would start as a new member
    /// (safety 1).
    async fn mark_pods_with_role_and_member(
        &mut self,
        seen: &Observed,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        for (node, place) in self.status().places.clone() {
            let Some(pod) = raw.pods.get(&place.pod) else { continue };
            let member = self.member_of(&place);
            let Some(votes) = self.should_label_voter(&node, member, pod, seen, raw) else {
                continue;
            };
            let role = if votes { "voter" } else { "learner" };
            // A stamp is written before the first start of the engine, so it proves that the member
            // has run only once a quorum has answered.
            let report = raw.reports.get(&node).filter(|_| seen.members.known().is_some());
            let stamp = report.and_then(|report| report.stamp.as_ref());
            let ran = stamp.filter(|it| Some(it.member) == member).map(|it| it.member.to_string());
            let has = |of: &Option<BTreeMap<String, String>>, key: &str| {
                of.as_ref().and_then(|it| it.get(key)).cloned()
            };
            let is_up_to_date =
                ran.is_none() || has(&pod.metadata.annotations, MEMBER_ID_ANNOTATION) == ran;
            if has(&pod.metadata.labels, ROLE_LABEL).is_none_or(|is| is != role) || !is_up_to_date {
                let mut metadata = json!({"labels": {ROLE_LABEL: role}});
                if let Some(ran) = ran {
                    metadata["annotations"] = json!({MEMBER_ID_ANNOTATION: ran});
                }
                self.patch_pod_metadata(pod, metadata).await?;
            }
        }
        Ok(())
    }

    /// Whether a pod should be labelled as a voter's; `None` while that is unknown. Until the
    /// cluster is known to be founded, its founding nodes count as voters, because they may begin
    /// to serve at any moment. A node that makes no progress does not count, because the budget
    /// would keep it on its machine through every drain.
    fn should_label_voter(
        &self,
        node: &NodeName,
        member: Option<MemberId>,
        pod: &Pod,
        seen: &Observed,
        raw: &RawObservation,
    ) -> Option<bool> {
        if let Some(list) = seen.members.known() {
            return Some(
                list.members.iter().any(|m| Some(m.id) == member && m.role == Role::Voter),
            );
        }
        let founding = self.status().founding.as_ref()?;
        if founding.cluster.is_some() || !founding.started.contains(node) {
            return None;
        }
        let created_at = pod.metadata.creation_timestamp.as_ref();
        let is_new = created_at.is_none_or(|at| {
            raw.now.since(interpret::to_timestamp(&at.0)) < FOUNDING_NODE_PROTECTION_MS
        });
        let process = seen.nodes.get(node).map(|it| &it.process);
        Some(is_new || matches!(process, Some(Process::Running { .. })))
    }

    /// Deletes pods that no node uses any more, and pods that have ended and whose member was
    /// removed.
    async fn delete_unused_pods(
        &mut self,
        seen: &Observed,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        if self.is_founding_given_up() {
            for pod in raw.pods.values() {
                self.delete_pod(pod).await?;
            }
        }
        if seen.members.known().is_none() {
            return Ok(());
        }
        let places = self.status().places.clone();
        let in_use: BTreeSet<_> = places.values().map(|place| &place.pod).collect();
        let unused: Vec<_> = raw.pods.iter().filter(|(name, _)| !in_use.contains(name)).collect();
        // The status may be outdated: another operator writes a pod's name into it before it
        // creates the pod.
        if !unused.is_empty() && self.is_cluster_object_current().await? {
            for (_, pod) in unused {
                self.delete_pod(pod).await?;
            }
        }
        for (node, place) in &places {
            let ended = raw.pod_states.get(node).is_some_and(|s| s.process == Process::Stopped);
            if let Some(pod) = raw.pods.get(&place.pod)
                && ended
                && self.is_member_removed(place, raw)
            {
                self.delete_pod(pod).await?;
            }
        }
        Ok(())
    }

    /// Whether nobody has changed the `EtcdCluster` resource since it was read or written here.
    pub(super) async fn is_cluster_object_current(&self) -> Result<bool, PodsError> {
        let live = self.api::<ClusterObject>().get_opt(&self.names.cluster).await;
        let live = live.map_err(PodsError::api_error("read the cluster"))?;
        Ok(live.is_some_and(|live| {
            live.metadata.resource_version == self.object.metadata.resource_version
        }))
    }

    /// Deletes ConfigMaps that no pod uses, and prunes the volumes. This happens when the cluster
    /// matches its spec.
    pub(super) async fn prune_configs_and_volumes(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        // Objects that are unused according to an outdated status may be in use now.
        if !self.cache.needs_pruning || !self.is_cluster_object_current().await? {
            return Ok(());
        }
        let all_of_cluster = ListParams::default().labels(&self.names.label_selector());
        let pods = self
            .api::<Pod>()
            .list(&all_of_cluster)
            .await
            .map_err(PodsError::api_error("list pods"))?;
        let used: BTreeSet<String> = pods.items.iter().flat_map(config_maps_of).collect();
        let selector = self.names.label_selector();
        for map in self.list_owned::<ConfigMap>(&selector, "list configurations").await? {
            if !used.contains(&map.name_any()) {
                self.delete(&map, "delete a configuration").await?;
            }
        }
        self.prune_volumes(raw).await?;
        self.cache.needs_pruning = false;
        Ok(())
    }

    /// Restores the record of a cluster whose resource was deleted and created again, from the
    /// annotations of its volume claims. No new cluster is founded then (safety 4). Refuses volumes
    /// that were copied from another cluster.
    pub(super) async fn restore_record_from_volumes(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        if let Some(founding) = &self.status().founding {
            self.check_unfinished_restore(raw)?;
            return self.check_volume_origin(founding).map_err(PodsError::Spec);
        }
        if raw.claims.is_empty() || self.status().is_recovering() {
            return Ok(());
        }
        check_single_cluster(raw)?;
        let Some((founding, places)) = founding_and_places_on_volumes(raw) else {
            return Ok(self.check_unfinished_restore(raw)?);
        };
        if founding::was_never_started(&founding, raw) {
            return self.give_up_founding(founding.id).await.map(drop);
        }
        self.check_volume_origin(&founding)?;
        if self.object.spec.restore.is_some() && founding.cluster.is_some() {
            let message = "spec.restore is not used, because the volumes of this name hold data, \
                           from which the members start; to restore, choose another name";
            self.problems.notice =
                Some(Notice { reason: "NotRestored", message: message.to_owned() });
        }
        let mut status = self.status().clone();
        status.founding = Some(founding);
        status.places = places;
        if self.write_status(status).await?.is_none() {
            self.check_unfinished_restore(raw)?;
        }
        Ok(())
    }
}

/// Refuses claims with the data of several clusters, because only a person knows which is wanted.
fn check_single_cluster(raw: &RawObservation) -> Result<(), SpecError> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for (name, claim) in &raw.claims {
        let counts = !claim.annotations().contains_key(SET_ASIDE_AT_ANNOTATION)
            && claim.metadata.deletion_timestamp.is_none();
        if let Some(owner) = interpret::volume_data_owner(claim).filter(|_| counts) {
            names.entry((owner.cluster, owner.founding)).or_default().push(name.as_str());
        }
    }
    if names.len() < 2 {
        return Ok(());
    }
    let groups: Vec<_> =
        names.iter().map(|((id, _), names)| format!("{id} on {}", names.join(", "))).collect();
    let what = format!("the claims have data of several clusters: {}", groups.join(" and "));
    let fix = format!("remove the label {CLUSTER_LABEL} from those that are not to be used");
    Err(SpecError::at("", what, fix))
}

/// The founding and the places of the nodes, as the annotations of the volume claims tell them.
/// Claims that were set aside do not count.
fn founding_and_places_on_volumes(
    raw: &RawObservation,
) -> Option<(Founding, BTreeMap<NodeName, NodePlace>)> {
    let annotation = |claim: &PersistentVolumeClaim, key: &str| {
        claim.metadata.annotations.as_ref()?.get(key).cloned()
    };
    // If some volumes hold data, the empty volumes of another founding, which failed, do not count.
    let with_data =
        raw.claims.values().filter(|claim| interpret::volume_data_owner(claim).is_some());
    let founding_ids: BTreeSet<_> =
        with_data.filter_map(|claim| annotation(claim, FOUNDING_ID_ANNOTATION)).collect();
    let is_left_over = |claim: &PersistentVolumeClaim| {
        let founding = annotation(claim, FOUNDING_ID_ANNOTATION).unwrap_or_default();
        !founding_ids.is_empty()
            && !founding_ids.contains(&founding)
            && interpret::volume_data_owner(claim).is_none()
    };
    let mut places = BTreeMap::new();
    let mut founding: Option<Founding> = None;
    // A node has two claims during a replacement. It gets the newest one that has data.
    let mut claims: Vec<_> = raw.claims.iter().filter(|(_, claim)| !is_left_over(claim)).collect();
    claims.sort_by_key(|(_, it)| {
        (interpret::volume_data_owner(it).is_some(), it.creation_timestamp())
    });
    for (name, claim) in claims {
        if annotation(claim, SET_ASIDE_AT_ANNOTATION).is_some()
            || claim.metadata.deletion_timestamp.is_some()
        {
            continue;
        }
        let (Some(node), Some(pod)) = (node_of(claim), annotation(claim, PLACE_ANNOTATION)) else {
            continue;
        };
        let Some(id) =
            annotation(claim, FOUNDING_ID_ANNOTATION).and_then(|id| id.parse::<FoundingId>().ok())
        else {
            continue;
        };
        let owner = interpret::volume_data_owner(claim);
        let (volume, member) = (Some(name.clone()), owner.as_ref().map(|it| it.member));
        let place = NodePlace { pod, volume, member, started: true, ..NodePlace::default() };
        places.insert(node.clone(), place);
        let founding = founding.get_or_insert_with(|| Founding {
            id,
            token: annotation(claim, TOKEN_ANNOTATION).unwrap_or_default(),
            nodes: annotation(claim, FOUNDING_NODES_ANNOTATION)
                .and_then(|text| serde_json::from_str(&text).ok())
                .unwrap_or_default(),
            started: BTreeSet::new(),
            cluster: None,
        });
        founding.started.insert(node);
        founding.cluster = founding.cluster.or(owner.map(|it| it.cluster));
    }
    Some((founding?, places))
}

/// Whether somebody has deleted the claim that a node uses. Kubernetes removes it together with the
/// node's pod.
pub(super) fn is_volume_being_deleted(place: &NodePlace, raw: &RawObservation) -> bool {
    let claim = place.volume.as_ref().and_then(|volume| raw.claims.get(volume));
    claim.is_some_and(|claim| interpret::volume_deleted_at(claim).is_some())
}

/// The ConfigMaps that a pod uses.
fn config_maps_of(pod: &Pod) -> Vec<String> {
    let containers = pod.spec.iter().flat_map(|s| &s.containers);
    let sources = containers.flat_map(|c| c.env_from.iter().flatten());
    sources.filter_map(|s| Some(s.config_map_ref.as_ref()?.name.clone())).collect()
}
