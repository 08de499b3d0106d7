//! Keeps `spec.inheritedMetadata` off the Secrets that make their holder root or a member, because
//! a label or an annotation is all that tools need to copy a Secret into other namespaces.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use quorate_cluster::spec::{ClusterSpec, ROOT};
use quorate_io::tls::managed::BundleName;
use serde_json::{Map, Value, json};

use super::build::ObjectBuilder;
use crate::cluster::Cluster;
use crate::names::CLUSTER_LABEL;

/// The fields of an object's metadata that it inherits.
const INHERITED_FIELDS: [&str; 2] = ["labels", "annotations"];
/// What the API server calls a client without a user agent, such as the operator, outside of a
/// server-side apply.
const UNNAMED_MANAGER: &str = "unknown";

/// Whether the holder of this bundle is root or a member.
fn is_privileged(spec: &ClusterSpec, bundle: &BundleName) -> bool {
    match bundle {
        BundleName::Ca | BundleName::Members | BundleName::Root => true,
        BundleName::Client => false,
        BundleName::User(name) => {
            let mut users = spec.auth.iter().flat_map(|auth| &auth.users);
            users.any(|user| user.name == *name && user.roles.iter().any(|role| role == ROOT))
        }
    }
}

/// The metadata of an object that holds this bundle, or asks for one of its certificates.
pub(crate) fn metadata_for(cluster: &Cluster, bundle: &BundleName, name: &str) -> Value {
    let builder = ObjectBuilder::of(cluster);
    if !is_privileged(&cluster.object.spec, bundle) {
        return builder.metadata(name);
    }

    let mut inherited = builder.spec().inherited_metadata();
    inherited.labels.retain(|key, _| inherited.on_privileged_secrets.contains(key));
    inherited.annotations.retain(|key, _| inherited.on_privileged_secrets.contains(key));
    builder.metadata_inheriting(name, inherited)
}

/// The patch of the metadata that takes from a `live` Secret what it has inherited and must not have.
/// That includes entries which have left the spec since. Those of other writers stay.
pub(crate) fn removal_of_inherited(
    cluster: &Cluster,
    bundle: &BundleName,
    wanted: &Secret,
    live: &Secret,
) -> Option<Value> {
    if !is_privileged(&cluster.object.spec, bundle) {
        return None;
    }

    let inherited = json!(cluster.object.spec.inherited_metadata());
    let wanted_metadata = json!(wanted.metadata);
    let live_metadata = json!(live.metadata);

    let mut patch = Map::new();
    for field in INHERITED_FIELDS {
        let written = keys_written_by_operator(live, field);
        let is_stray = |key: &&String| {
            (written.contains(*key) || inherited[field].get(key).is_some())
                && wanted_metadata[field].get(key).is_none()
        };
        let present = live_metadata[field].as_object().into_iter().flat_map(Map::keys);
        let nulls: Map<_, _> =
            present.filter(is_stray).map(|key| (key.clone(), Value::Null)).collect();
        if !nulls.is_empty() {
            patch.insert(field.to_owned(), nulls.into());
        }
    }

    if patch.is_empty() { None } else { Some(patch.into()) }
}

/// The labels or annotations that the API server attributes to the writer of the cluster's own label.
fn keys_written_by_operator(secret: &Secret, field: &str) -> BTreeSet<String> {
    let own_label = format!("f:{CLUSTER_LABEL}");
    let entries = secret.managed_fields().iter();
    entries
        .filter(|entry| entry.manager.as_deref() == Some(UNNAMED_MANAGER))
        .filter_map(|entry| entry.fields_v1.as_ref()?.0.get("f:metadata"))
        .filter(|metadata| metadata["f:labels"].get(&own_label).is_some())
        .filter_map(|metadata| metadata[format!("f:{field}")].as_object())
        .flat_map(Map::keys)
        .filter_map(|key| key.strip_prefix("f:").map(str::to_owned))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::build::to_object;
    use crate::paper::Paper;

    fn cluster() -> Cluster {
        let mut cluster = Paper::new(1).cluster;
        let spec = json!({
            "replicas": 1,
            "auth": {"users": [{"name": "admin", "roles": ["root"]}, {"name": "app"}]},
            "inheritedMetadata": {
                "labels": {"team": "orders", "sync": "yes"},
                "annotations": {"copy-to": "*"},
                "onPrivilegedSecrets": ["team"],
            },
        });
        cluster.object.spec = serde_json::from_value(spec).unwrap();
        cluster
    }

    fn secret(metadata: &Value) -> Secret {
        to_object("Secret", json!({"metadata": metadata})).unwrap()
    }

    #[test]
    fn no_secret_of_root_or_a_member_inherits_a_mark_unless_the_spec_names_it() {
        let user = |name: &str| BundleName::User(name.to_owned());
        for (bundle, inherits) in [
            (BundleName::Ca, false),
            (BundleName::Members, false),
            (BundleName::Root, false),
            (user("admin"), false),
            (user("app"), true),
            (BundleName::Client, true),
        ] {
            let made = secret(&metadata_for(&cluster(), &bundle, "s"));
            assert_eq!(made.labels().contains_key("sync"), inherits, "{bundle:?}");
            assert_eq!(made.annotations().contains_key("copy-to"), inherits, "{bundle:?}");
            assert_eq!(made.labels()["team"], "orders");
            assert_eq!(made.labels()[CLUSTER_LABEL], "c");
        }
    }

    #[test]
    fn the_marks_that_a_former_release_has_passed_on_are_removed_and_those_of_others_stay() {
        let cluster = cluster();
        let mut metadata = ObjectBuilder::of(&cluster).metadata("c-ca");
        metadata["annotations"]["left-the-spec"] = json!("*");
        metadata["annotations"]["by-hand"] = json!("*");
        metadata["managedFields"] = json!([
            {"manager": "unknown", "fieldsV1": {"f:metadata": {
                "f:labels": {".": {}, format!("f:{CLUSTER_LABEL}"): {}, "f:team": {}},
                "f:annotations": {".": {}, "f:left-the-spec": {}},
            }}},
            {"manager": "kubectl", "fieldsV1": {"f:metadata": {"f:annotations": {"f:by-hand": {}}}}},
        ]);
        let live = secret(&metadata);
        let wanted = secret(&metadata_for(&cluster, &BundleName::Ca, "c-ca"));

        let removal = json!({
            "labels": {"sync": null},
            "annotations": {"copy-to": null, "left-the-spec": null},
        });
        assert_eq!(removal_of_inherited(&cluster, &BundleName::Ca, &wanted, &live), Some(removal));
        assert_eq!(removal_of_inherited(&cluster, &BundleName::Ca, &wanted, &wanted), None);
        assert_eq!(removal_of_inherited(&cluster, &BundleName::Client, &wanted, &live), None);
    }
}
