//! Creates the self-signed certificates of `auto-tls` and `peer-auto-tls`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rcgen::{CertificateParams, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, date_time_ymd};

use super::context::unix_time;
use super::files::read_key_pair;
use super::{KeyPairFiles, TlsError, TlsFile};

const YEAR: Duration = Duration::from_hours(365 * 24);
/// A certificate that is valid for less than this is not used again.
const MIN_TIME_LEFT: Duration = Duration::from_hours(30 * 24);
/// A new certificate is valid from this long ago, for clients whose clocks are behind.
const CLOCK_TOLERANCE: Duration = Duration::from_hours(1);

/// A self-signed certificate that is wanted.
#[derive(Clone, Debug)]
pub struct SelfSigned {
    /// The setting that asks for it, for errors.
    pub setting: &'static str,
    /// The common name of its subject.
    pub common_name: &'static str,
    /// The host names and IP addresses for which it is valid.
    pub hosts: Vec<String>,
    /// How long it is valid, at most [`SelfSigned::MAX_YEARS`].
    pub years: u32,
}

impl SelfSigned {
    /// The longest validity. The dates of a certificate have four digits for the year.
    pub const MAX_YEARS: u32 = 1000;

    /// Returns the files `cert.pem` and `key.pem` in `dir`. They are written anew if they are
    /// missing or damaged, lack a host, or expire soon. So a crash while writing needs no repair.
    ///
    /// # Errors
    ///
    /// The files cannot be written.
    pub fn find_or_create(&self, dir: &Path) -> Result<KeyPairFiles, TlsError> {
        let file = |name| TlsFile { setting: self.setting, path: dir.join(name) };
        let files = KeyPairFiles { certificate: file("cert.pem"), key: file("key.pem") };
        let is_usable = read_key_pair(&files).is_ok_and(|pair| {
            let has_host = |host: &String| match host.parse::<IpAddr>() {
                Ok(address) => pair.fields.ip_addresses.contains(&address),
                Err(_) => pair.fields.dns_names.contains(&host.to_ascii_lowercase()),
            };
            pair.fields.not_before <= unix_time()
                && pair.fields.not_after > unix_time() + MIN_TIME_LEFT
                && self.hosts.iter().all(has_host)
        });
        if !is_usable {
            self.create(dir, &files).map_err(|error| {
                let what = format!("no certificate can be written to {}: {error}", dir.display());
                TlsError::new(self.setting, true, what)
            })?;
            let path = files.certificate.path.display();
            tracing::info!(%path, "created a self-signed certificate for {}", self.setting);
        }
        Ok(files)
    }

    fn create(&self, dir: &Path, files: &KeyPairFiles) -> io::Result<()> {
        let mut params = CertificateParams::new(self.hosts.clone()).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::CommonName, self.common_name);
        let now = date_time_ymd(1970, 1, 1) + unix_time();
        params.not_before = now - CLOCK_TOLERANCE;
        params.not_after = now + YEAR * self.years;
        // rcgen's default is P-384, with which a handshake takes several times as long.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let certificate = params.self_signed(&key).map_err(io::Error::other)?;

        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        options.open(&files.key.path)?.write_all(key.serialize_pem().as_bytes())?;
        fs::write(&files.certificate.path, certificate.pem())
    }
}
