//! The writes that go with the deletion of an `EtcdCluster` resource. They need no turn, and so work for a
//! resource whose spec was never valid too.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use serde_json::json;

use super::api::{delete_owned, patch_cluster};
use crate::decide::claims::goes_with_cluster;
use crate::error::{PodsError, has_status_code};
use crate::names::CLUSTER_LABEL;
use crate::resource::ClusterObject;
use crate::resource::ownership::Object;

/// Replaces the finalizers of a resource, unless it has changed or is gone since it was read.
pub(crate) async fn set_finalizers(
    kube: &kube::Client,
    object: &ClusterObject,
    finalizers: Vec<String>,
    action: &'static str,
) -> Result<(), PodsError> {
    let metadata = json!({"finalizers": finalizers, "resourceVersion": object.resource_version()});
    match patch_cluster(&api_beside(kube, object), &object.name_any(), metadata).await {
        Err(error) if !has_status_code(&error, 404) && !has_status_code(&error, 409) => {
            Err(PodsError::api_error(action)(error))
        }
        _ => Ok(()),
    }
}

/// Deletes the claims with the data of a cluster. Returns the names of those that have its label and are
/// kept, because their data is another's.
pub(crate) async fn delete_volumes(
    kube: &kube::Client,
    object: &ClusterObject,
) -> Result<Vec<String>, PodsError> {
    let claims = api_beside::<PersistentVolumeClaim>(kube, object);
    let action = "delete the cluster's volumes";
    let of_cluster =
        ListParams::default().labels(&format!("{CLUSTER_LABEL}={}", object.name_any()));

    let mut kept = Vec::new();
    for claim in claims.list(&of_cluster).await.map_err(PodsError::api_error(action))?.items {
        if goes_with_cluster(object, &claim) {
            delete_owned(object, &claims, &claim, None, action).await?;
        } else {
            kept.push(claim.name_any());
        }
    }
    Ok(kept)
}

fn api_beside<K: Object>(kube: &kube::Client, object: &ClusterObject) -> Api<K> {
    Api::namespaced(kube.clone(), &object.namespace().unwrap_or_default())
}
