//! Moves members to volumes of another class or size, by requesting one replacement at a time. Each
//! then goes the way of a person's request, with a trial of the new volume first (safety 22).

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use quorate_cluster::spec::{SpecError, Storage, VolumeClaimSpec, quantity_bytes};
use quorate_cluster::{Observed, ReplaceRequest};

use super::status::NodePlace;
use super::turn::TurnPlan;
use super::volumes::granted_size;
use super::{PodExecutor, PodsError};

/// The room that the write-ahead log needs beside a store and its copy.
const LOG_BYTES: u128 = 256 << 20;

impl PodExecutor {
    /// Requests the next replacement if the cluster is otherwise as wanted, or takes one back that the
    /// spec no longer calls for.
    pub(super) async fn request_other_volume(
        &mut self,
        TurnPlan { seen, step, raw, .. }: TurnPlan<'_>,
    ) -> Result<(), PodsError> {
        let (spec, mut status) = (&self.object.spec, self.status().clone());
        let Storage::Volume(template) = spec.storage() else { return Ok(()) };
        let is_allowed = spec.storage.as_ref().is_some_and(|it| it.replace_members == Some(true));
        let must_change = |place: &NodePlace| {
            let Some(name) = place.volume.as_ref().filter(|_| is_allowed) else { return false };
            let cannot_grow = self.problems.refused_expansions.contains_key(name);
            raw.claims.get(name).is_some_and(|it| cannot_grow || differs(it, &template))
        };
        let refusal =
            check_move(seen, &template).err().filter(|_| status.places.values().any(must_change));
        for (node, place) in &mut status.places {
            if place.changes_volume
                && self.needs_trial(node, place, raw)
                && (refusal.is_some() || !must_change(place))
            {
                place.changes_volume = false;
                status.requests.remove(node);
            }
        }
        let is_busy = !step.is_settled()
            || status.places.iter().any(|(node, it)| self.needs_trial(node, it, raw));
        let due = status.places.iter_mut().filter(|(_, it)| must_change(it));
        let next = due.min_by_key(|(node, _)| status.leader.as_ref() == Some(node));
        if let Some((node, place)) = next.filter(|_| !is_busy && refusal.is_none()) {
            (place.keeps_volume, place.changes_volume) = (false, true);
            status
                .requests
                .insert(node.clone(), ReplaceRequest { member: place.member, at: seen.now });
        }
        self.problems.refused_volume_change = refusal;
        self.write_status(status).await.map(drop)
    }
}

/// Kubernetes fills in the default class, so a template without a class fits any.
fn differs(claim: &PersistentVolumeClaim, template: &VolumeClaimSpec) -> bool {
    let Some(spec) = &claim.spec else { return false };
    let modes: Vec<_> = template.access_modes.iter().map(ToString::to_string).collect();
    template.storage_class_name.is_some() && template.storage_class_name != spec.storage_class_name
        || spec.access_modes.as_ref().is_some_and(|it| *it != modes)
        || granted_size(claim).and_then(quantity_bytes) > quantity_bytes(&template.size)
}

fn check_move(seen: &Observed, template: &VolumeClaimSpec) -> Result<(), SpecError> {
    if seen.nodes.len() < 3 {
        let what = "the only voter cannot be replaced for another volume";
        return Err(SpecError::at("spec.storage.replaceMembers", what, "scale to 3 first"));
    }
    let largest = seen.stores.values().map(|it| it.file_bytes).max().unwrap_or(0);
    let needed = 2 * u128::from(largest) + LOG_BYTES;
    if quantity_bytes(&template.size) < Some(needed) {
        let what = format!("{} has no room for the store, a copy of it and the log", template.size);
        let fix = format!("write {}Gi or more", needed.div_ceil(1 << 30));
        return Err(SpecError::at("spec.storage.volumeClaimTemplate.size", what, fix));
    }
    Ok(())
}
