//! Stores the bundles of a cluster's certificates in Secrets, and gets certificates from Secrets of
//! the user or of cert-manager.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::ResourceExt;
use quorate_cluster::spec::{CertManagerSpec, DeletionPolicy, TlsSecretsSpec};
use quorate_io::clock::Clock;
use quorate_io::tls::managed::{
    Bundle, BundleName, Bundles, CertificateError, CertificateRequest, Issuer, Purpose,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::build::{hex_digest, to_object};
use super::naming::ObjectNames;
use super::ownership::NameTaken;
use super::supporting_objects::is_applied;
use super::volumes::missing_argo_cd_annotations;
use super::{PodExecutor, PodsError, with_retries};

/// After how long the Certificates are applied again, in case somebody has deleted one.
const REAPPLY_MS: u64 = 3_600_000;

/// The key of a client's Secret that has the URL to connect to.
const ENDPOINTS_KEY: &str = "endpoints";

/// On a Secret that cert-manager has filled: the name of its Certificate.
const CERTIFICATE_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// A Certificate of cert-manager.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Certificate {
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

/// The Secrets of the bundles that exist.
pub(super) struct StoredSecrets(BTreeMap<BundleName, Secret>);

impl StoredSecrets {
    pub(super) fn bundles(&self) -> Bundles {
        Bundles(self.0.iter().map(|(name, secret)| (name.clone(), bundle_of(secret))).collect())
    }
}

/// The certificates and keys in a Secret.
pub fn bundle_of(secret: &Secret) -> Bundle {
    let mut bundle = Bundle::default();
    for (name, content) in secret.data.iter().flatten() {
        if Bundle::FILE_NAMES.contains(&name.as_str()) {
            bundle.add_file(name, &content.0);
        }
    }
    bundle
}

/// The name of the Secret that has a bundle of this cluster.
pub fn secret_name(cluster: &str, bundle: &BundleName) -> String {
    match bundle {
        BundleName::Ca => format!("{cluster}-ca"),
        BundleName::Members => format!("{cluster}-tls"),
        BundleName::Root => format!("{cluster}-root"),
        BundleName::Client => format!("{cluster}-client"),
        BundleName::User(user) => format!("{cluster}-user-{user}"),
    }
}

impl ObjectNames {
    /// The name of a Certificate of cert-manager, and of the Secret that it fills.
    fn certificate(&self, purpose: &Purpose) -> String {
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

impl PodsError {
    /// What keeps a cluster from getting its certificates until a person acts, and what to do.
    pub(super) fn lasting_reason(&self) -> Option<String> {
        if let PodsError::Certificates(_) | PodsError::NameTaken(_) = self {
            return Some(self.to_string());
        }
        let fix = "give the operator the roles of its release, or change the quota or policy";
        Some(format!("{self}: {}; {fix}", self.rejection_message()?))
    }
}

impl PodExecutor {
    pub(super) async fn read_secret(&self, name: &str) -> Result<Option<Secret>, PodsError> {
        let api = self.api::<Secret>();
        with_retries(|| api.get_opt(name)).await.map_err(PodsError::api_error("read a Secret"))
    }

    pub(super) async fn read_bundles(
        &self,
        names: BTreeSet<BundleName>,
    ) -> Result<StoredSecrets, PodsError> {
        let mut secrets = BTreeMap::new();
        for bundle in names {
            // With another issuer, a Secret of this name may well be the CA of that issuer.
            if bundle == BundleName::Ca && !self.object.spec.tls_issuer().is_own() {
                continue;
            }
            let name = secret_name(&self.names.cluster, &bundle);
            let Some(secret) = self.read_secret(&name).await? else { continue };
            self.object.check_ownership(&secret)?;
            secrets.insert(bundle, secret);
        }
        Ok(StoredSecrets(secrets))
    }

    /// Writes the Secrets that differ from the `stored` ones. A write fails if somebody has changed
    /// the Secret since it was read, so two operators never create two CAs.
    pub(super) async fn write_bundles(
        &mut self,
        bundles: &Bundles,
        stored: &StoredSecrets,
    ) -> Result<(), PodsError> {
        for (bundle_name, bundle) in &bundles.0 {
            let name = secret_name(&self.names.cluster, bundle_name);
            let mut secret: Secret = to_object(
                "Secret",
                json!({"metadata": self.builder().metadata(&name), "stringData": bundle.0}),
            )?;
            self.complete_client_secret(bundle_name, &mut secret);
            // The CA stays with the volumes, so that clients can go on with their certificates if
            // the resource is created again.
            if *bundle_name == BundleName::Ca
                && self.object.spec.deletion_policy() == DeletionPolicy::Retain
            {
                secret.metadata.owner_references = None;
                let protection = missing_argo_cd_annotations(secret.annotations());
                secret.annotations_mut().extend(protection);
            }
            if let Some(live) = stored.0.get(bundle_name) {
                if bundle_of(live) == *bundle
                    && secret.data.iter().flatten().all(|(key, value)| {
                        live.data.as_ref().is_some_and(|it| it.get(key) == Some(value))
                    })
                    && live.owner_references() == secret.owner_references()
                    && is_applied(&json!(secret.metadata), &json!(live.metadata))
                {
                    continue;
                }
                secret.metadata.resource_version = live.resource_version();
                secret.metadata.owner_references.get_or_insert_default();
                self.patch(live, json!(secret), "write a Secret").await?;
            } else {
                self.create(&secret, "write a Secret").await?;
            }
        }
        Ok(())
    }

    /// Adds to the Secret of a client where to connect, and its metadata from `spec.clientSecrets`.
    fn complete_client_secret(&self, bundle: &BundleName, secret: &mut Secret) {
        let user = match bundle {
            BundleName::Client => None,
            BundleName::User(user) => Some(user),
            BundleName::Ca | BundleName::Members | BundleName::Root => return,
        };
        let url = self.names.client_url(&self.object.spec, true);
        secret.data = Some([(ENDPOINTS_KEY.to_owned(), ByteString(url.into_bytes()))].into());
        let mut entries = self.object.spec.client_secrets.iter();
        let Some(entry) = entries.find(|it| it.user.as_ref() == user) else { return };
        secret.labels_mut().extend(entry.labels.clone());
        // An empty map would differ from what the API server returns.
        if !entry.annotations.is_empty() {
            secret.annotations_mut().extend(entry.annotations.clone());
        }
    }

    /// Reads what the issuer in the spec has to offer.
    pub(super) async fn read_issuer(
        &mut self,
        request: &CertificateRequest,
        replaces: Option<String>,
    ) -> Result<Issuer, PodsError> {
        let issuer = self.object.spec.tls_issuer();
        let names = if let Some(TlsSecretsSpec { server, peer, root }) = issuer.secrets {
            vec![(Purpose::Server, server), (Purpose::Peer, peer), (Purpose::Root, root)]
        } else if let Some(cert_manager) = &issuer.cert_manager {
            self.apply_certificates(cert_manager, request).await?;
            request.purposes().iter().map(|it| (it.clone(), self.names.certificate(it))).collect()
        } else {
            return Ok(Issuer::Own { replaces });
        };
        let mut given = BTreeMap::new();
        for (purpose, name) in names {
            let secret = self.read_secret(&name).await?.ok_or_else(|| {
                CertificateError(if issuer.cert_manager.is_some() {
                    format!(
                        "cert-manager has not issued {name} yet; if this lasts, see why with: \
                         kubectl describe certificate,certificaterequest {name} -n {}",
                        self.names.namespace
                    )
                } else {
                    format!("there is no Secret {name}; create it with tls.crt, tls.key and ca.crt")
                })
            })?;
            given.insert(purpose, (format!("the Secret {name}"), bundle_of(&secret)));
        }
        Ok(Issuer::External(given))
    }

    async fn apply_certificates(
        &mut self,
        issuer: &CertManagerSpec,
        request: &CertificateRequest,
    ) -> Result<(), PodsError> {
        let purposes = request.purposes();
        let objects: Vec<_> =
            purposes.iter().map(|it| self.certificate_object(issuer, it, request)).collect();
        let (digest, now) = (hex_digest(&json!(objects)), Clock.steady_now());
        let applied = self.tls.certificates_applied.as_ref();
        if applied.is_some_and(|(then, at)| *then == digest && now.since(*at) < REAPPLY_MS)
            && self.tls.certificates.error().is_none()
        {
            return Ok(());
        }
        for object in objects {
            let certificate: Certificate = to_object("Certificate", object)?;
            let Err(error) = self.apply_certificate(&certificate).await else { continue };
            let what = match error.api_status() {
                Some(status) if status.code == 404 => {
                    "cert-manager is not installed; install it, or choose another issuer".to_owned()
                }
                // A webhook that is down must not keep the operator from repairing members.
                Some(status) => format!(
                    "the Certificate {} was refused: {}; check cert-manager and the issuer",
                    certificate.name_any(),
                    status.message
                ),
                None => return Err(error),
            };
            return Err(CertificateError(what).into());
        }
        self.tls.certificates_applied = Some((digest, now));
        Ok(())
    }

    async fn apply_certificate(&mut self, certificate: &Certificate) -> Result<(), PodsError> {
        let (api, name) = (self.api::<Certificate>(), certificate.name_any());
        let live = with_retries(|| api.get_opt(&name)).await;
        let live = live.map_err(PodsError::api_error("read a Certificate"))?;
        // cert-manager overwrites whatever Secret a Certificate names.
        if live.is_none()
            && let Some(secret) = self.read_secret(&name).await?
            && secret.annotations().get(CERTIFICATE_ANNOTATION) != Some(&name)
        {
            return Err(NameTaken::by(&secret).into());
        }
        self.apply(certificate, live.as_ref(), "apply a Certificate").await
    }

    fn certificate_object(
        &self,
        issuer: &CertManagerSpec,
        purpose: &Purpose,
        request: &CertificateRequest,
    ) -> Value {
        let name = self.names.certificate(purpose);
        json!({
            "apiVersion": "cert-manager.io/v1", "kind": "Certificate",
            "metadata": self.builder().metadata(&name),
            "spec": certificate_spec(&name, issuer, purpose, request.hosts(purpose)),
        })
    }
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
