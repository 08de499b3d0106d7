//! Reads Secrets, and the bundles of certificates in them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::Secret;
use quorate_io::tls::managed::{BundleName, Bundles};

use super::Reader;
use crate::cluster::Cluster;
use crate::error::PodsError;
use crate::names::secret_name;
use crate::objects::certificates::bundle_of;

/// The Secrets of the bundles that exist.
pub(crate) struct StoredSecrets(pub(crate) BTreeMap<BundleName, Secret>);

impl StoredSecrets {
    pub(crate) fn bundles(&self) -> Bundles {
        Bundles(self.0.iter().map(|(name, secret)| (name.clone(), bundle_of(secret))).collect())
    }
}

pub(crate) async fn read_secret(reader: &Reader, name: &str) -> Result<Option<Secret>, PodsError> {
    reader.get(name, "read a Secret").await
}

pub(crate) async fn read_bundles(
    cluster: &Cluster,
    reader: &Reader,
    names: BTreeSet<BundleName>,
) -> Result<StoredSecrets, PodsError> {
    let mut secrets = BTreeMap::new();
    for bundle in names {
        // With another issuer, a Secret of this name may well be the CA of that issuer.
        if bundle == BundleName::Ca && !cluster.object.spec.tls_issuer().is_own() {
            continue;
        }

        let name = secret_name(&cluster.names.cluster, &bundle);
        let Some(secret) = read_secret(reader, &name).await? else { continue };
        cluster.object.check_ownership(&secret)?;
        secrets.insert(bundle, secret);
    }
    Ok(StoredSecrets(secrets))
}
