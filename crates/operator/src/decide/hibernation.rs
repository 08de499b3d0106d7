//! The facts of Kubernetes on which the planner decides a hibernation (safety 51).

use quorate_plan::hibernation::{DataOnStop, Hibernation, HibernationStage};

use crate::cluster::Cluster;
use crate::readings::{RawObservation, is_volume_being_deleted};

pub(crate) fn hibernation_facts(
    cluster: &Cluster,
    raw: &RawObservation,
    has_backup_job: bool,
) -> Hibernation {
    let spec = &cluster.object.spec;
    let status = cluster.status();

    let stage = if status.hibernated {
        let places = status.places.iter().filter(|(_, place)| raw.pods.contains_key(&place.pod));
        let remaining = places.map(|(node, place)| {
            let is_kept = place.volume.is_some() && !is_volume_being_deleted(place, raw);
            (node.clone(), if is_kept { DataOnStop::Kept } else { DataOnStop::Lost })
        });
        HibernationStage::Recorded { remaining: remaining.collect() }
    } else {
        HibernationStage::Awake { has_successors: cluster.has_successors(), has_backup_job }
    };

    Hibernation { is_wanted: spec.is_hibernated(), is_paused: spec.is_paused(), stage }
}
