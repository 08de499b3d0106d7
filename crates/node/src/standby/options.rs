//! The settings of a standby, and the credentials for its source.

use std::path::PathBuf;
use std::time::Duration;

use quorate_client::{Client, Credentials};
use quorate_cluster::render::NodeConfig;
use quorate_cluster::spec::StandbySpec;
use quorate_cluster::text::decode_text;
use quorate_cluster::time::Schedule;
use quorate_cluster::{SettingError, Timestamp};
use quorate_io::tls::{KeyPairFiles, Tls, TlsFile, TlsSettings};

use super::protection::OwnPorts;
use super::{Result, fail};
use crate::listen_urls::socket_address;

const CREDENTIALS_DIR: &str = "standby-credentials-dir";
const FILES: [&str; 5] = ["ca.crt", "tls.crt", "tls.key", "username", "password"];
/// The settings whose files take the place of the first [`FILES`] with `standby-use-own-certificate`.
const PEER_FILES: [&str; 3] = ["peer-trusted-ca-file", "peer-cert-file", "peer-key-file"];
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings whose names begin with `standby-`.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub(crate) struct StandbyOptions {
    pub(super) endpoints: Vec<String>,
    credentials_dir: Option<PathBuf>,
    /// The files of [`PEER_FILES`]; empty unless the source is called with them.
    peer_files: Vec<TlsFile>,
    pub(super) relays: bool,
    pub(super) compare_schedule: Schedule,
    /// Whether the reconciler can still log in once the source's users apply.
    pub(super) has_certificate_users: bool,
    pub(super) ports: OwnPorts,
    pub(super) allows_weaker_protection: bool,
    /// The certificate of this member's client port.
    pub(super) own_certificate: Option<TlsFile>,
    /// The URLs that this member advertises to clients.
    pub(super) own_urls: Vec<String>,
    /// Whether this member shares its source's certificates, and has a loopback address for clients besides
    /// the one that it advertises, as beside kubeadm's etcd.
    pub(super) serves_local_clients: bool,
}

/// The content of each of [`FILES`] that exists.
#[derive(Default, PartialEq, Eq)]
pub(super) struct CredentialFiles([Option<Vec<u8>>; 5]);

impl StandbyOptions {
    /// `None` without `standby-endpoints`.
    pub(crate) fn read(config: &NodeConfig) -> Result<Option<Self>, SettingError> {
        let settings = &config.extra;
        let get = |name| settings.get(name).map(String::as_str).filter(|it| !it.is_empty());
        let Some(urls) = get("standby-endpoints") else {
            // The node would otherwise serve as an empty cluster of its own.
            let other = settings.iter().find(|(name, it)| {
                name.starts_with("standby-") && !matches!(it.as_str(), "" | "false")
            });
            return other.map_or(Ok(None), |(name, it)| {
                Err(SettingError::bad_value(name, it, "possible without standby-endpoints"))
            });
        };
        let endpoint = |url: &str| {
            let shown = url.rsplit('@').next().unwrap_or_default();
            StandbySpec::checked_endpoint(url)
                .map_err(|form| SettingError::bad_value("standby-endpoints", shown, form))
        };
        let schedule = get("standby-compare-schedule").unwrap_or("0 * * * *");
        let invalid = |_| {
            SettingError::bad_value(
                "standby-compare-schedule",
                schedule,
                "a schedule such as \"0 * * * *\"",
            )
        };
        let peer_file = |setting| Some(TlsFile { setting, path: get(setting)?.into() });
        let uses_own_certificate = get("standby-use-own-certificate") == Some("true");
        let peer_files = PEER_FILES.into_iter().filter(|_| uses_own_certificate).map(peer_file);
        let is_loopback = |url: &String| socket_address(url).is_ok_and(|it| it.ip().is_loopback());
        Ok(Some(StandbyOptions {
            // The settings of a spec are checked before its TLS is added to them, so this is no error.
            peer_files: peer_files.collect::<Option<_>>().unwrap_or_default(),
            serves_local_clients: uses_own_certificate
                && config.listen_client_urls.iter().any(is_loopback)
                && !config.advertise_client_urls.iter().any(is_loopback),
            endpoints: urls.split(',').map(endpoint).collect::<Result<_, _>>()?,
            credentials_dir: get(CREDENTIALS_DIR).map(PathBuf::from),
            relays: get("standby-relay") == Some("true"),
            compare_schedule: Schedule::parse(schedule, Timestamp(0)).map_err(invalid)?,
            has_certificate_users: get("client-cert-auth") == Some("true"),
            ports: OwnPorts::of(config),
            own_certificate: get("cert-file")
                .map(|path| TlsFile { setting: "cert-file", path: path.into() }),
            own_urls: config.advertise_client_urls.clone(),
            allows_weaker_protection: get("standby-allow-weaker-protection") == Some("true"),
        }))
    }

    fn files(&self) -> [Option<TlsFile>; 5] {
        let mut peer_files = self.peer_files.iter().cloned();
        FILES.map(|name| {
            if let Some(file) = peer_files.next() {
                return Some(file);
            }
            let path = self.credentials_dir.as_ref()?.join(name);
            path.try_exists().unwrap_or(true).then_some(TlsFile { setting: CREDENTIALS_DIR, path })
        })
    }

    pub(super) fn has_certificate(&self) -> bool {
        let [_, certificate, ..] = self.files();
        certificate.is_some()
    }

    /// A client that trusts the source, and has neither a certificate nor a password.
    pub(super) fn new_client_without_credentials(&self) -> Result<Client> {
        let [ca, ..] = self.files();
        let settings = TlsSettings { ca_files: ca.into_iter().collect(), ..TlsSettings::default() };
        Ok(Client::with_tls(CALL_TIMEOUT, Tls::load(settings)?))
    }

    /// A client without a password that verifies the source under another name than that of its URL.
    pub(super) fn new_client_for_name(&self, name: &str) -> Result<Client> {
        Ok(Client::with_tls(CALL_TIMEOUT, self.load_tls(Some(name.to_owned()))?))
    }

    fn load_tls(&self, server_name: Option<String>) -> Result<Tls> {
        let [ca, certificate, key, ..] = self.files();
        let pair = certificate.zip(key).map(|(certificate, key)| KeyPairFiles { certificate, key });
        Ok(Tls::load(TlsSettings {
            client_pairs: pair.into_iter().collect(),
            ca_files: ca.into_iter().collect(),
            server_name,
            ..TlsSettings::default()
        })?)
    }

    pub(super) fn read_credentials(&self) -> Result<CredentialFiles> {
        let mut read = CredentialFiles::default();
        for (content, file) in read.0.iter_mut().zip(self.files()) {
            *content = file.map(|it| it.read()).transpose()?;
        }
        match &self.credentials_dir {
            Some(dir) if read == CredentialFiles::default() => fail(format!(
                "{} has none of {}; check the directory or Secret that spec.standby names",
                dir.display(),
                FILES.join(", ")
            )),
            _ => Ok(read),
        }
    }

    pub(super) fn new_client(
        &self,
        CredentialFiles([.., user, password]): &CredentialFiles,
    ) -> Result<Client> {
        let [_, certificate, key, ..] = self.files();
        if certificate.is_some() != key.is_some() || user.is_some() && password.is_none() {
            return fail(
                "the credentials of spec.standby are incomplete; tls.crt needs tls.key, and username needs password",
            );
        }
        let tls = self.load_tls(None)?;

        let user = credential_text(user.as_deref().unwrap_or(b"root"))?;
        let password = password.as_deref().map(credential_text).transpose()?;
        let credentials = password.map(|password| Credentials::new(&user, password));
        Ok(Client::with_tls(CALL_TIMEOUT, tls).with_credentials(credentials))
    }
}

/// The content of the file with the username or the password, without the line break after it.
fn credential_text(bytes: &[u8]) -> Result<String> {
    let Ok(text) = decode_text(bytes) else {
        return fail("the username or password of spec.standby is not UTF-8; save it as that");
    };
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}
