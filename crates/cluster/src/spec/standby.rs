//! `spec.standby`, which makes a new cluster follow another one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::backup::check_schedule;
use super::check::{CheckResult, SpecTarget, check_absolute_path};
use super::kubernetes::check_entry_count;
use super::store::check_optional_name;
use super::{ClusterSpec, Engine, SpecError};
use crate::checked_url;
use crate::tls::TlsMode;

/// The cluster that a standby follows, which is called its source.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct StandbySpec {
    /// The client URL of each member of the source. They have to work while it is not ready, so name no
    /// load balancer.
    #[schemars(length(min = 1, max = 16), inner(length(min = 1, max = 512)))]
    pub endpoints: Vec<String>,
    /// A Secret with what the source needs of `ca.crt`, `tls.crt`, `tls.key`, `password` and `username`,
    /// for a user with the role root. Kubernetes only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub credentials_secret: Option<String>,
    /// The absolute path of a directory with those files, on each host. Not on Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 4096))]
    pub credentials_dir: Option<String>,
    /// Each member calls the source with its own peer certificate, and trusts its own CA, instead of the
    /// `ca.crt`, `tls.crt` and `tls.key` of those credentials. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub use_own_certificate: Option<bool>,
    /// `ReadOnly` serves reads and watches from the copy. `Relay` passes all connections on to the
    /// source until the promotion. Default: `ReadOnly`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clients: Option<StandbyClients>,
    /// Confirms that no client uses the relay any more. Until then it goes on, even if `clients` or all of
    /// `standby` is taken out of the spec. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_relay: Option<bool>,
    /// Copies and serves the keys although this cluster lets in clients or peers without a certificate, and
    /// the source does not. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_weaker_protection: Option<bool>,
    /// When the hashes of both clusters are compared, as in cron and in UTC. Default: `0 * * * *`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub compare_schedule: Option<String>,
}

/// What a standby does with its clients.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[schemars(inline)]
#[allow(missing_docs, reason = "descriptions of variants make a schema that Kubernetes refuses")]
pub enum StandbyClients {
    ReadOnly,
    Relay,
}

impl StandbySpec {
    /// Where a pod has the Secret with the credentials.
    pub const SECRET_DIR: &str = "/etc/quorate/source";

    /// Whether clients are passed on to the source.
    pub fn relays(&self) -> bool {
        self.clients == Some(StandbyClients::Relay)
    }

    /// The settings of each node.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (String, String)> {
        let mounted = self.credentials_secret.as_ref().map(|_| Self::SECRET_DIR.to_owned());
        let flag = |is_set: bool| is_set.then(|| "true".to_owned());
        [
            ("standby-endpoints", Some(self.endpoints.join(","))),
            ("standby-credentials-dir", mounted.or(self.credentials_dir.clone())),
            ("standby-use-own-certificate", flag(self.use_own_certificate == Some(true))),
            ("standby-relay", flag(self.relays())),
            ("standby-allow-weaker-protection", flag(self.allow_weaker_protection == Some(true))),
            ("standby-compare-schedule", self.compare_schedule.clone()),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }

    /// An endpoint as it is dialled.
    ///
    /// # Errors
    ///
    /// How to write it. The text does not quote it, because it may have a password in it.
    pub fn checked_endpoint(url: &str) -> Result<String, &'static str> {
        let url = checked_url(url.trim().trim_end_matches('/'), 2379).ok();
        url.filter(|it| it.starts_with("http") && !it.contains(['@', ',']))
            .ok_or("a URL such as https://10.0.0.1:2379, without credentials")
    }

    pub(super) fn check(&self, spec: &ClusterSpec) -> CheckResult {
        if spec.engine() == Engine::Etcd {
            return Err(SpecError::at(
                "spec.standby",
                "an upstream etcd cannot be a standby",
                "leave out spec.engine, or use spec.restore",
            ));
        }
        if spec.restore.is_some() || spec.hosts.as_ref().is_some_and(|it| it.adopt.is_some()) {
            return Err(SpecError::at(
                "spec.standby",
                "a standby gets all its data from its source",
                "leave out spec.restore and spec.hosts.adopt",
            ));
        }
        if self.relays() && self.end_relay == Some(true) {
            return Err(SpecError::at(
                "spec.standby.endRelay",
                "this contradicts clients: Relay",
                "write clients: ReadOnly, or leave out endRelay",
            ));
        }
        let has_peer_tls = spec.tls_goal().is_some_and(|it| it.peer == TlsMode::Required);
        if self.use_own_certificate == Some(true) && (!has_peer_tls || spec.tls_issuer().is_own()) {
            return Err(SpecError::at(
                "spec.standby.useOwnCertificate",
                "the members need peer certificates of a CA that the source trusts",
                "name their issuer in spec.tls, or leave this out",
            ));
        }
        let path = "spec.standby.endpoints";
        if self.endpoints.is_empty() {
            return Err(SpecError::at(
                path,
                "there is none",
                "list the client URL of each member of the source",
            ));
        }
        check_entry_count(path, self.endpoints.len(), 16)?;
        for (at, url) in self.endpoints.iter().enumerate() {
            Self::checked_endpoint(url).map_err(|form| {
                SpecError::at(
                    format!("{path}[{at}]"),
                    "this is no client URL",
                    format!("write {form}"),
                )
            })?;
        }
        check_optional_name("spec.standby.credentialsSecret", self.credentials_secret.as_deref())?;
        check_absolute_path("spec.standby.credentialsDir", self.credentials_dir.as_deref())?;
        check_schedule("spec.standby.compareSchedule", self.compare_schedule.as_deref())
    }

    pub(super) fn check_platform(&self, target: SpecTarget) -> CheckResult {
        let (secret, dir) = (self.credentials_secret.is_some(), self.credentials_dir.is_some());
        target.check_alternatives(
            "spec.standby",
            ("credentialsSecret", secret),
            ("credentialsDir", dir),
        )
    }
}
