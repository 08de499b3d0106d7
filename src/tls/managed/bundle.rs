//! Bundles: the sets of PEM files in which a cluster's certificates are stored. A bundle is a Secret
//! on Kubernetes, and a directory elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use super::authority::AUTHORITY_FILE;
use super::rotation::FORMER_CAS_FILE;
use super::{Authority, CertificateError};
use crate::cluster::tls::{CA_FILE, PEER_COMMON_NAME, PEER_FILE, SERVER_FILE};
use crate::tls::certificate::{CertificateFields, fingerprint, format_time};
use crate::tls::context::Credentials;
use crate::tls::files::{KeyPair, parse_certificates, parse_key_pair, pem_text};
use crate::tls::verify::Verifier;
use crate::tls::{KeyPairFiles, Tls, TlsFile, TlsSettings, failure};

/// The file with a certificate and its intermediate CAs, as Kubernetes and cert-manager name it.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with its private key.
pub const KEY_FILE: &str = "tls.key";

/// The bundles of a cluster. They are stored in this order, so that a CA's key is persisted before
/// anything depends on it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BundleName {
    /// The cluster's own CA with its key.
    Ca,
    /// What the members read.
    Members,
    /// For the reconciler and the backup job.
    Root,
    /// For applications, as long as there are no users.
    Client,
    /// For this user.
    User(String),
}

/// What a certificate is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// The client ports.
    Server,
    /// Both ends of a connection between members.
    Peer,
    /// The user root.
    Root,
    /// A client that is no user. It has no common name, because etcd's JSON gateway refuses one.
    Client,
    /// This user.
    User(String),
}

impl Purpose {
    /// The common name in such a certificate.
    pub fn common_name(&self) -> Option<&str> {
        match self {
            Purpose::Server | Purpose::Client => None,
            Purpose::Peer => Some(PEER_COMMON_NAME),
            Purpose::Root => Some("root"),
            Purpose::User(name) => Some(name),
        }
    }

    /// Whether a port presents such a certificate.
    pub fn is_for_port(&self) -> bool {
        matches!(self, Purpose::Server | Purpose::Peer)
    }

    /// The bundle that has such a certificate, and the files of the certificate and its key.
    pub(super) fn location(&self) -> (BundleName, [&'static str; 2]) {
        let files = [CERTIFICATE_FILE, KEY_FILE];
        match self {
            Purpose::Server => (BundleName::Members, [SERVER_FILE; 2]),
            Purpose::Peer => (BundleName::Members, [PEER_FILE; 2]),
            Purpose::Root => (BundleName::Root, files),
            Purpose::Client => (BundleName::Client, files),
            Purpose::User(name) => (BundleName::User(name.clone()), files),
        }
    }
}

/// The texts of files, by their names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Bundle(pub BTreeMap<String, String>);

impl fmt::Debug for Bundle {
    /// Leaves out the contents, which include private keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Bundle {
    /// All files that a bundle can have. Others beside them are left alone.
    pub const FILE_NAMES: [&str; 7] = [
        AUTHORITY_FILE,
        CA_FILE,
        CERTIFICATE_FILE,
        FORMER_CAS_FILE,
        KEY_FILE,
        PEER_FILE,
        SERVER_FILE,
    ];

    /// Adds a file in any encoding. Go reads PEM only without indentation and byte order marks.
    pub fn add_file(&mut self, name: &str, content: &[u8]) {
        self.0.insert(name.to_owned(), format!("{}\n", pem_text(content).trim()));
    }

    pub(super) fn text(&self, name: &str) -> Result<&str, String> {
        self.0.get(name).map(String::as_str).ok_or_else(|| format!("{name} is missing; add it"))
    }

    pub(super) fn cas(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        let text = self.text(CA_FILE)?.as_bytes();
        parse_certificates(&label(CA_FILE), text).map_err(|it| it.without_setting())
    }

    pub(super) fn leaf(&self, [certificate, key]: [&str; 2]) -> Result<Leaf, String> {
        let files = KeyPairFiles { certificate: label(certificate), key: label(key) };
        let (certificate, key) = (self.text(certificate)?, self.text(key)?);
        let pair = parse_key_pair(&files, certificate.as_bytes(), key.as_bytes());
        Ok(Leaf { pair: pair.map_err(|it| it.without_setting())?, key: key.to_owned() })
    }

    pub(super) fn set_leaf(&mut self, [certificate, key]: [&str; 2], leaf: &Leaf) {
        let chain = to_pem(leaf.chain());
        // The key may have come in one file with the certificates.
        let blocks = leaf.key.split("-----BEGIN ").skip(1);
        let blocks = blocks.filter(|it| !it.starts_with("CERTIFICATE"));
        let key_text: String = blocks.flat_map(|it| ["-----BEGIN ", it]).collect();
        if certificate == key {
            self.add_file(key, (chain + &key_text).as_bytes());
        } else {
            self.add_file(certificate, chain.as_bytes());
            self.add_file(key, key_text.as_bytes());
        }
    }
}

fn label(name: &str) -> TlsFile {
    TlsFile { setting: "file", path: name.into() }
}

pub(super) fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    let mut text = String::new();
    for certificate in certificates {
        text.push_str("-----BEGIN CERTIFICATE-----\n");
        for line in certificate.chunks(48) {
            BASE64_STANDARD.encode_string(line, &mut text);
            text.push('\n');
        }
        text.push_str("-----END CERTIFICATE-----\n");
    }
    text
}

/// The bundles that exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bundles(pub BTreeMap<BundleName, Bundle>);

impl Bundles {
    /// Adds the bundles of the members and of root from `former` if they have been deleted. If the CA
    /// is gone too, only they tell what the running members trust.
    #[must_use]
    pub fn completed_from(&self, former: &Bundles) -> Bundles {
        let mut all = former.clone();
        all.0.retain(|name, _| matches!(name, BundleName::Members | BundleName::Root));
        all.0.extend(self.0.clone());
        all
    }

    /// Whether the cluster has a CA of its own, and the members trust it.
    pub fn trusts_own_ca(&self) -> bool {
        matches!(Authority::of(self), Ok(Some(it)) if self.trusted_cas().contains(&it.certificate))
    }

    pub(super) fn leaf(&self, purpose: &Purpose) -> Option<Leaf> {
        let (name, files) = purpose.location();
        self.0.get(&name)?.leaf(files).ok()
    }

    /// The CAs that the members are to trust. If their bundle is lost, that of root has a copy.
    pub(super) fn trusted_cas(&self) -> Vec<CertificateDer<'static>> {
        let cas = |name| self.0.get(&name)?.cas().ok();
        cas(BundleName::Members).or_else(|| cas(BundleName::Root)).unwrap_or_default()
    }

    /// The fingerprints of the CAs that the members are to trust.
    pub fn ca_fingerprints(&self) -> BTreeSet<String> {
        self.trusted_cas().iter().map(|it| fingerprint(it)).collect()
    }

    /// When the first certificate or CA expires that the cluster depends on, since the Unix epoch
    /// and as in RFC 3339.
    pub fn next_expiry(&self) -> Option<(Duration, String)> {
        let cas = self.trusted_cas();
        let purposes = [Purpose::Server, Purpose::Peer, Purpose::Root];
        let first = purposes.iter().filter_map(|it| self.leaf(it)?.expiry(it, &cas)).min()?;
        Some((first, format_time(first.as_secs())))
    }

    /// Opens connections with one of the certificates. With `server_name`, servers are verified
    /// under that name and not under the host in their URL.
    ///
    /// # Errors
    ///
    /// The certificate or the CAs are missing or damaged.
    pub fn connector(
        &self,
        purpose: &Purpose,
        server_name: Option<String>,
    ) -> Result<Tls, CertificateError> {
        self.to_tls(purpose, TlsSettings { server_name, ..TlsSettings::default() })
    }

    /// Accepts clients of the cluster's CAs, with the certificate of the peer ports. Connections to
    /// the `plain_text_addresses` may also be plain text.
    ///
    /// # Errors
    ///
    /// As [`Bundles::connector`].
    pub fn acceptor(&self, plain_text_addresses: Vec<SocketAddr>) -> Result<Tls, CertificateError> {
        self.to_tls(&Purpose::Peer, TlsSettings { plain_text_addresses, ..TlsSettings::default() })
    }

    fn to_tls(&self, purpose: &Purpose, settings: TlsSettings) -> Result<Tls, CertificateError> {
        let missing = || CertificateError("the cluster has no certificates yet".to_owned());
        let verifier = Verifier::trusting(&self.trusted_cas()).ok_or_else(missing)?;
        let pair = self.leaf(purpose).ok_or_else(missing)?.pair;
        let credentials = Credentials {
            server_pair: purpose.is_for_port().then(|| pair.clone()),
            client_pair: Some(pair),
            verifier: Arc::new(verifier),
            ..Credentials::default()
        };
        Ok(Tls::new(settings, credentials))
    }
}

/// A certificate with its intermediate CAs and its key.
#[derive(Clone)]
pub(super) struct Leaf {
    pub(super) pair: KeyPair,
    key: String,
}

impl Leaf {
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.pair.certified_key.cert
    }

    /// Verifies the certificate as the other end of a connection would, except for its hosts.
    pub(super) fn verify(
        &self,
        purpose: &Purpose,
        cas: &[CertificateDer<'static>],
        now: Duration,
    ) -> Result<(), String> {
        let verifier = Verifier::trusting(cas).ok_or("no usable CA is given")?;
        let (leaf, issuers) = self.chain().split_first().ok_or("there is no certificate")?;
        let (now, describe) = (UnixTime::since_unix_epoch(now), |it| failure::describe(&it));
        if purpose.is_for_port() {
            let name = self.pair.fields.hosts().iter().find_map(|it| example_name(it));
            let name = name.ok_or("the certificate has no subject alternative name")?;
            verifier.verify_server_cert(leaf, issuers, &name, &[], now).map_err(describe)?;
        }
        if *purpose != Purpose::Server {
            verifier.verify_client_cert(leaf, issuers, now).map_err(describe)?;
        }
        Ok(())
    }

    /// Whether the certificate is valid for this host, or for all that this wildcard stands for.
    pub(super) fn covers(&self, host: &str) -> bool {
        let parsed = self.chain().first().and_then(|it| it.try_into().ok());
        let pair = parsed.zip(example_name(host));
        pair.is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
    }

    /// The last second in which the certificate is accepted. An intermediate CA or the root may
    /// expire before the certificate does, and Go checks the dates of both.
    fn expiry(&self, purpose: &Purpose, cas: &[CertificateDer<'static>]) -> Option<Duration> {
        let end_of = |it: &CertificateDer<'_>| Some(CertificateFields::parse(it).ok()?.not_after);
        let ends: BTreeSet<_> = self.chain().iter().chain(cas).filter_map(end_of).collect();
        ends.into_iter().rev().filter(|end| *end <= self.pair.fields.not_after).find(|end| {
            let valid: Vec<_> = cas.iter().filter(|it| end_of(it) >= Some(*end)).cloned().collect();
            self.verify(purpose, &valid, *end).is_ok()
        })
    }
}

fn example_name(host: &str) -> Option<ServerName<'static>> {
    ServerName::try_from(host.replace('*', "any-member")).ok()
}
