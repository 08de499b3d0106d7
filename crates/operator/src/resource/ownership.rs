//! Decides which objects of a namespace are a cluster's own (safety 23). A name does not decide
//! that, because an application may have a Service `shop-client` before there is a cluster `shop`.
//! Pure: nothing is read or written here.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use quorate_cluster::Fault;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ClusterObject;
use crate::names::{
    BACKUP_LABEL, CLUSTER_LABEL, MANAGED_BY_LABEL, MANAGER, NODE_LABEL, PLACE_ANNOTATION,
    TRIAL_LABEL,
};

/// An object of somebody else has a name that the cluster needs. It is left as it is.
#[derive(Debug, thiserror::Error)]
#[error("{}; {}", self.cause(), self.fix())]
pub(crate) struct NameTaken {
    kind: String,
    name: String,
}

impl NameTaken {
    pub(crate) fn by<K: Resource<DynamicType = ()>>(object: &K) -> NameTaken {
        NameTaken { kind: K::kind(&()).into_owned(), name: object.name_any() }
    }

    /// The conflict, with a second way to end it.
    pub(crate) fn fault(&self, other_fix: &str) -> Fault {
        Fault::new(self.cause(), format!("{}, or {other_fix}", self.fix()))
    }

    fn cause(&self) -> String {
        let NameTaken { kind, name } = self;
        format!("the cluster needs the name of the {kind} {name}, which belongs to somebody else")
    }

    fn fix(&self) -> String {
        format!("move that {} to another name", self.kind)
    }
}

impl ClusterObject {
    /// Whether the operator may change or delete an object for this cluster.
    ///
    /// The uid of an owner reference does not count, and a reference is not required, because a
    /// restore of the namespace and `--cascade=orphan` leave objects with an old one or with none.
    pub fn owns<K: Resource<DynamicType = ()>>(&self, object: &K) -> bool {
        let cluster = self.name_any();
        let labels = object.labels();
        let has_label = [CLUSTER_LABEL, BACKUP_LABEL, TRIAL_LABEL]
            .iter()
            .any(|label| labels.get(*label) == Some(&cluster));
        let is_marked = labels.get(MANAGED_BY_LABEL).is_some_and(|manager| manager == MANAGER)
            || labels.contains_key(NODE_LABEL)
            || object.annotations().contains_key(PLACE_ANNOTATION);
        let controller =
            object.owner_references().iter().find(|owner| owner.controller == Some(true));
        let by_controller =
            || controller.map_or(has_label && is_marked, |owner| self.is_named_by(owner));

        // The names in the status have a random part, so nobody else has chosen one of them.
        let mut places = self.status.iter().flat_map(|status| status.places.values());
        let name = object.name_any();
        match &*K::kind(&()) {
            // Data and keys may be put back by a tool that stays their controller.
            "PersistentVolumeClaim" => {
                has_label && is_marked || places.any(|place| place.volume.as_ref() == Some(&name))
            }
            "Secret" => has_label || by_controller(),
            "Pod" => by_controller() || places.any(|place| place.pod == name),
            _ => by_controller(),
        }
    }

    pub(crate) fn check_ownership<K: Object>(&self, object: &K) -> Result<(), NameTaken> {
        if self.owns(object) { Ok(()) } else { Err(NameTaken::by(object)) }
    }

    /// Whether an object has no controller, or an earlier resource of this name.
    pub(crate) fn needs_adoption<K: Object>(&self, object: &K) -> bool {
        let mut controllers =
            object.owner_references().iter().filter(|owner| owner.controller == Some(true));
        controllers
            .all(|owner| self.is_named_by(owner) && Some(&owner.uid) != self.metadata.uid.as_ref())
    }

    /// Whether a reference is to this resource, or to an earlier one of its name.
    pub(crate) fn is_named_by(&self, owner: &OwnerReference) -> bool {
        owner.kind == Self::kind(&())
            && owner.api_version.split('/').next() == Some(&Self::group(&()))
            && owner.name == self.name_any()
    }
}

/// A kind of object that the operator makes for a cluster.
pub(crate) trait Object:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
{
}

impl<K> Object for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
{
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service};
    use quorate_cluster::spec::{API_VERSION, KIND};
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn restored_objects_are_the_clusters_own_and_those_of_others_are_not() {
        let place = json!({"pod": "shop-0-bcdfg", "volume": "shop-0-bcdfg", "started": true});
        let cluster: ClusterObject = from_value(json!({
            "apiVersion": API_VERSION, "kind": KIND, "spec": {"replicas": 1},
            "metadata": {"name": "shop", "uid": "new"}, "status": {"places": {"shop-0": place}},
        }))
        .unwrap();

        let owner = |version: &str, kind: &str, name: &str, uid: &str| json!([{"apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": true}]);
        let ours = |name, uid| owner(API_VERSION, KIND, name, uid);
        let namesake = owner("etcd.example.org/v1", KIND, "shop", "1");
        let tool = owner("example.org/v1", "Restore", "nightly", "1");
        let labels = |name: &str| json!({CLUSTER_LABEL: name, MANAGED_BY_LABEL: MANAGER});
        let all = [true; 4];
        let none = [false; 4];
        let null = Value::Null;

        // The verdicts are for a Service, a pod, a claim and a Secret.
        for (what, name, labels, owners, expected) in [
            ("as it was made", "x", labels("shop"), ours("shop", "new"), all),
            ("restored with its owner", "x", labels("shop"), ours("shop", "old"), all),
            ("restored without it", "x", labels("shop"), null.clone(), all),
            ("restored by a controller", "x", labels("shop"), tool, [false, false, true, true]),
            ("without labels", "x", null.clone(), ours("shop", "new"), [true, true, false, true]),
            (
                "in the status",
                "shop-0-bcdfg",
                null.clone(),
                null.clone(),
                [false, true, true, false],
            ),
            ("an application's", "x", json!({"app": "shop"}), null.clone(), none),
            (
                "labelled by hand",
                "x",
                json!({CLUSTER_LABEL: "shop"}),
                null.clone(),
                [false, false, false, true],
            ),
            ("another cluster's", "x", labels("shop-user"), ours("shop-user", "1"), none),
            ("another operator's", "x", null.clone(), namesake, none),
        ] {
            let object =
                json!({"metadata": {"name": name, "labels": labels, "ownerReferences": owners}});
            let verdicts = [
                cluster.owns(&from_value::<Service>(object.clone()).unwrap()),
                cluster.owns(&from_value::<Pod>(object.clone()).unwrap()),
                cluster.owns(&from_value::<PersistentVolumeClaim>(object.clone()).unwrap()),
                cluster.owns(&from_value::<Secret>(object).unwrap()),
            ];
            assert_eq!(verdicts, expected, "{what}");
        }
    }
}
