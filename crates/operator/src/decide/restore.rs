//! Learns what a restored cluster has got, from the init container that has made its snapshot.

use k8s_openapi::api::core::v1::Pod;
use quorate_cluster::ClusterRecord;
use quorate_cluster::backup::RestoreStatus;
use quorate_cluster::render::backup::STORE_VOLUME_DIR;

use crate::cluster::Cluster;
use crate::names::RESTORE_CONTAINER;
use crate::readings::RawObservation;

/// Adds the result of `spec.restore` to the founding. The kubelet may report it only after the member
/// has answered, so it is also taken from the first pod of a cluster that is founded.
pub(crate) fn record_restore_status(
    cluster: &Cluster,
    record: &mut ClusterRecord,
    raw: &RawObservation,
) {
    let Some(founding) = record.founding.as_mut().filter(|founding| founding.is_restore()) else {
        return;
    };
    let is_final = founding.cluster.is_some() && founding.restore.is_some();
    if is_final || cluster.status().recovery.is_some() {
        return;
    }

    let places = founding.nodes.keys().filter_map(|node| cluster.status().places.get(node));
    let mut pods = places.filter_map(|place| raw.pods.get(&place.pod));
    if let Some(mut status) = pods.find_map(exported_by) {
        // The pod knows a claim only by the directory at which it is mounted.
        let store = cluster.object.spec.restore.as_ref().map(|restore| &restore.from.store);
        if let Some(claim) = store.and_then(|store| store.volume_claim.as_ref()) {
            status.source = status.source.replace(STORE_VOLUME_DIR, &format!("the claim {claim}"));
        }
        founding.set_restore(status);
    }
}

fn exported_by(pod: &Pod) -> Option<RestoreStatus> {
    let containers = pod.status.as_ref()?.init_container_statuses.as_ref()?;
    let container = containers.iter().find(|container| container.name == RESTORE_CONTAINER)?;
    let ended = container.state.as_ref()?.terminated.as_ref().filter(|end| end.exit_code == 0)?;
    serde_json::from_str(ended.message.as_ref()?).ok()
}
