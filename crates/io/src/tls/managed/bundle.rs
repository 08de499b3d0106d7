//! Bundles: the sets of PEM files in which a cluster's certificates are stored. A bundle is a Secret
//! on Kubernetes, and a directory elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pem::{EncodeConfig, LineEnding, Pem};
use quorate_types::tls::{CA_FILE, PEER_COMMON_NAME, PEER_FILE, PeerRules, SERVER_FILE};
use rustls::pki_types::{CertificateDer, UnixTime};

use super::authority::AUTHORITY_FILE;
use super::rotation::FORMER_CAS_FILE;
use super::{Authority, CertificateError};
use crate::tls::certificate::fingerprint;
use crate::tls::context::Credentials;
use crate::tls::files::{KeyPair, parse_intact_certificates, parse_key_pair, pem_text};
use crate::tls::review::log_ca_warnings;
use crate::tls::trust::Usage;
use crate::tls::verify::{Verifier, parse_all};
use crate::tls::{AllowedNames, KeyPairFiles, Tls, TlsFile, TlsSettings, failure};

/// The file with a certificate and its intermediate CAs, as Kubernetes and cert-manager name it.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// The file with its private key.
pub const KEY_FILE: &str = "tls.key";
/// The file in the members' bundle with the [`PeerRules`] of an adopted cluster.
const PEER_RULES_FILE: &str = "peer-rules.json";
const PEER_RULES_FORMAT: u64 = 1;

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

    /// The bundle that has such a certificate.
    pub fn bundle(&self) -> BundleName {
        self.location().0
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
    pub const FILE_NAMES: [&str; 8] = [
        AUTHORITY_FILE,
        CA_FILE,
        CERTIFICATE_FILE,
        FORMER_CAS_FILE,
        KEY_FILE,
        PEER_FILE,
        PEER_RULES_FILE,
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
        parse_intact_certificates(&label(CA_FILE), text).map_err(|it| it.without_setting())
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
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let blocks = certificates.iter().map(|it| Pem::new("CERTIFICATE", it.to_vec()));
    blocks.map(|it| pem::encode_config(&it, config)).collect()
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

    /// `None` if peers are known by their common name, which is also the safe reading of a damaged file, or of
    /// a newer one.
    fn peer_rules(&self) -> Option<PeerRules> {
        let file: serde_json::Value =
            self.0.get(&BundleName::Members)?.0.get(PEER_RULES_FILE)?.parse().ok()?;
        let is_known = file["format"].as_u64().is_none_or(|it| it <= PEER_RULES_FORMAT);
        serde_json::from_value(file).ok().filter(|_| is_known)
    }

    pub(super) fn set_peer_rules(&mut self, rules: Option<&PeerRules>) {
        if self.peer_rules().as_ref() != rules {
            let members = self.0.entry(BundleName::Members).or_default();
            let mut file = serde_json::json!(rules);
            file["format"] = PEER_RULES_FORMAT.into();
            members.add_file(PEER_RULES_FILE, file.to_string().as_bytes());
        }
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

    /// The CAs that applications are given, and that the members do not trust.
    pub(super) fn roots_of_applications(&self) -> Vec<CertificateDer<'static>> {
        let trusted = self.trusted_cas();
        let given = self.0.get(&BundleName::Client).and_then(|bundle| bundle.cas().ok());
        given.into_iter().flatten().filter(|ca| !trusted.contains(ca)).collect()
    }

    /// The fingerprints of the CAs that the members are to trust.
    pub fn ca_fingerprints(&self) -> BTreeSet<String> {
        self.trusted_cas().iter().map(|it| fingerprint(it)).collect()
    }

    /// Why the certificate for this purpose would be refused; `None` also if it is not stored yet.
    pub fn find_fault(&self, purpose: &Purpose, now: Duration) -> Option<String> {
        let (bundle, files) = purpose.location();
        let bundle = self.0.get(&bundle).filter(|it| it.0.contains_key(files[0]))?;
        let checked = bundle.leaf(files).and_then(|leaf| {
            leaf.verify(purpose, &self.trusted_cas(), now)?;
            if self.peer_rules().is_some() { Ok(()) } else { leaf.check_common_name(purpose) }
        });
        checked.err()
    }

    /// Whether there is a server certificate, and it is not valid for this host.
    pub fn does_server_lack_name(&self, host: &str) -> bool {
        self.leaf(&Purpose::Server).is_some_and(|it| !it.pair.fields.is_valid_for(host))
    }

    /// Logs which of the trusted CAs cannot sign certificates, once for each.
    pub fn log_ca_warnings(&self, now: Duration) {
        log_ca_warnings(&parse_all(&self.trusted_cas()), now);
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

    /// Accepts the same clients as the peer ports do, and with their certificate. Connections to
    /// the `plain_text_addresses` may also be plain text.
    ///
    /// # Errors
    ///
    /// As [`Bundles::connector`].
    pub fn acceptor(&self, plain_text_addresses: Vec<SocketAddr>) -> Result<Tls, CertificateError> {
        let checks_source_address = self.peer_rules().is_some_and(|it| it.checks_source_address);
        self.to_tls(
            &Purpose::Peer,
            TlsSettings { checks_source_address, plain_text_addresses, ..TlsSettings::default() },
        )
    }

    fn to_tls(&self, purpose: &Purpose, settings: TlsSettings) -> Result<Tls, CertificateError> {
        let missing = || CertificateError("the cluster has no certificates yet".to_owned());
        let mut verifier = Verifier::trusting(&self.trusted_cas()).ok_or_else(missing)?;
        if *purpose == Purpose::Peer {
            verifier.allowed_names = match self.peer_rules() {
                // The same CAs sign the certificates of applications.
                None => AllowedNames::CommonNames(vec![PEER_COMMON_NAME.to_owned()]),
                Some(it) if !it.common_names.is_empty() => {
                    AllowedNames::CommonNames(it.common_names)
                }
                Some(it) if !it.hosts.is_empty() => AllowedNames::Hosts(it.hosts),
                Some(_) => AllowedNames::Any,
            };
        }
        let pair = self.leaf(purpose).map(|it| it.pair);
        // An adopted cluster has no certificate for root if its clients need none.
        if pair.is_none() && (purpose.is_for_port() || self.peer_rules().is_none()) {
            return Err(missing());
        }
        let credentials = Credentials {
            server_pair: pair.clone().filter(|_| purpose.is_for_port()),
            client_pair: pair,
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
        let (leaf, now) = (&self.pair.fields, UnixTime::since_unix_epoch(now));
        let verify = |usage| {
            let verified = verifier.verify(leaf, &self.chain()[1..], usage, now);
            verified.map_err(|error| failure::describe(&error.into()))
        };
        if purpose.is_for_port() {
            if leaf.hosts().is_empty() {
                return Err("the certificate has no subject alternative name".to_owned());
            }
            verify(Usage::Server)?;
        }
        if *purpose != Purpose::Server {
            verify(Usage::Client)?;
        }
        Ok(())
    }

    /// The CAs that have signed this certificate itself: those among `cas`, or else those in its chain.
    /// There is one if it is valid for `cas`.
    pub(super) fn find_signers(
        &self,
        purpose: &Purpose,
        cas: &[CertificateDer<'static>],
        now: Duration,
    ) -> Vec<CertificateDer<'static>> {
        let usage = if *purpose == Purpose::Server { Usage::Server } else { Usage::Client };
        let now = UnixTime::since_unix_epoch(now);
        let has_signed = |ca: &&CertificateDer<'static>| {
            Verifier::trusting(std::slice::from_ref(*ca))
                .is_some_and(|verifier| verifier.verify(&self.pair.fields, &[], usage, now).is_ok())
        };

        let candidates =
            if cas.iter().any(|ca| has_signed(&ca)) { cas } else { &self.chain()[1..] };
        candidates.iter().filter(has_signed).cloned().collect()
    }

    pub(super) fn check_common_name(&self, purpose: &Purpose) -> Result<(), String> {
        let found = self.pair.fields.common_name();
        match purpose.common_name() {
            Some(name) if name != found => {
                Err(format!("the certificate has the common name {found:?}; issue it for {name}"))
            }
            _ if found == PEER_COMMON_NAME && !purpose.is_for_port() => {
                Err(format!("{found} is the common name of the members; choose another"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_peer_rules(
        &self,
        PeerRules { common_names, hosts, .. }: &PeerRules,
    ) -> Result<(), String> {
        let fields = &self.pair.fields;
        let is_allowed = common_names.iter().any(|it| it == fields.common_name())
            || hosts.iter().any(|it| fields.is_valid_for(it));
        let allowed = [&common_names[..], hosts].concat().join(" or ");
        if is_allowed || allowed.is_empty() {
            return Ok(());
        }
        Err(format!("the peers would refuse the certificate; issue it for {allowed}"))
    }
}
