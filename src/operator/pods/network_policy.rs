//! Applies the `NetworkPolicy` of `spec.networkPolicy`, or deletes it.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use quorate_cluster::spec::{NetworkPolicySpec, SpecError};
use serde_json::json;

use super::act::has_status_code;
use super::build::{BuildError, to_object};
use super::naming::{BACKUP_LABEL, CLUSTER_LABEL, client_ports, metrics_port};
use super::{PodExecutor, PodsError};

impl PodExecutor {
    /// A refusal is only reported, because the members do not depend on the policy.
    pub(super) async fn reconcile_network_policy(&mut self) -> Result<(), PodsError> {
        let name = format!("{}-members", self.names.cluster);
        let result = match &self.object.spec.network_policy {
            Some(spec) => self.apply_if_changed(&self.network_policy(&name, spec)?).await,
            None => self.delete_network_policy(&name).await,
        };
        let refusal = result.as_ref().err().and_then(PodsError::rejection_message);
        let fix = "correct this field, or give the operator the permissions of its chart";
        self.problems.refused_network_policy =
            refusal.map(|why| SpecError::at("spec.networkPolicy", why, fix));
        if refusal.is_some() { Ok(()) } else { result }
    }

    fn network_policy(
        &self,
        name: &str,
        spec: &NetworkPolicySpec,
    ) -> Result<NetworkPolicy, BuildError> {
        let (cluster, operator) = (&self.names.cluster, self.clients.kube.default_namespace());
        let trusted = json!([
            {"podSelector": {"matchLabels": {CLUSTER_LABEL: cluster}}},
            {"podSelector": {"matchLabels": {BACKUP_LABEL: cluster}}},
            {
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": operator}},
                "podSelector": {"matchLabels": {"app.kubernetes.io/name": "quorate-operator"}},
            },
        ]);
        let clients = if spec.clients.is_empty() {
            json!([{"podSelector": {}}])
        } else {
            json!(spec.clients)
        };
        let ports =
            client_ports(&self.object.spec).into_iter().chain([metrics_port(&self.object.spec)]);
        let ports: Vec<_> = ports.map(|it| json!({"port": it, "protocol": "TCP"})).collect();
        let spec = json!({
            "podSelector": {"matchLabels": {CLUSTER_LABEL: cluster}},
            "policyTypes": ["Ingress"],
            "ingress": [{"from": trusted}, {"from": clients, "ports": ports}],
        });
        to_object("NetworkPolicy", json!({"metadata": self.builder().metadata(name), "spec": spec}))
    }

    /// Looks once for each generation of the spec, and leaves a person's policy of this name alone.
    async fn delete_network_policy(&mut self, name: &str) -> Result<(), PodsError> {
        let generation = self.object.metadata.generation;
        if self.cache.supporting_objects_applied.is_some_and(|it| it.0.generation == generation) {
            return Ok(());
        }
        let api = self.api::<NetworkPolicy>();
        let policy = match api.get_opt(name).await {
            // An older installation lacks the permission, and so has never made a policy.
            Err(error) if has_status_code(&error, 403) => None,
            found => found.map_err(PodsError::api_error("read the network policy"))?,
        };
        if let Some(own) = policy.filter(|it| self.object.owns(it)) {
            self.delete(&own, "delete the network policy").await?;
        }
        Ok(())
    }
}
