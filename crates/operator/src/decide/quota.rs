//! Tells from a quota's refusal whether an object would fit once others are deleted. The operator has
//! no right to read the quota itself. Pure: nothing is read or written here.

use k8s_openapi::api::core::v1::{Container, Pod};
use quorate_cluster::spec::quantity_nanos;

/// One object or one byte, in the billionths in which all amounts are counted here.
pub(crate) const UNIT: u128 = 1_000_000_000;

/// Whether a refused object would fit if `freed` of each resource were given back; `None` if the
/// refusal is not a quota's. Its form is that of `CheckRequest` in Kubernetes' admission plugin
/// `resourcequota`, which names only the first quota that is exceeded.
pub(crate) fn fits_quota(refusal: &str, freed: impl Fn(&str) -> u128) -> Option<bool> {
    let (_, quota) = refusal.split_once("exceeded quota: ")?;
    let (_, amounts) = quota.split_once(", requested: ")?;
    let (requested, rest) = amounts.split_once(", used: ")?;
    let (used, limited) = rest.split_once(", limited: ")?;
    let amount = |list: &str, resource: &str| {
        let quantity =
            list.split(',').find_map(|item| item.strip_prefix(resource)?.strip_prefix('='))?;
        quantity_nanos(quantity)
    };

    let mut fits = true;
    for item in requested.split(',') {
        let (resource, _) = item.split_once('=')?;
        let left = amount(used, resource)?.saturating_sub(freed(resource));
        fits &= amount(requested, resource)? + left <= amount(limited, resource)?;
    }
    Some(fits)
}

/// What a pod counts against a quota on a resource such as `pods`, `cpu` or `limits.memory`, as in
/// `PodRequests` of Kubernetes' `component-helpers`.
pub(crate) fn pod_usage(pod: &Pod, resource: &str) -> u128 {
    if matches!(resource, "pods" | "count/pods") {
        return UNIT;
    }
    let Some(spec) = &pod.spec else { return 0 };

    let limit = resource.strip_prefix("limits.");
    let name = limit.or(resource.strip_prefix("requests.")).unwrap_or(resource);
    let usage = |container: &Container| {
        let resources = container.resources.as_ref()?;
        let amounts = if limit.is_some() { &resources.limits } else { &resources.requests };
        quantity_nanos(&amounts.as_ref()?.get(name)?.0)
    };

    // An init container that is restarted keeps running beside all containers after it.
    let mut sidecars = 0;
    let mut peak = 0;
    for container in spec.init_containers.iter().flatten() {
        let running = sidecars + usage(container).unwrap_or(0);
        peak = peak.max(running);
        if container.restart_policy.as_deref() == Some("Always") {
            sidecars = running;
        }
    }

    let running = sidecars + spec.containers.iter().filter_map(usage).sum::<u128>();
    let overhead = spec.overhead.as_ref().and_then(|amounts| quantity_nanos(&amounts.get(name)?.0));
    peak.max(running) + overhead.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_pod_fits_a_quota_if_it_does_so_without_the_pod_that_it_replaces() {
        let container = |cpu: &str| json!({"name": "a", "resources": {"requests": {"cpu": cpu}, "limits": {"memory": "1Gi"}}});
        let mut proxy = container("100m");
        proxy["restartPolicy"] = json!("Always");
        let old: Pod = from_value(json!({"spec": {
            "initContainers": [container("500m"), proxy], "containers": [container("500m")],
            "overhead": {"cpu": "50m"},
        }}))
        .unwrap();

        for (resource, requested, used, limited, fits) in [
            ("pods", "1", "3", "3", true),
            ("count/pods", "1", "3", "2", false),
            ("requests.cpu", "700m", "1950m", "2", true),
            ("cpu", "701m", "1950m", "2", false),
            ("limits.memory", "2Gi", "6Gi", "6Gi", true),
            ("limits.memory", "3Gi", "6Gi", "6Gi", false),
            ("requests.example.org/disks", "1", "1", "1", false),
        ] {
            let refusal = format!(
                "pods \"c-0-bcdfg\" is forbidden: exceeded quota: q, requested: {resource}={requested}, \
                 used: {resource}={used}, limited: {resource}={limited}"
            );
            assert_eq!(fits_quota(&refusal, |name| pod_usage(&old, name)), Some(fits), "{refusal}");
        }

        assert_eq!(fits_quota("failed quota: q: must specify limits.cpu", |_| UNIT), None);
    }
}
