//! Keeps the finalizer of a resource as its spec asks, and finishes the deletion of the resource.

use kube::ResourceExt;
use quorate_cluster::spec::DeletionPolicy;

use super::Context;
use crate::error::PodsError;
use crate::resource::ClusterObject;
use crate::write::deletion::{delete_volumes, set_finalizers};

/// The finalizer that keeps a deleted `EtcdCluster` resource until its volumes are deleted.
const FINALIZER: &str = "quorate.dev/cluster";

/// Adds or removes the finalizer, and returns whether that was necessary. It is set only if something
/// has to be done on deletion. All other clusters, and their namespaces, can be deleted even after the
/// operator was uninstalled.
pub(super) async fn update_finalizer(
    object: &ClusterObject,
    context: &Context,
) -> Result<bool, PodsError> {
    let is_needed = object.spec.deletion_policy() == DeletionPolicy::Delete;
    if has_finalizer(object) == is_needed {
        return Ok(false);
    }

    let mut finalizers = other_finalizers(object);
    if is_needed {
        finalizers.push(FINALIZER.to_owned());
    }
    set_finalizers(&context.kube, object, finalizers, "change the finalizers of the cluster")
        .await?;
    Ok(true)
}

/// Handles the deletion of a resource. Kubernetes deletes the pods with it; the volumes are deleted
/// here, if the spec says so.
pub(super) async fn finish_deletion(
    object: &ClusterObject,
    context: &Context,
) -> Result<(), PodsError> {
    if !has_finalizer(object) {
        return Ok(());
    }

    if object.spec.deletion_policy() == DeletionPolicy::Delete {
        for claim in delete_volumes(&context.kube, object).await? {
            let why = format!("{claim} is kept: its data is not this cluster's");
            context.events.report_warning(object, "ForeignVolumes", &why);
        }
    }

    let action = "remove the finalizer of the cluster";
    set_finalizers(&context.kube, object, other_finalizers(object), action).await
}

fn has_finalizer(object: &ClusterObject) -> bool {
    object.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

fn other_finalizers(object: &ClusterObject) -> Vec<String> {
    object.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).cloned().collect()
}
