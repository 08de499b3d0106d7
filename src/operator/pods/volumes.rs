//! Housekeeping for volume claims: their annotations and their size.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use quorate_cluster::spec::{Storage, quantity_bytes};
use quorate_cluster::{Member, MemberId, MemberList, NodeName, Observed, Role, Timestamp};
use quorate_io::clock::Clock;
use serde_json::{Value, json};

use super::founding::was_never_bound;
use super::naming::{
    CLUSTER_ID_ANNOTATION, COMPARE_OPTIONS_ANNOTATION, FOUNDING_ID_ANNOTATION,
    INCARNATION_ANNOTATION, MEMBER_ID_ANNOTATION, PLACE_ANNOTATION, SYNC_OPTIONS_ANNOTATION,
    TOKEN_ANNOTATION, new_place,
};
use super::raw_observation::RawObservation;
use super::status::{NodePlace, VolumeStatus};
use super::{PodExecutor, PodsError, interpret, random};

/// After this time a larger volume is requested again from a storage class that has refused it.
const EXPANSION_RETRY_MS: u64 = 30_000;
/// How long the deletion of a volume is remembered after its node has stopped using it.
const DELETED_VOLUME_KEPT_MS: u64 = 10 * 60 * 1000;

/// A request for a larger volume that was refused.
#[derive(Clone, Debug)]
pub(super) struct RefusedExpansion {
    /// The requested size, as the spec writes it.
    pub(super) size: String,
    /// The reason that the API server gave.
    pub(super) why: String,
    /// When it was requested last.
    at: Timestamp,
}

/// The options for Argo CD that are `present`, followed by those that protect a volume and are
/// missing; `None` if none is missing. Options that a person has set are kept as they are.
pub(super) fn complete_sync_options(present: &str) -> Option<String> {
    let key = |option: &str| option.split('=').next().unwrap_or_default().trim().to_owned();
    let mut options: Vec<&str> =
        present.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let known = options.len();
    for option in ["Prune=false", "Delete=false"] {
        if options.iter().all(|it| key(it) != key(option)) {
            options.push(option);
        }
    }
    (options.len() > known).then(|| options.join(","))
}

/// The annotations for Argo CD that have to be set on a claim with these annotations. An object that
/// Argo CD may not prune keeps its Application out of sync, unless it is ignored in the comparison.
pub(super) fn missing_argo_cd_annotations(
    present: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    let options = present.get(SYNC_OPTIONS_ANNOTATION).map_or("", String::as_str);
    if let Some(options) = complete_sync_options(options) {
        missing.insert(SYNC_OPTIONS_ANNOTATION.to_owned(), options);
    }
    if !present.contains_key(COMPARE_OPTIONS_ANNOTATION) {
        missing.insert(COMPARE_OPTIONS_ANNOTATION.to_owned(), "IgnoreExtraneous".to_owned());
    }
    missing
}

impl PodExecutor {
    /// Keeps Argo CD from deleting volumes. Argo CD takes every object with the label
    /// `app.kubernetes.io/instance` for a part of the Application of that name. With pruning
    /// enabled, it deletes objects that have no owner and are not in git, and that is true of all
    /// volume claims.
    pub(super) async fn protect_volumes_from_argo_cd(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        for claim in raw.claims.values() {
            let missing = missing_argo_cd_annotations(claim.annotations());
            if !missing.is_empty() {
                self.annotate_volume(claim, json!(missing)).await?;
            }
        }
        Ok(())
    }

    /// The volumes that somebody else has deleted while members used them, and when. The operator
    /// itself deletes only volumes that no node uses. A claim that does not exist counts only if
    /// its member has run, because otherwise it may not have been created yet.
    pub(super) fn deleted_volumes(
        &self,
        seen: &Observed,
        raw: &RawObservation,
    ) -> BTreeMap<String, Timestamp> {
        let mut deleted = self.status().deleted_volumes.clone();
        let started =
            |id| seen.members.known()?.members.iter().find(|m| m.id == id).map(Member::is_started);
        let mut in_use = BTreeSet::new();
        for place in self.status().places.values().filter(|place| place.started) {
            let Some(volume) = &place.volume else { continue };
            in_use.insert(volume);
            let at = match raw.claims.get(volume) {
                Some(claim) => {
                    let at = interpret::volume_deleted_at(claim);
                    at.map(|at| Timestamp(seen.now.0.saturating_sub(raw.now.since(at))))
                }
                None => (self.member_of(place).and_then(started) == Some(true)).then_some(seen.now),
            };
            if let Some(at) = at {
                deleted.entry(volume.clone()).or_insert(at);
            }
        }
        deleted.retain(|volume, at| {
            let at = seen.record.deleted_volumes.get(volume).unwrap_or(at);
            in_use.contains(volume) || seen.now.since(*at) < DELETED_VOLUME_KEPT_MS
        });
        deleted
    }

    /// Why a pod must not be deleted by the operator: somebody has deleted the volume claim of its
    /// voter, and Kubernetes would remove the volume together with the pod. `None` if there is no
    /// such danger.
    pub(super) async fn data_loss_risk(
        &self,
        place: &NodePlace,
        members: Option<&MemberList>,
    ) -> Result<Option<String>, PodsError> {
        let member = self.member_of(place);
        let votes = |list: &MemberList| {
            list.members.iter().any(|m| Some(m.id) == member && m.role == Role::Voter)
        };
        let Some(volume) = place.volume.as_ref().filter(|_| members.is_none_or(votes)) else {
            return Ok(None);
        };
        let claim = self.api::<PersistentVolumeClaim>().get_opt(volume).await;
        let claim = claim.map_err(PodsError::api_error("read a volume"))?;
        let is_deleted =
            claim.as_ref().is_some_and(|it| interpret::volume_deleted_at(it).is_some());
        Ok(is_deleted.then(|| {
            format!("somebody has deleted the volume {volume}, which would go with its pod")
        }))
    }

    /// Notes on each volume claim which member's data it holds, as its node reports, and requests a
    /// larger volume if the spec does.
    pub(super) async fn annotate_and_expand_volumes(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        for (node, place) in self.status().places.clone() {
            let Some(claim) = place.volume.as_ref().and_then(|v| raw.claims.get(v)) else {
                continue;
            };
            self.expand_volume(claim).await?;
            let report = raw.reports.get(&node);
            let Some((report, stamp)) = report.and_then(|w| Some((w, w.stamp.clone()?))) else {
                continue;
            };
            let mut annotations = BTreeMap::from([
                (PLACE_ANNOTATION, place.pod.clone()),
                (TOKEN_ANNOTATION, self.cluster_token()),
                (CLUSTER_ID_ANNOTATION, stamp.cluster.to_string()),
                (MEMBER_ID_ANNOTATION, stamp.member.to_string()),
            ]);
            annotations
                .extend(report.incarnation.map(|id| (INCARNATION_ANNOTATION, id.to_string())));
            annotations.extend(stamp.founding.map(|id| (FOUNDING_ID_ANNOTATION, id.to_string())));
            let has = claim.metadata.annotations.clone().unwrap_or_default();
            if annotations.iter().all(|(key, value)| has.get(*key) == Some(value)) {
                continue;
            }
            self.annotate_volume(claim, json!(annotations)).await?;
        }
        Ok(())
    }

    /// Requests a larger volume if the spec asks for one. If the storage class refuses, the reason
    /// is written into the status. The class may be changed to allow it, so the request is repeated
    /// from time to time. A claim that is not bound yet cannot be changed, so the request waits
    /// until it is. A larger request that was never granted is lowered to the size in the spec.
    async fn expand_volume(&mut self, claim: &PersistentVolumeClaim) -> Result<(), PodsError> {
        let Storage::Volume(wanted) = self.object.spec.storage() else { return Ok(()) };
        let present_size = granted_size(claim).and_then(quantity_bytes);
        let wanted_size = quantity_bytes(&wanted.size);
        let (Some(present_size), Some(wanted_size)) = (present_size, wanted_size) else {
            return Ok(());
        };
        let name = claim.metadata.name.clone().unwrap_or_default();
        let is_bound = claim.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Bound");
        let is_requested = requested_bytes(claim) == Some(wanted_size);
        let (now, is_too_small) = (Clock.steady_now(), wanted_size > present_size);
        if let Some(why) =
            interpret::infeasible_expansion(claim).filter(|_| is_too_small && is_requested)
        {
            let refused = RefusedExpansion { size: wanted.size, why, at: now };
            self.problems.refused_expansions.insert(name, refused);
            return Ok(());
        }
        if !is_too_small || is_requested || !is_bound {
            self.problems.refused_expansions.remove(&name);
            return Ok(());
        }
        let is_refused =
            |it: &RefusedExpansion| it.size == wanted.size && now.since(it.at) < EXPANSION_RETRY_MS;
        if self.problems.refused_expansions.get(&name).is_some_and(is_refused) {
            return Ok(());
        }
        let patch = json!({"spec": {"resources": {"requests": {"storage": wanted.size}}}});
        match self.patch(claim, patch, "make a volume larger").await {
            Ok(()) => drop(self.problems.refused_expansions.remove(&name)),
            Err(error) => {
                let Some(why) = error.rejection_message().map(str::to_owned) else {
                    return Err(error);
                };
                let refused = &mut self.problems.refused_expansions;
                if !refused.contains_key(&name) {
                    tracing::warn!(volume = name, "it cannot be made larger: {why}");
                }
                refused.insert(name, RefusedExpansion { size: wanted.size, why, at: now });
            }
        }
        Ok(())
    }

    pub(super) async fn annotate_volume(
        &mut self,
        claim: &PersistentVolumeClaim,
        annotations: Value,
    ) -> Result<(), PodsError> {
        self.patch_metadata(claim, json!({"annotations": annotations}), "annotate a volume").await
    }

    /// The member whose data was last noted on the claim of a node, if it is not this one.
    pub(super) async fn former_member_on_volume(
        &self,
        node: &NodeName,
        member: MemberId,
    ) -> Result<Option<MemberId>, PodsError> {
        let Some(volume) = self.place(node).and_then(|p| p.volume.clone()) else { return Ok(None) };
        let claim = self.api::<PersistentVolumeClaim>().get_opt(&volume).await;
        let claim = claim.map_err(PodsError::api_error("read a volume"))?;
        let owner = claim.as_ref().and_then(interpret::volume_data_owner).map(|id| id.member);
        Ok(owner.filter(|id| *id != member))
    }

    /// The smallest of the volumes that members have; `None` if no claim has a volume.
    pub(super) fn smallest_volume(&self, raw: &RawObservation) -> Option<VolumeStatus> {
        let volumes = self.status().places.values().filter_map(|place| {
            let claim = raw.claims.get(place.volume.as_ref()?)?;
            let spec = claim.spec.as_ref()?;
            Some(VolumeStatus {
                size: granted_size(claim)?.to_owned(),
                storage_class_name: spec.storage_class_name.clone().unwrap_or_default(),
                access_modes: spec.access_modes.clone().unwrap_or_default(),
            })
        });
        volumes.min_by_key(|it| quantity_bytes(&it.size))
    }

    /// Gives a learner another claim if its own has never got a volume, and the spec has been
    /// corrected since. Kubernetes allows no change of such a claim.
    pub(super) async fn renew_outdated_claims(
        &mut self,
        raw: &RawObservation,
    ) -> Result<(), PodsError> {
        let Some(list) = raw.members.known() else { return Ok(()) };
        let keeps_data = matches!(self.object.spec.storage(), Storage::Volume(_));
        for (node, mut place) in self.status().places.clone() {
            let is_new =
                list.members.iter().any(|it| Some(it.id) == place.member && !it.is_started());
            let claim = place.volume.as_ref().and_then(|it| raw.claims.get(it));
            if !is_new
                || !claim.is_some_and(was_never_bound)
                || !self.is_claim_outdated(&place, raw)
            {
                continue;
            }
            if let Some(pod) = raw.pods.get(&place.pod)
                && !self.delete_pod_if_unchanged(pod).await?
            {
                continue;
            }
            place.volume = new_place(&node, random()?, None, keeps_data).volume;
            let mut status = self.status().clone();
            status.places.insert(node, place);
            self.write_status(status).await?;
        }
        Ok(())
    }
}

fn requested_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    Some(&claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get("storage")?.0)
}

/// The size that a claim requests, which is what a quota counts.
pub(super) fn requested_bytes(claim: &PersistentVolumeClaim) -> Option<u128> {
    quantity_bytes(requested_size(claim)?)
}

/// The size that a claim has both requested and got; `None` while it has no volume.
pub(super) fn granted_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    let capacity = claim.status.as_ref()?.capacity.as_ref()?.get("storage")?.0.as_str();
    [requested_size(claim)?, capacity].into_iter().min_by_key(|it| quantity_bytes(it))
}

#[cfg(test)]
mod tests {
    use super::complete_sync_options;

    #[test]
    fn options_for_argo_cd_are_added_to_those_that_are_there() {
        for (has, then) in [
            ("", Some("Prune=false,Delete=false")),
            ("Prune=false,Delete=false", None),
            (
                "ServerSideApply=true, Prune=false",
                Some("ServerSideApply=true,Prune=false,Delete=false"),
            ),
            ("Prune=true,Delete=false", None),
        ] {
            assert_eq!(complete_sync_options(has).as_deref(), then, "{has}");
        }
    }
}
