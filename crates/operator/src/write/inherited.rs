//! Adds labels, annotations and the owner to pods and volume claims that exist already. No pod is
//! restarted for this.

use std::collections::BTreeMap;

use kube::ResourceExt;
use quorate_cluster::spec::{ClusterSpec, InheritedMetadataSpec};
use serde_json::json;

use super::Writer;
use crate::cluster::Cluster;
use crate::error::PodsError;
use crate::memory::problems::{Notice, Problems};
use crate::names::SYNC_OPTIONS_ANNOTATION;
use crate::objects::argo_cd::complete_sync_options;
use crate::read::Reader;
use crate::readings::RawObservation;
use crate::resource::ownership::Object;

/// Adds what pods and claims lack of the inherited metadata, unless the cluster is paused.
pub(crate) async fn apply_inherited_metadata(
    cluster: &Cluster,
    writer: &mut Writer,
    raw: &RawObservation,
) -> Result<(), PodsError> {
    let spec = &cluster.object.spec;
    if spec.is_paused() || spec.inherited_metadata.is_none() {
        return Ok(());
    }

    let for_pods = inherited_by_pods(spec);
    let for_claims = inherited_by_claims(spec);
    for pod in raw.pods.values() {
        add_metadata(cluster, writer, pod, &for_pods, "label a pod").await?;
    }
    for claim in raw.claims.values() {
        add_metadata(cluster, writer, claim, &for_claims, "label a volume").await?;
    }
    Ok(())
}

/// Gives the members' pods the labels and annotations of `spec.podTemplate`, and adopts those
/// without a controller, as `--cascade=orphan` and a restore of the namespace leave them. This
/// is done when no step is due, so that a refusal holds up no repair.
pub(crate) async fn complete_pod_metadata(
    cluster: &Cluster,
    problems: &mut Problems,
    reader: &Reader,
    writer: &mut Writer,
    raw: &RawObservation,
) -> Result<(), PodsError> {
    let template = cluster.object.spec.pod_template.clone().unwrap_or_default();
    let wanted = InheritedMetadataSpec {
        labels: template.labels,
        annotations: template.annotations,
        ..InheritedMetadataSpec::default()
    };

    let places = cluster.status().places.values();
    let pods: Vec<_> = places.filter_map(|place| raw.pods.get(&place.pod)).collect();
    for pod in pods {
        // Some annotations, such as AppArmor's, can be given to a new pod only.
        if let Err(error) = add_metadata(cluster, writer, pod, &wanted, "label a pod").await {
            let Some(why) = error.rejection_message() else { return Err(error) };
            let message = format!("the metadata of spec.podTemplate reaches only new pods: {why}");
            problems.notice.get_or_insert(Notice { reason: "Refused", message });
        }

        // The pod may be an orphan because this very resource has just been deleted.
        if cluster.object.needs_adoption(pod) && reader.is_cluster_object_current(cluster).await? {
            writer.adopt(cluster, pod).await?;
        }
    }
    Ok(())
}

async fn add_metadata<K: Object>(
    cluster: &Cluster,
    writer: &mut Writer,
    object: &K,
    wanted: &InheritedMetadataSpec,
    action: &'static str,
) -> Result<(), PodsError> {
    if contains_all(object.labels(), &wanted.labels)
        && contains_all(object.annotations(), &wanted.annotations)
    {
        return Ok(());
    }

    let metadata = json!({"labels": wanted.labels, "annotations": wanted.annotations});
    writer.patch_metadata(cluster, object, metadata, action).await
}

fn contains_all(present: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(key, value)| present.get(key) == Some(value))
}

/// What pods inherit. A value that the spec sets for pods alone takes precedence.
fn inherited_by_pods(spec: &ClusterSpec) -> InheritedMetadataSpec {
    let mut all = spec.inherited_metadata();
    let Some(template) = &spec.pod_template else { return all };

    for (inherited, own) in
        [(&mut all.labels, &template.labels), (&mut all.annotations, &template.annotations)]
    {
        for (key, value) in inherited {
            if let Some(own) = own.get(key) {
                value.clone_from(own);
            }
        }
    }
    all
}

/// What claims inherit. Options for Argo CD are completed with those that protect a volume, which
/// they would overwrite otherwise.
fn inherited_by_claims(spec: &ClusterSpec) -> InheritedMetadataSpec {
    let mut all = spec.inherited_metadata();
    if let Some(options) = all.annotations.get_mut(SYNC_OPTIONS_ANNOTATION)
        && let Some(complete) = complete_sync_options(options)
    {
        *options = complete;
    }
    all
}
