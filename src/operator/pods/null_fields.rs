//! Refuses a change in which a field without a value, such as a bare `tls:`, has turned off a
//! section that is in force (safety 21).
//!
//! The API server refuses null in a server-side apply. Otherwise it drops the field, and no rule of
//! the definition sees it. Only the copy of the manifest that `kubectl apply` leaves still shows it.

use kube::ResourceExt;
use quorate_cluster::spec::{ClusterSpec, NullFields, SpecError};

use super::resource::ClusterObject;

const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Checks a resource against the spec in force, which an operator that has just started lacks. It
/// then upholds the refusal that the status reports.
pub(super) fn check(
    object: &ClusterObject,
    in_force: Option<&ClusterSpec>,
) -> Result<(), SpecError> {
    let manifest = object.annotations().get(LAST_APPLIED_ANNOTATION);
    let Some(manifest) = manifest.filter(|it| it.contains("null")) else { return Ok(()) };
    let fields = NullFields::of(manifest);
    if let Some(in_force) = in_force {
        return fields.check_change(&object.spec, in_force);
    }
    let Some(blocked) = object.status.as_ref().and_then(|it| it.blocked.as_ref()) else {
        return Ok(());
    };
    let is_reported =
        |it: &SpecError| blocked.message.contains(&format!("{}: {}", it.path, it.what));
    fields.refusals().find(is_reported).map_or(Ok(()), Err)
}
