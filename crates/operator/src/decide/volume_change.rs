//! Moves members to volumes of another class or size, by requesting one replacement at a time. Each
//! then goes the way of a person's request, with a trial of the new volume first (safety 22).

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use quorate_cluster::spec::{SpecError, Storage, VolumeClaimSpec, quantity_bytes};
use quorate_cluster::{Observed, ReplaceRequest};

use super::TurnPlan;
use super::successors::needs_trial;
use crate::cluster::Cluster;
use crate::memory::problems::Problems;
use crate::readings::interpret::granted_size;
use crate::resource::status::{ClusterStatus, NodePlace};

/// The room that the write-ahead log needs beside a store and its copy.
const LOG_BYTES: u128 = 256 << 20;

/// The status with the next replacement requested, if the cluster is otherwise as wanted, and without
/// those that the spec no longer calls for. The second value says why no member can move. `None` for
/// a spec without volumes.
pub(crate) fn plan_volume_change(
    cluster: &Cluster,
    problems: &Problems,
    TurnPlan { seen, step, raw, .. }: TurnPlan<'_>,
) -> Option<(ClusterStatus, Option<SpecError>)> {
    let spec = &cluster.object.spec;
    let mut status = cluster.status().clone();
    let Storage::Volume(template) = spec.storage() else { return None };

    let is_allowed =
        spec.storage.as_ref().is_some_and(|storage| storage.replace_members == Some(true));
    let must_change = |place: &NodePlace| {
        if !is_allowed {
            return false;
        }
        let Some(name) = &place.volume else { return false };
        let cannot_grow = problems.refused_expansions.contains_key(name);
        raw.claims.get(name).is_some_and(|claim| cannot_grow || differs(claim, &template))
    };
    let is_any_due = status.places.values().any(must_change);
    let refusal = if is_any_due { check_move(seen, &template).err() } else { None };

    for (node, place) in &mut status.places {
        if place.changes_volume
            && needs_trial(cluster, node, place, raw)
            && (refusal.is_some() || !must_change(place))
        {
            place.changes_volume = false;
            status.requests.remove(node);
        }
    }

    let is_busy = !step.is_settled()
        || status.places.iter().any(|(node, place)| needs_trial(cluster, node, place, raw));
    let due = status.places.iter_mut().filter(|(_, place)| must_change(place));
    let next = due.min_by_key(|(node, _)| status.leader.as_ref() == Some(node));
    if !is_busy
        && refusal.is_none()
        && let Some((node, place)) = next
    {
        place.keeps_volume = false;
        place.changes_volume = true;
        status.requests.insert(node.clone(), ReplaceRequest { member: place.member, at: seen.now });
    }
    Some((status, refusal))
}

/// Kubernetes fills in the default class, so a template without a class fits any.
fn differs(claim: &PersistentVolumeClaim, template: &VolumeClaimSpec) -> bool {
    let Some(spec) = &claim.spec else { return false };
    let modes: Vec<_> = template.access_modes.iter().map(ToString::to_string).collect();

    let has_other_class = template.storage_class_name.is_some()
        && template.storage_class_name != spec.storage_class_name;
    let has_other_modes = spec.access_modes.as_ref().is_some_and(|present| *present != modes);
    has_other_class
        || has_other_modes
        || granted_size(claim).and_then(quantity_bytes) > quantity_bytes(&template.size)
}

fn check_move(seen: &Observed, template: &VolumeClaimSpec) -> Result<(), SpecError> {
    if seen.nodes.len() < 3 {
        let what = "the only voter cannot be replaced for another volume";
        return Err(SpecError::at("spec.storage.replaceMembers", what, "scale to 3 first"));
    }

    let largest = seen.stores.values().map(|store| store.file_bytes).max().unwrap_or(0);
    let needed = 2 * u128::from(largest) + LOG_BYTES;
    if quantity_bytes(&template.size) < Some(needed) {
        let what = format!("{} has no room for the store, a copy of it and the log", template.size);
        let fix = format!("write {}Gi or more", needed.div_ceil(1 << 30));
        return Err(SpecError::at("spec.storage.volumeClaimTemplate.size", what, fix));
    }
    Ok(())
}
