//! Stores the bundles of a cluster's certificates in Secrets, and gets certificates from Secrets of
//! the user or of cert-manager.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use quorate_cluster::spec::{CertManagerSpec, DeletionPolicy, TlsSecretsSpec};
use quorate_io::clock::Clock;
use quorate_io::tls::managed::{
    BundleName, Bundles, CertificateError, CertificateRequest, Issuer, Purpose,
};
use serde_json::json;

use super::Writer;
use crate::cluster::Cluster;
use crate::error::PodsError;
use crate::memory::ClusterTls;
use crate::memory::problems::{Notice, Problems};
use crate::names::secret_name;
use crate::objects::argo_cd::missing_argo_cd_annotations;
use crate::objects::build::{hex_digest, to_object};
use crate::objects::certificates::{
    Certificate, bundle_of, certificate_object, complete_client_secret, secret_files,
};
use crate::objects::privileged_secrets::{metadata_for, removal_of_inherited};
use crate::objects::supporting::is_applied;
use crate::read::Reader;
use crate::read::secrets::{StoredSecrets, read_secret};
use crate::resource::ownership::NameTaken;

/// After how long the Certificates are applied again, in case somebody has deleted one.
const REAPPLY_MS: u64 = 3_600_000;

/// On a Secret that cert-manager has filled: the name of its Certificate.
const CERTIFICATE_ANNOTATION: &str = "cert-manager.io/certificate-name";

/// Writes the Secrets that differ from the `stored` ones. A write fails if somebody has changed
/// the Secret since it was read, so two operators never create two CAs.
pub(crate) async fn write_bundles(
    cluster: &Cluster,
    writer: &mut Writer,
    bundles: &Bundles,
    stored: &StoredSecrets,
    problems: &mut Problems,
) -> Result<(), PodsError> {
    for (bundle_name, bundle) in &bundles.0 {
        let name = secret_name(&cluster.names.cluster, bundle_name);
        let live = stored.0.get(bundle_name);

        // An immutable Secret goes without the entries for other programs, because the refusal to add them
        // would stop all renewals.
        let is_immutable = live.is_some_and(|secret| secret.immutable == Some(true));
        let files = if is_immutable { bundle.clone() } else { secret_files(bundle_name, bundle) };
        let mut secret: Secret = to_object(
            "Secret",
            json!({"metadata": metadata_for(cluster, bundle_name, &name), "stringData": files.0}),
        )?;
        complete_client_secret(cluster, bundle_name, &mut secret);
        if is_immutable {
            secret.data = None;
        }

        // The CA stays with the volumes, so that clients can go on with their certificates if
        // the resource is created again.
        if *bundle_name == BundleName::Ca
            && cluster.object.spec.deletion_policy() == DeletionPolicy::Retain
        {
            secret.metadata.owner_references = None;
            let protection = missing_argo_cd_annotations(secret.annotations());
            secret.annotations_mut().extend(protection);
        }

        let Some(live) = live else {
            writer.create(&secret, "write a Secret").await?;
            continue;
        };

        let removal = removal_of_inherited(cluster, bundle_name, &secret, live);
        let has_data = secret.data.iter().flatten().all(|(key, value)| {
            live.data.as_ref().is_some_and(|data| data.get(key) == Some(value))
        });
        let is_current = bundle_of(live) == files
            && has_data
            && live.owner_references() == secret.owner_references()
            && is_applied(&json!(secret.metadata), &json!(live.metadata));
        if !is_current {
            secret.metadata.resource_version = live.resource_version();
            secret.metadata.owner_references.get_or_insert_default();
            writer.patch(cluster, live, json!(secret), "write a Secret").await?;
        }

        // This is a write of its own, so that a policy that requires a label stops no renewal.
        if let Some(removal) = removal
            && let Err(error) =
                writer.patch_metadata(cluster, live, removal, "write a Secret").await
        {
            let Some(why) = error.rejection_message() else { return Err(error) };
            let message = format!(
                "the Secret {name} keeps inherited metadata, which may have it copied: {why}; name \
                 the keys that it needs in spec.inheritedMetadata.onPrivilegedSecrets"
            );
            problems.notice.get_or_insert(Notice { reason: "Refused", message });
        }
    }
    Ok(())
}

/// Reads what the issuer in the spec has to offer.
pub(crate) async fn read_issuer(
    cluster: &Cluster,
    tls: &mut ClusterTls,
    reader: &Reader,
    writer: &mut Writer,
    request: &CertificateRequest,
    replaces: Option<String>,
) -> Result<Issuer, PodsError> {
    let issuer = cluster.object.spec.tls_issuer();
    let names = if let Some(TlsSecretsSpec { server, peer, root }) = issuer.secrets {
        vec![(Purpose::Server, server), (Purpose::Peer, peer), (Purpose::Root, root)]
    } else if let Some(cert_manager) = &issuer.cert_manager {
        apply_certificates(cluster, tls, reader, writer, cert_manager, request).await?;
        request
            .purposes()
            .iter()
            .map(|purpose| (purpose.clone(), cluster.names.certificate(purpose)))
            .collect()
    } else {
        return Ok(Issuer::Own { replaces });
    };

    let mut given = BTreeMap::new();
    for (purpose, name) in names {
        let secret = read_secret(reader, &name).await?.ok_or_else(|| {
            CertificateError(if issuer.cert_manager.is_some() {
                format!(
                    "cert-manager has not issued {name} yet; if this lasts, see why with: \
                     kubectl describe certificate,certificaterequest {name} -n {}",
                    cluster.names.namespace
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
    cluster: &Cluster,
    tls: &mut ClusterTls,
    reader: &Reader,
    writer: &mut Writer,
    issuer: &CertManagerSpec,
    request: &CertificateRequest,
) -> Result<(), PodsError> {
    let purposes = request.purposes();
    let objects: Vec<_> = purposes
        .iter()
        .map(|purpose| certificate_object(cluster, issuer, purpose, request))
        .collect();

    let digest = hex_digest(&json!(objects));
    let now = Clock.steady_now();
    let applied = tls.certificates_applied.as_ref();
    let is_recent =
        applied.is_some_and(|(then, at)| *then == digest && now.since(*at) < REAPPLY_MS);
    if is_recent && tls.certificates.error().is_none() {
        return Ok(());
    }

    for object in objects {
        let certificate: Certificate = to_object("Certificate", object)?;
        let Err(error) = apply_certificate(cluster, reader, writer, &certificate).await else {
            continue;
        };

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

    tls.certificates_applied = Some((digest, now));
    Ok(())
}

async fn apply_certificate(
    cluster: &Cluster,
    reader: &Reader,
    writer: &mut Writer,
    certificate: &Certificate,
) -> Result<(), PodsError> {
    let name = certificate.name_any();
    let live = reader.get::<Certificate>(&name, "read a Certificate").await?;

    // cert-manager overwrites whatever Secret a Certificate names.
    if live.is_none()
        && let Some(secret) = read_secret(reader, &name).await?
        && secret.annotations().get(CERTIFICATE_ANNOTATION) != Some(&name)
    {
        return Err(NameTaken::by(&secret).into());
    }

    writer.apply(cluster, certificate, live.as_ref(), "apply a Certificate").await
}
