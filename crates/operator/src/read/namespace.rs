//! Finds out whether a cluster loses its pods and claims because its namespace is being deleted.

use k8s_openapi::api::core::v1::Namespace;
use kube::Api;

use super::Reader;
use crate::cluster::Cluster;
use crate::memory::problems::Problems;
use crate::readings::RawObservation;

/// How often the namespace is read while a disturbance lasts.
const NAMESPACE_RECHECK_MS: u64 = 60_000;

/// Reads the namespace when an outage or the deletion of a claim begins, which is before a person
/// would be advised to do something about it. Only the report depends on the answer.
pub(crate) async fn note_namespace_deletion(
    cluster: &Cluster,
    problems: &mut Problems,
    reader: &Reader,
    raw: &RawObservation,
) {
    let status = cluster.status();
    let mut claims =
        status.places.values().filter_map(|place| raw.claims.get(place.volume.as_ref()?));
    let is_disturbed = status.cluster_id.is_some() && raw.members.known().is_none()
        || claims.any(|claim| claim.metadata.deletion_timestamp.is_some());
    if !is_disturbed || status.hibernated {
        problems.namespace_read_at = None;
        return;
    }

    let is_recent = |at| raw.steady_now.since(at) < NAMESPACE_RECHECK_MS;
    if problems.is_namespace_deleted || problems.namespace_read_at.is_some_and(is_recent) {
        return;
    }
    problems.namespace_read_at = Some(raw.steady_now);
    // An error must not delay a repair.
    let namespaces = Api::<Namespace>::all(reader.kube.clone());
    let namespace = namespaces.get_metadata(&cluster.names.namespace).await;
    problems.is_namespace_deleted =
        namespace.is_ok_and(|namespace| namespace.metadata.deletion_timestamp.is_some());
}
