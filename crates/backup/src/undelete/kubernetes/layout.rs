//! The keys under which kube-apiserver stores objects.
//!
//! ```text
//! PREFIX/RESOURCE/[NAMESPACE/]NAME            built in, without the API group
//! PREFIX/services/specs/NAMESPACE/NAME        Services, and likewise services/endpoints
//! PREFIX/GROUP/RESOURCE/[NAMESPACE/]NAME      custom resources, their definitions, APIServices
//! ```
//!
//! Only a group has a dot in the first segment, and no name has a slash. See `ResourcePrefix` in
//! `k8s.io/apiserver/pkg/server/storage`, and the keys in `test/integration/etcd/data.go`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The default of kube-apiserver's `--etcd-prefix`.
pub const DEFAULT_ETCD_PREFIX: &str = "/registry";

pub(super) const ADDRESSES: &str = "ipaddresses";
pub(super) const CLAIMS: &str = "persistentvolumeclaims";
pub(super) const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
pub(super) const JOBS: &str = "jobs";
pub(super) const LEASES: &str = "leases";
pub(super) const NAMESPACES: &str = "namespaces";
pub(super) const PODS: &str = "pods";
pub(super) const SERVICES: &str = "services/specs";
pub(super) const VOLUMES: &str = "persistentvolumes";

/// The keys of one Kubernetes.
pub(in crate::undelete) struct Layout {
    /// Begins and ends with a slash.
    root: String,
}

/// The parts of an object's key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ObjectKey<'a> {
    /// One segment or two.
    pub resource: &'a str,
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl Layout {
    /// Like kube-apiserver, this adds missing slashes and drops repeated ones.
    pub(in crate::undelete) fn new(etcd_prefix: &str) -> Layout {
        let segments = etcd_prefix.split('/').filter(|it| !it.is_empty());
        Layout { root: segments.fold("/".to_owned(), |root, it| root + it + "/") }
    }

    pub(super) fn key(&self, segments: &[&str]) -> Vec<u8> {
        format!("{}{}", self.root, segments.join("/")).into_bytes()
    }

    pub(super) fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = str::from_utf8(key.strip_prefix(self.root.as_bytes())?).ok()?;
        let (first, rest) = path.split_once('/')?;
        let (resource, rest) = if first == "services" || first.contains('.') {
            let rest = rest.split_once('/')?.1;
            (&path[..path.len() - rest.len() - 1], rest)
        } else {
            (first, rest)
        };
        let (namespace, name) = rest.split_once('/').map_or((None, rest), |it| (Some(it.0), it.1));
        (!name.contains('/')).then_some(ObjectKey { resource, namespace, name })
    }

    /// The number of keys of each resource, the most first.
    pub(in crate::undelete) fn count_by_resource(
        &self,
        keys: &[Box<[u8]>],
    ) -> Vec<(String, usize)> {
        let mut counts = BTreeMap::<String, usize>::new();
        for key in keys.iter().filter_map(|it| self.parse(it)) {
            // These are `SpecialDefaultResourcePrefixes` in `pkg/kubeapiserver`.
            let name = match key.resource {
                SERVICES => "services",
                "services/endpoints" => "endpoints",
                "controllers" => "replicationcontrollers",
                "ingress" => "ingresses",
                other => other,
            };
            *counts.entry(key.definition().unwrap_or_else(|| name.to_owned())).or_default() += 1;
        }
        let mut counts: Vec<_> = counts.into_iter().collect();
        counts.sort_by_key(|it| Reverse(it.1));
        counts
    }
}

impl ObjectKey<'_> {
    /// The name of the CustomResourceDefinition, if this is a custom resource.
    pub(super) fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/').filter(|it| it.0.contains('.'))?;
        Some(format!("{plural}.{group}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_segment_of_the_namespace_is_taken_for_it() {
        for (key, namespace) in [
            ("/k8s/secrets/shop/key", Some("shop")),
            ("/k8s/services/specs/shop/web", Some("shop")),
            ("/k8s/example.com/widgets/shop/first", Some("shop")),
            ("/k8s/example.com/shop/first", None),
            ("/k8s/apiregistration.k8s.io/apiservices/v1.apps", None),
            ("/k8s/clusterroles/shop", None),
            ("/k8s/secrets/shop/key/more", None),
            ("/k8s2/secrets/shop/key", None),
        ] {
            let parsed = Layout::new("k8s//").parse(key.as_bytes());
            assert_eq!(parsed.and_then(|it| it.namespace), namespace, "{key}");
        }
    }
}
