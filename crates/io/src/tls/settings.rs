//! Which files and rules one set of TLS connections uses.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::ProtocolOptions;

/// A setting or a file that cannot be used. The text names the setting and says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}={value}: {what}")]
pub struct TlsError {
    setting: String,
    value: String,
    what: String,
}

impl TlsError {
    /// An error about this value of a setting.
    pub fn new(setting: &str, value: impl Display, what: impl Display) -> TlsError {
        TlsError { setting: setting.to_owned(), value: value.to_string(), what: what.to_string() }
    }

    /// The setting that the error is about.
    pub fn setting(&self) -> &str {
        &self.setting
    }

    /// The text for a file that no setting names.
    pub fn without_setting(&self) -> String {
        format!("{}: {}", self.value, self.what)
    }
}

/// A file with certificates, a key or a revocation list.
#[derive(Clone, Debug)]
pub struct TlsFile {
    /// The setting or flag that names the file, for errors.
    pub setting: &'static str,
    /// The path of the file.
    pub path: PathBuf,
}

impl TlsFile {
    /// Reads the file.
    ///
    /// # Errors
    ///
    /// It cannot be read, is no regular file, or is larger than 4 MiB.
    pub fn read(&self) -> Result<Vec<u8>, TlsError> {
        super::files::read_bytes(self)
    }

    /// An error about this file.
    pub fn error(&self, what: impl Display) -> TlsError {
        TlsError::new(self.setting, self.path.display(), what)
    }
}

/// The files of a certificate and of its private key. They may be the same file.
#[derive(Clone, Debug)]
pub struct KeyPairFiles {
    /// The certificate, followed by those of its intermediate CAs.
    pub certificate: TlsFile,
    /// The private key.
    pub key: TlsFile,
}

/// The names of which the other side's certificate must have one.
#[derive(Clone, Debug, Default)]
pub enum AllowedNames {
    /// Every name is accepted.
    #[default]
    Any,
    /// The common name of the subject must equal one of these.
    CommonNames(Vec<String>),
    /// The certificate must be valid for one of these host names or IP addresses.
    Hosts(Vec<String>),
}

/// Which certificates of servers are trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerTrust {
    /// Those of the CAs in the CA files, or of the system's CAs if there is no such file.
    #[default]
    CaFilesOrSystem,
    /// Those of the CAs in the CA files, and those of the system's CAs.
    CaFilesAndSystem,
    /// All. The connection is encrypted, but the server is not authenticated.
    Unverified,
}

/// The files and rules for accepting and opening connections.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// The certificate for accepted connections. Without one, none can be accepted.
    pub server_pair: Option<KeyPairFiles>,
    /// The certificates for opened connections. The first that is valid for client authentication
    /// is used, or else the first.
    pub client_pairs: Vec<KeyPairFiles>,
    /// The trusted CAs. If there is such a file, every client needs a certificate.
    pub ca_files: Vec<TlsFile>,
    /// The revocation list, for the certificates of both clients and servers.
    pub crl_file: Option<TlsFile>,
    /// The names that the certificates of both clients and servers must have.
    pub allowed_names: AllowedNames,
    /// Whether a client must connect from an address that its certificate names, if it names any.
    pub checks_source_address: bool,
    /// Whether a client may connect without a certificate although there are CAs.
    pub admits_anonymous: bool,
    /// Which servers are trusted.
    pub server_trust: ServerTrust,
    /// The name under which servers are verified, instead of the host in their URL.
    pub server_name: Option<String>,
    /// The listen addresses that serve plain text as well.
    pub plain_text_addresses: Vec<SocketAddr>,
    /// The versions and cipher suites.
    pub protocol: ProtocolOptions,
}

impl TlsSettings {
    /// All files that these settings name.
    pub(super) fn files(&self) -> impl Iterator<Item = &TlsFile> {
        let pairs = self.server_pair.iter().chain(&self.client_pairs);
        pairs.flat_map(|it| [&it.certificate, &it.key]).chain(&self.ca_files).chain(&self.crl_file)
    }
}
