//! Makes the Kubernetes objects of a cluster from its spec and the places of its nodes, which are
//! their pod names and volumes. Pure: nothing is read from or written to the API server here.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Service, ServiceAccount};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use quorate_cluster::render::{self, NodeConfig};
use quorate_cluster::spec::{ClusterSpec, Engine, InheritedMetadataSpec, Storage};
use quorate_cluster::tls::TlsMode;
use quorate_cluster::{Founding, FoundingId, MemberId, NodeName};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha1::{Digest, Sha1};

use super::argo_cd::missing_argo_cd_annotations;
use super::template::NODE_HOME;
use crate::cluster::Cluster;
use crate::names::{
    CLUSTER_LABEL, FOUNDING_ID_ANNOTATION, FOUNDING_NODES_ANNOTATION, NODE_LABEL, ObjectNames,
    PLACE_ANNOTATION, ROLE_LABEL, STAGE_ANNOTATION, STATE_PORT, TOKEN_ANNOTATION, client_ports,
    metrics_port, peer_port,
};
use crate::resource::ClusterObject;
use crate::resource::status::NodePlace;

/// Why an object could not be made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BuildError {
    /// A part of the spec that is passed on to Kubernetes does not have the form that Kubernetes
    /// demands.
    #[error("the spec makes no {kind} that Kubernetes knows")]
    Form {
        /// The kind of the object.
        kind: &'static str,
        /// The part that does not fit.
        source: serde_json::Error,
    },
    /// A setting cannot be written into the configuration.
    #[error("the configuration cannot be written down")]
    Config(#[from] render::RenderError),
}

/// Makes the objects of one cluster.
#[derive(Clone, Debug)]
pub(crate) struct ObjectBuilder<'a> {
    pub(crate) names: &'a ObjectNames,
    pub(crate) object: &'a ClusterObject,
    /// The spec of `object`, without a change that was rolled back.
    pub(crate) spec: &'a ClusterSpec,
    /// The image of Quorate. It is used for members too if the spec names no image.
    pub(crate) node_image: &'a str,
}

/// What one start of a node needs beside its configuration.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PodStart {
    pub(crate) founding: Option<FoundingId>,
    pub(crate) member: Option<MemberId>,
    pub(crate) replaces: Option<MemberId>,
    /// Whether the member is still a learner.
    pub(crate) is_learner: bool,
    /// Whether the node has never had a pod before.
    pub(crate) is_first: bool,
}

impl ObjectBuilder<'_> {
    /// The builder for the objects that a cluster should have now.
    pub(crate) fn of(cluster: &Cluster) -> ObjectBuilder<'_> {
        let (spec, node_image) = match &cluster.fallback {
            Some(fallback) => (&fallback.spec, &fallback.node_image),
            None => (&cluster.object.spec, &cluster.node_image),
        };
        ObjectBuilder { names: &cluster.names, object: &cluster.object, spec, node_image }
    }

    pub(crate) fn spec(&self) -> &ClusterSpec {
        self.spec
    }

    pub(crate) fn metadata(&self, name: &str) -> Value {
        self.metadata_inheriting(name, self.spec().inherited_metadata())
    }

    pub(crate) fn metadata_inheriting(
        &self,
        name: &str,
        inherited: InheritedMetadataSpec,
    ) -> Value {
        let mut labels = inherited.labels;
        labels.extend(self.names.labels());
        json!({
            "name": name,
            "namespace": self.names.namespace,
            "labels": labels,
            "annotations": Some(inherited.annotations).filter(|all| !all.is_empty()),
            "ownerReferences": [self.owner_reference()],
        })
    }

    /// The labels of every object of the cluster.
    fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.spec().inherited_metadata().labels;
        labels.extend(self.names.labels());
        labels
    }

    pub(crate) fn owner_reference(&self) -> Value {
        json!({
            "apiVersion": self.object.api_version,
            "kind": self.object.kind,
            "name": self.names.cluster,
            "uid": self.object.metadata.uid,
            // Without a controller, `kubectl drain` refuses to delete the pods.
            "controller": true,
            "blockOwnerDeletion": true,
        })
    }

    /// The headless Service that gives each pod a host name. It includes pods that are not ready,
    /// because members that are starting must find each other.
    pub(crate) fn peer_service(&self) -> Result<Service, BuildError> {
        let mut ports = vec![
            json!({"name": "peer", "port": peer_port(self.spec()), "protocol": "TCP"}),
            json!({"name": "state", "port": STATE_PORT, "protocol": "TCP"}),
        ];
        ports.extend(self.client_service_ports());

        to_object(
            "Service",
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": self.metadata(&self.names.peer_service()),
                "spec": {
                    "clusterIP": "None",
                    "publishNotReadyAddresses": true,
                    "selector": {CLUSTER_LABEL: self.names.cluster},
                    "ports": ports,
                },
            }),
        )
    }

    /// The Service that clients connect to. It selects voters only: a learner refuses nearly all
    /// requests, and the readiness probe of an upstream etcd succeeds on a learner too.
    pub(crate) fn client_service(&self) -> Result<Service, BuildError> {
        let service = self.spec().client_service.clone().unwrap_or_default();
        let mut metadata = self.metadata(&self.names.client_service());
        for (key, value) in service.annotations {
            metadata["annotations"][key] = json!(value);
        }

        to_object(
            "Service",
            json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": metadata,
                "spec": {
                    "type": service.kind.unwrap_or_default(),
                    "selector": {CLUSTER_LABEL: self.names.cluster, ROLE_LABEL: "voter"},
                    "ports": self.client_service_ports().collect::<Vec<_>>(),
                },
            }),
        )
    }

    fn client_service_ports(&self) -> impl Iterator<Item = Value> {
        let ports = client_ports(self.spec()).into_iter().enumerate();
        ports.map(|(at, port)| {
            let name = if at == 0 { "client".to_owned() } else { format!("client-{at}") };
            json!({"name": name, "port": port, "protocol": "TCP"})
        })
    }

    /// The pods' service account. It has no permissions, and its token is not mounted.
    pub(crate) fn service_account(&self) -> Result<ServiceAccount, BuildError> {
        to_object(
            "ServiceAccount",
            json!({
                "apiVersion": "v1", "kind": "ServiceAccount",
                "metadata": self.metadata(&self.names.service_account()),
                "automountServiceAccountToken": false,
            }),
        )
    }

    /// The budget that keeps this many voters from being evicted (safety 23). A voter that runs and
    /// is not ready may be evicted only while enough others are ready. With the policy
    /// `AlwaysAllow`, all voters could be evicted at once while there is no leader.
    pub(crate) fn disruption_budget(
        &self,
        min_available: usize,
    ) -> Result<PodDisruptionBudget, BuildError> {
        to_object(
            "PodDisruptionBudget",
            json!({
                "apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
                "metadata": self.metadata(&self.names.cluster),
                "spec": {
                    "minAvailable": min_available,
                    "unhealthyPodEvictionPolicy": "IfHealthyBudget",
                    "selector": {"matchLabels": {
                        CLUSTER_LABEL: self.names.cluster,
                        ROLE_LABEL: "voter",
                    }},
                },
            }),
        )
    }

    /// A volume claim; `None` if the data is stored in the pod. It has no owner reference, because
    /// `deletionPolicy` decides whether it outlives the cluster.
    pub(crate) fn volume_claim(
        &self,
        node: &NodeName,
        place: &NodePlace,
        token: &str,
        founding: Option<&Founding>,
    ) -> Result<Option<PersistentVolumeClaim>, BuildError> {
        let Some(name) = &place.volume else { return Ok(None) };
        let Storage::Volume(claim) = self.spec().storage() else { return Ok(None) };

        let nodes = founding.map(|founding| json!(founding.nodes).to_string());
        let mut labels = self.labels();
        labels.insert(NODE_LABEL.to_owned(), node.0.clone());

        let mut annotations = self.spec().inherited_metadata().annotations;
        annotations.extend(missing_argo_cd_annotations(&annotations));
        let mut annotations = json!(annotations);
        let tls = self.object.status.as_ref().and_then(|status| status.tls.as_ref());
        for (key, value) in [
            (STAGE_ANNOTATION, json!(tls.map(|tls| json!(tls.stage).to_string()))),
            (PLACE_ANNOTATION, json!(place.pod)),
            (TOKEN_ANNOTATION, json!(token)),
            (FOUNDING_ID_ANNOTATION, json!(founding.map(|founding| founding.id.to_string()))),
            (FOUNDING_NODES_ANNOTATION, json!(nodes)),
        ] {
            annotations[key] = value;
        }

        to_object(
            "PersistentVolumeClaim",
            json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {
                    "name": name,
                    "namespace": self.names.namespace,
                    "labels": labels,
                    "annotations": annotations,
                },
                "spec": {
                    "accessModes": claim.access_modes,
                    "storageClassName": claim.storage_class_name,
                    "resources": {"requests": {"storage": claim.size}},
                },
            }),
        )
        .map(Some)
    }

    /// A node's configuration in its pod. It listens on all addresses, as every node does that
    /// advertises a host name.
    pub(crate) fn pod_config(&self, mut config: NodeConfig) -> NodeConfig {
        // The kubelet's probes cannot present a client certificate. On the client port of etcd 3.5,
        // each would log a request of the v2 API, at which 3.6 panics (`HandleHealthForV2`).
        let is_upstream = self.spec().engine() == Engine::Etcd;
        if config.client_tls_mode() == TlsMode::Required || is_upstream {
            let url = format!("http://0.0.0.0:{}", metrics_port(self.spec()));
            config.extra.insert("listen-metrics-urls".to_owned(), url);
        }
        NodeConfig { data_dir: format!("{NODE_HOME}/data"), ..config }
    }

    /// The ConfigMap with the configuration of one start. Its name contains the pod name and a
    /// digest of the content (safety 25).
    pub(crate) fn config_map(
        &self,
        place: &NodePlace,
        config: &NodeConfig,
    ) -> Result<ConfigMap, BuildError> {
        let data: BTreeMap<_, _> = config
            .settings()
            .into_iter()
            .map(|(flag, value)| (render::env_name(&flag), value))
            .collect();
        let name = format!("{}-{}", place.pod, hex_digest(&json!(data)));

        to_object(
            "ConfigMap",
            json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": self.metadata(&name),
                "immutable": true,
                "data": data,
            }),
        )
    }
}

/// Eight hex digits that depend on the content.
pub(crate) fn hex_digest(content: &Value) -> String {
    let hash = Sha1::digest(content.to_string());
    let first = hash.iter().take(4).fold(0_u32, |sum, byte| sum << 8 | u32::from(*byte));
    format!("{first:08x}")
}

/// Removes all fields that are null. Kubernetes uses the default for a field that is absent, but
/// may reject null.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key, without_nulls(value)))
            .collect(),
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        value => value,
    }
}

pub(crate) fn to_object<T: DeserializeOwned>(
    kind: &'static str,
    value: Value,
) -> Result<T, BuildError> {
    serde_json::from_value(without_nulls(value)).map_err(|source| BuildError::Form { kind, source })
}
