//! Refuses a change in which a field without a value, such as a bare `tls:`, has turned off a
//! section that is in force (safety 21).
//!
//! The API server refuses null in a server-side apply. Otherwise it drops the field, and no rule of
//! the definition sees it. Only the copy of the manifest that `kubectl apply` leaves still shows it.

use kube::ResourceExt;
use quorate_cluster::Fault;
use quorate_cluster::spec::{ClusterSpec, NullFields, SpecError};

use super::ClusterObject;

const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Checks a resource against the spec in force, which an operator that has just started lacks. It
/// then upholds the refusal that the status reports.
pub(crate) fn check(
    object: &ClusterObject,
    in_force: Option<&ClusterSpec>,
) -> Result<(), SpecError> {
    let manifest = object.annotations().get(LAST_APPLIED_ANNOTATION);
    let Some(manifest) = manifest.filter(|it| it.contains("null")) else { return Ok(()) };
    let fields = NullFields::of(manifest);
    if let Some(in_force) = in_force {
        return fields.check_change(&object.spec, in_force);
    }
    let Some(status) = &object.status else { return Ok(()) };
    let is_reported = |error: &SpecError| {
        let cause = Fault::from(error).cause;
        // An operator of an earlier release has written only `blocked`.
        let former = format!("{}: {}", error.path, error.what);
        status.problems.iter().any(|it| it.cause == cause)
            || status.blocked.as_ref().is_some_and(|it| it.message == former)
    };
    fields.refusals().find(is_reported).map_or(Ok(()), Err)
}
