//! Every write and deletion of an object other than the `EtcdCluster` itself (safety 23).
//!
//! A change of an existing object takes that object as it was read, and is refused unless the cluster
//! owns it. The call names the object's uid, so it cannot reach another one that has its name by then.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{
    DeleteParams, EvictParams, ListParams, Patch, PatchParams, PostParams, Preconditions,
};
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::naming::MANAGER;
use super::ownership::NameTaken;
use super::resource::ClusterObject;
use super::{PodExecutor, PodsError, with_retries};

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

impl ClusterObject {
    pub(super) fn check_ownership<K: Object>(&self, object: &K) -> Result<(), PodsError> {
        if self.owns(object) { Ok(()) } else { Err(NameTaken::by(object).into()) }
    }

    /// Deletes an object of this cluster. Returns false if it is gone, or is no longer at the given
    /// resource version.
    pub(crate) async fn delete_owned<K: Object>(
        &self,
        api: &Api<K>,
        object: &K,
        resource_version: Option<String>,
        action: &'static str,
    ) -> Result<bool, PodsError> {
        self.check_ownership(object)?;
        let deleted =
            api.delete(&object.name_any(), &delete_params(object, resource_version)).await;
        match deleted.map_err(PodsError::api_error(action)) {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.status_code(), Some(404 | 409)) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn delete_params<K: Object>(object: &K, resource_version: Option<String>) -> DeleteParams {
    let preconditions = Some(Preconditions { uid: object.uid(), resource_version });
    DeleteParams { preconditions, ..DeleteParams::default() }
}

impl PodExecutor {
    /// The cluster's own objects among those that a label selector matches.
    pub(super) async fn list_owned<K: Object>(
        &self,
        selector: &str,
        action: &'static str,
    ) -> Result<Vec<K>, PodsError> {
        let (api, params) = (self.api::<K>(), ListParams::default().labels(selector));
        let listed = with_retries(|| api.list(&params)).await;
        let mut objects = listed.map_err(PodsError::api_error(action))?.items;
        objects.retain(|it| self.object.owns(it));
        Ok(objects)
    }

    /// Whether the cluster has an object of this name. It is looked up by listing, which the
    /// permissions of an older installation allow.
    pub(super) async fn exists<K: Object>(&self, object: &K) -> Result<bool, PodsError> {
        let by_name = ListParams::default().fields(&format!("metadata.name={}", object.name_any()));
        let found = self.api::<K>().list(&by_name).await;
        let found = found.map_err(PodsError::api_error("check whether an object exists"))?;
        found.items.first().map_or(Ok(false), |it| self.object.check_ownership(it).map(|()| true))
    }

    pub(super) async fn create<K: Object>(
        &mut self,
        object: &K,
        action: &'static str,
    ) -> Result<K, PodsError> {
        let created = self.api::<K>().create(&PostParams::default(), object).await;
        self.writes.count_write();
        created.map_err(PodsError::api_error(action))
    }

    /// Creates an object unless it exists. This is checked first, because a quota that is used up
    /// refuses the creation even if the object exists. Returns the uid of a new object.
    pub(super) async fn create_if_absent<K: Object>(
        &mut self,
        object: &K,
        action: &'static str,
    ) -> Result<Option<String>, PodsError> {
        if self.exists(object).await? {
            return Ok(None);
        }
        match self.create(object, action).await {
            Ok(created) => Ok(created.uid()),
            Err(error) if error.is_already_exists() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Asks whether the API server would admit an object, and stores nothing. An existing object of
    /// its name is no obstacle: the storage notices that only after all admission has passed.
    pub(super) async fn create_in_dry_run<K: Object>(
        &self,
        object: &K,
        action: &'static str,
    ) -> Result<(), PodsError> {
        let (api, params) = (self.api::<K>(), PostParams { dry_run: true, field_manager: None });
        let created = with_retries(|| api.create(&params, object)).await;
        match created.map_err(PodsError::api_error(action)) {
            Err(error) if !error.is_already_exists() => Err(error),
            _ => Ok(()),
        }
    }

    /// Applies an object on the server side. `live` is the one of its name that was just read.
    pub(super) async fn apply<K: Object>(
        &mut self,
        object: &K,
        live: Option<&K>,
        action: &'static str,
    ) -> Result<(), PodsError> {
        // Without force, the fields of an object that somebody has just created cause a conflict.
        let (mut object, mut params) = (object.clone(), PatchParams::apply(MANAGER));
        if let Some(live) = live {
            self.object.check_ownership(live)?;
            // Applying would add the new owner beside the old one, and two controllers are refused.
            if !live.owner_references().is_empty() && self.needs_adoption(live) {
                self.adopt(live).await?;
            }
            (object.meta_mut().uid, params) = (live.uid(), params.force());
        }
        let applied =
            self.api::<K>().patch(&object.name_any(), &params, &Patch::Apply(&object)).await;
        self.writes.count_write();
        applied.map(drop).map_err(PodsError::api_error(action))
    }

    /// Whether an object has no controller, or an earlier resource of this name.
    pub(super) fn needs_adoption<K: Object>(&self, object: &K) -> bool {
        let mut controllers =
            object.owner_references().iter().filter(|it| it.controller == Some(true));
        controllers.all(|it| {
            self.object.is_named_by(it) && Some(&it.uid) != self.object.metadata.uid.as_ref()
        })
    }

    /// Makes this resource the controller of an object, in the place of an earlier one of its name.
    pub(super) async fn adopt<K: Object>(&mut self, object: &K) -> Result<(), PodsError> {
        let others = object.owner_references().iter().filter(|it| !self.object.is_named_by(it));
        let owners: Vec<_> =
            others.map(|it| json!(it)).chain([self.builder().owner_reference()]).collect();
        self.patch_metadata(object, json!({"ownerReferences": owners}), "adopt an object").await
    }

    /// Changes an object with a JSON merge patch.
    pub(super) async fn patch<K: Object>(
        &mut self,
        object: &K,
        mut patch: Value,
        action: &'static str,
    ) -> Result<(), PodsError> {
        self.object.check_ownership(object)?;
        patch["metadata"]["uid"] = json!(object.uid());
        let (api, params) = (self.api::<K>(), PatchParams::default());
        let patched = api.patch(&object.name_any(), &params, &Patch::Merge(patch)).await;
        self.writes.count_write();
        patched.map(drop).map_err(PodsError::api_error(action))
    }

    /// Changes the labels, annotations or owners of an object, unless it is gone.
    pub(super) async fn patch_metadata<K: Object>(
        &mut self,
        object: &K,
        metadata: Value,
        action: &'static str,
    ) -> Result<(), PodsError> {
        match self.patch(object, json!({"metadata": metadata}), action).await {
            Err(error) if error.is_gone() => Ok(()),
            result => result,
        }
    }

    /// Deletes an object, unless it is gone.
    pub(super) async fn delete<K: Object>(
        &mut self,
        object: &K,
        action: &'static str,
    ) -> Result<(), PodsError> {
        let deleted = self.object.delete_owned(&self.api(), object, None, action).await;
        self.writes.count_write();
        deleted.map(drop)
    }

    /// Deletes a pod if it has not changed since it was read. A pod that is scheduled changes by
    /// that. Returns whether it was deleted.
    pub(super) async fn delete_pod_if_unchanged(&mut self, pod: &Pod) -> Result<bool, PodsError> {
        let version = pod.resource_version();
        let deleted = self.object.delete_owned(&self.api(), pod, version, "delete a pod").await;
        self.writes.count_write();
        deleted
    }

    /// Deletes a pod if its disruption budget allows that.
    pub(super) async fn evict(&mut self, pod: &Pod) -> Result<(), PodsError> {
        self.object.check_ownership(pod)?;
        let params = EvictParams {
            delete_options: Some(delete_params(pod, None)),
            ..EvictParams::default()
        };
        let evicted = self.api::<Pod>().evict(&pod.name_any(), &params).await;
        self.writes.count_write();
        evicted.map(drop).map_err(PodsError::api_error("evict a pod"))
    }
}
