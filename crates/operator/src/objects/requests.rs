//! The resources that the pods of a new cluster request if its spec names none. Without any, they would
//! be the first to be evicted, and would get almost no time on a busy machine. Pure: nothing is read or
//! written here.
//!
//! They are added when a pod is created, and no digest covers them, so they never cause a restart.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use quorate_cluster::Defaults;

/// What kubeadm requests for its etcd, with more memory for the page cache of the default quota.
const DEFAULT_REQUESTS: [(&str, &str); 2] = [("cpu", "100m"), ("memory", "256Mi")];

/// The pod with the default requests in all containers but the sidecars; `None` if it gets none.
pub(crate) fn with_default_requests(pod: &Pod, defaults: Defaults) -> Option<Pod> {
    if defaults == Defaults::Former {
        return None;
    }

    let mut filled = pod.clone();
    let spec = filled.spec.as_mut()?;
    let init_containers = spec.init_containers.iter_mut().flatten();
    for container in init_containers.chain(spec.containers.first_mut()) {
        let resources = container.resources.get_or_insert_default();
        for (name, amount) in DEFAULT_REQUESTS {
            // Kubernetes takes a limit for the request too.
            if !resources.limits.as_ref().is_some_and(|limits| limits.contains_key(name)) {
                let requests = resources.requests.get_or_insert_default();
                requests.entry(name.to_owned()).or_insert_with(|| Quantity(amount.to_owned()));
            }
        }
    }
    (filled != *pod).then_some(filled)
}

/// Whether a pod was refused for requests outside of a `LimitRange`, which the operator has no right
/// to read. The words are those of Kubernetes' admission plugin `limitranger`, and of the validation
/// that follows it if the range has supplied a lower limit.
pub(crate) fn is_outside_limit_range(refusal: &str) -> bool {
    [" usage per Container is ", " usage per Pod is ", " limit to request ratio per "]
        .into_iter()
        .chain(["less than or equal to cpu limit", "less than or equal to memory limit"])
        .any(|words| refusal.contains(words))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// The resources of the init container, the member and a sidecar; `None` if the pod is unchanged.
    fn filled(resources: &Value, defaults: Defaults) -> Option<[Value; 3]> {
        let own = json!({"name": "own", "resources": resources});
        let spec = json!({"initContainers": [own], "containers": [own, {"name": "sidecar"}]});
        let pod = with_default_requests(&from_value(json!({"spec": spec})).unwrap(), defaults)?;

        let spec = &json!(pod)["spec"];
        let containers =
            [&spec["initContainers"][0], &spec["containers"][0], &spec["containers"][1]];
        Some(containers.map(|container| container["resources"].clone()))
    }

    #[test]
    fn a_new_cluster_requests_each_resource_for_which_its_spec_has_no_request_and_no_limit() {
        for (given, expected) in [
            (json!(null), json!({"requests": {"cpu": "100m", "memory": "256Mi"}})),
            (
                json!({"requests": {"cpu": "0"}}),
                json!({"requests": {"cpu": "0", "memory": "256Mi"}}),
            ),
            (
                json!({"limits": {"memory": "64Mi"}}),
                json!({"requests": {"cpu": "100m"}, "limits": {"memory": "64Mi"}}),
            ),
        ] {
            let containers = [expected.clone(), expected, Value::Null];
            assert_eq!(filled(&given, Defaults::Safe), Some(containers), "{given}");
            assert_eq!(filled(&given, Defaults::Former), None, "{given}");
        }

        let complete = json!({"requests": {"cpu": "1"}, "limits": {"memory": "1Gi"}});
        assert_eq!(filled(&complete, Defaults::Safe), None);
    }

    #[test]
    fn only_the_refusals_of_a_limit_range_count_against_the_default_requests() {
        for refusal in [
            "minimum cpu usage per Container is 200m, but request is 100m",
            "maximum memory usage per Pod is 128Mi, but request is 268435456",
            "cpu max limit to request ratio per Container is 2, but provided ratio is 10.000000",
            "Invalid value: \"256Mi\": must be less than or equal to memory limit of 128Mi",
        ] {
            assert!(is_outside_limit_range(refusal), "{refusal}");
        }
        assert!(!is_outside_limit_range("exceeded quota: q, requested: requests.cpu=100m"));
    }
}
