//! The Certificates for cert-manager, and the Secrets for clients.

use core::net::IpAddr;
use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::ResourceExt;
use quorate_cluster::spec::CertManagerSpec;
use quorate_io::tls::managed::{BundleName, CertificateRequest, Purpose};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::naming::ObjectNames;
use crate::operator::cluster::Cluster;

/// The key of a client's Secret that has the URL to connect to.
const ENDPOINTS_KEY: &str = "endpoints";

/// A Certificate of cert-manager.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Certificate {
    api_version: String,
    kind: String,
    metadata: ObjectMeta,
    #[serde(default)]
    spec: Value,
}

impl k8s_openapi::Resource for Certificate {
    type Scope = NamespaceResourceScope;

    const API_VERSION: &'static str = "cert-manager.io/v1";
    const GROUP: &'static str = "cert-manager.io";
    const KIND: &'static str = "Certificate";
    const URL_PATH_SEGMENT: &'static str = "certificates";
    const VERSION: &'static str = "v1";
}

impl k8s_openapi::Metadata for Certificate {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

impl ObjectNames {
    /// The name of a Certificate of cert-manager, and of the Secret that it fills.
    pub(crate) fn certificate(&self, purpose: &Purpose) -> String {
        let prefix = format!("{}-issued", self.cluster);
        match purpose {
            Purpose::Server => format!("{prefix}-server"),
            Purpose::Peer => format!("{prefix}-peer"),
            Purpose::Root => format!("{prefix}-root"),
            Purpose::Client => format!("{prefix}-client"),
            Purpose::User(user) => format!("{prefix}-user-{user}"),
        }
    }
}

/// Adds to the Secret of a client where to connect, and its metadata from `spec.clientSecrets`.
pub(crate) fn complete_client_secret(cluster: &Cluster, bundle: &BundleName, secret: &mut Secret) {
    let user = match bundle {
        BundleName::Client => None,
        BundleName::User(user) => Some(user),
        BundleName::Ca | BundleName::Members | BundleName::Root => return,
    };
    let url = cluster.names.client_url(&cluster.object.spec, true);
    secret.data = Some([(ENDPOINTS_KEY.to_owned(), ByteString(url.into_bytes()))].into());
    let mut entries = cluster.object.spec.client_secrets.iter();
    let Some(entry) = entries.find(|it| it.user.as_ref() == user) else { return };
    secret.labels_mut().extend(entry.labels.clone());
    // An empty map would differ from what the API server returns.
    if !entry.annotations.is_empty() {
        secret.annotations_mut().extend(entry.annotations.clone());
    }
}

pub(crate) fn certificate_object(
    cluster: &Cluster,
    issuer: &CertManagerSpec,
    purpose: &Purpose,
    request: &CertificateRequest,
) -> Value {
    let name = cluster.names.certificate(purpose);
    json!({
        "apiVersion": "cert-manager.io/v1", "kind": "Certificate",
        "metadata": cluster.builder().metadata(&name),
        "spec": certificate_spec(&name, issuer, purpose, request.hosts(purpose)),
    })
}

/// The `spec` of a Certificate. cert-manager issues it again whenever this changes.
fn certificate_spec(
    secret: &str,
    issuer: &CertManagerSpec,
    purpose: &Purpose,
    hosts: BTreeSet<String>,
) -> Value {
    let (addresses, mut hosts): (Vec<_>, Vec<_>) =
        hosts.into_iter().partition(|it| it.parse::<IpAddr>().is_ok());
    let common_name = purpose.common_name().or(issuer.common_name.as_deref());
    if *purpose == Purpose::Client && common_name.is_none() {
        // cert-manager demands a common name or an alternative name.
        hosts.push("client.quorate.invalid".to_owned());
    }
    let mut usages = vec!["digital signature", "client auth"];
    usages.extend(purpose.is_for_port().then_some("server auth"));
    let (algorithm, bits) = issuer.key_type.unwrap_or_default().algorithm_and_bits();
    let unless_empty = |list: Vec<String>| (!list.is_empty()).then_some(list);
    json!({
        "secretName": secret,
        "issuerRef": {"name": issuer.name, "kind": issuer.kind, "group": issuer.group},
        "subject": {"organizations": ["Quorate"]},
        "commonName": common_name,
        "dnsNames": unless_empty(hosts),
        "ipAddresses": unless_empty(addresses),
        "usages": usages,
        "privateKey": {"algorithm": algorithm, "size": bits, "rotationPolicy": "Always"},
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::objects::build::to_object;

    #[test]
    fn a_certificate_has_the_key_type_and_the_common_name_that_its_issuer_needs() {
        let spec = |issuer: &Value, purpose| -> Value {
            let issuer = serde_json::from_value(issuer.clone()).unwrap();
            to_object("spec", certificate_spec("s", &issuer, &purpose, BTreeSet::new())).unwrap()
        };
        let default = spec(&json!({"name": "ca"}), Purpose::Client);
        assert_eq!(default["privateKey"]["algorithm"], "ECDSA");
        assert_eq!(default.get("commonName"), None);

        let vault = json!({"name": "vault", "keyType": "RSA-2048", "commonName": "etcd.test"});
        for (purpose, name) in [
            (Purpose::Client, "etcd.test"),
            (Purpose::Server, "etcd.test"),
            (Purpose::Root, "root"),
        ] {
            let spec = spec(&vault, purpose);
            assert_eq!(spec["commonName"], name);
            assert_eq!(spec["privateKey"]["algorithm"], "RSA");
            assert_eq!(spec["privateKey"]["size"], 2048);
            assert_eq!(spec["issuerRef"], json!({"name": "vault"}));
        }
    }
}
