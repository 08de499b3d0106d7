//! Keeps the contents of a set of TLS files, and replaces them when the files change.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_types::TlsReport;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::Semaphore;

use super::certificate::{CertificateFields, fingerprint, format_time};
use super::client_certificates::ClientCertificates;
use super::files::{FileVersion, KeyPair, read_key_pair};
use super::plain_text::{CallerGuard, PlainTextCallers};
use super::review::log_ca_warnings;
use super::trust::Usage;
use super::verify::Verifier;
use super::{TlsError, TlsSettings, failure};
use crate::clock::{Clock, Moment};

/// How often the files are checked. They are read when they have changed and then stayed the same
/// for this time, so that a CA file that is half written closes no connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the expiry of the certificates is checked.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// How many handshakes begin before other tasks run. Each takes up to several milliseconds for its
/// signature, on the thread that also sends raft's heartbeats.
const HANDSHAKES_PER_ROUND: usize = 4;

/// Accepts and opens TLS connections. Clones share their certificates.
///
/// The default has no certificate, and trusts the servers that the system's CAs have signed.
#[derive(Clone, Debug)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    settings: TlsSettings,
    credentials: Mutex<Arc<Credentials>>,
    connections: Mutex<Vec<Weak<RemoteCertificate>>>,
    handshake_turns: Semaphore,
    plain_text_callers: PlainTextCallers,
    client_certificates: ClientCertificates,
}

/// The contents of all files at one time.
#[derive(Debug, Default)]
pub(super) struct Credentials {
    pub(super) server_pair: Option<KeyPair>,
    pub(super) client_pair: Option<KeyPair>,
    pub(super) verifier: Arc<Verifier>,
    pub(super) file_versions: Vec<Option<FileVersion>>,
}

/// The certificate of the other side of an open connection.
#[derive(Debug)]
pub(super) struct RemoteCertificate {
    /// Empty for a client that needed no certificate.
    chain: Vec<CertificateDer<'static>>,
    /// `None` if the other side is the client.
    server_name: Option<ServerName<'static>>,
    verified_at: UnixTime,
    /// Why the certificate is no longer trusted, once that is so.
    pub(super) rejection: OnceLock<String>,
    /// Wakes the reader of the connection when `rejection` is set.
    pub(super) reader: AtomicWaker,
}

impl Default for Tls {
    fn default() -> Tls {
        Tls::new(TlsSettings::default(), Credentials::default())
    }
}

impl Tls {
    /// Reads the files that the settings name.
    ///
    /// # Errors
    ///
    /// The first file that cannot be read or used.
    pub fn load(settings: TlsSettings) -> Result<Tls, TlsError> {
        let credentials = Credentials::load(&settings)?;
        Ok(Tls::new(settings, credentials))
    }

    pub(super) fn new(settings: TlsSettings, credentials: Credentials) -> Tls {
        Tls(Arc::new(Shared {
            settings,
            credentials: Mutex::new(Arc::new(credentials)),
            connections: Mutex::default(),
            handshake_turns: Semaphore::new(HANDSHAKES_PER_ROUND),
            plain_text_callers: PlainTextCallers::default(),
            client_certificates: ClientCertificates::default(),
        }))
    }

    /// Whether there is a certificate with which connections can be accepted.
    pub fn can_accept(&self) -> bool {
        self.settings().server_pair.is_some()
    }

    /// The settings from which this was loaded.
    pub fn settings(&self) -> &TlsSettings {
        &self.0.settings
    }

    /// When the first of the client certificate and the last CA ends. A file may keep former CAs.
    pub fn expiry(&self) -> Option<super::Expiry> {
        let credentials = self.credentials();
        let cas = credentials.verifier.cas.iter().filter(|_| !self.settings().ca_files.is_empty());
        let last_ca = cas.map(CertificateFields::expiry).max();
        credentials.client_pair.iter().map(|it| it.fields.expiry()).chain(last_ca).min()
    }

    /// What is loaded at present, and who calls in plain text.
    pub fn report(&self) -> TlsReport {
        let credentials = self.credentials();
        let leaf = credentials.server_pair.iter().filter_map(|it| it.certified_key.cert.first());
        TlsReport {
            cas: credentials.verifier.ca_fingerprints(),
            needs_restart_for_cas: false,
            refuses_plain_text: false,
            certificates: leaf.map(|it| fingerprint(it)).collect(),
            plain_text_clients: self.0.plain_text_callers.list(),
            ending_client_certificates: self.0.client_certificates.list_ending(unix_time()),
        }
    }

    /// Whether a connection to this address of the machine may be plain text.
    pub(super) fn allows_plain_text(&self, local: SocketAddr) -> bool {
        self.settings().plain_text_addresses.iter().any(|it| {
            it.port() == local.port() && (it.ip().is_unspecified() || it.ip() == local.ip())
        })
    }

    pub(super) fn register_plain_text_caller(&self, address: IpAddr) -> CallerGuard {
        self.0.plain_text_callers.register(address)
    }

    pub(super) fn register_client_certificate(
        &self,
        address: IpAddr,
        certificate: &CertificateFields,
    ) -> Option<CallerGuard> {
        self.0.client_certificates.register(address, certificate, unix_time())
    }

    pub(super) fn credentials(&self) -> Arc<Credentials> {
        Arc::clone(&self.0.credentials.lock())
    }

    /// Lets other tasks run between handshakes if many clients connect at once.
    pub(super) async fn wait_for_handshake_turn(&self) {
        let _turn = self.0.handshake_turns.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Registers a connection whose handshake has succeeded with the credentials `used`, so that it
    /// is verified again when the files change.
    pub(super) fn register(
        &self,
        used: &Arc<Credentials>,
        chain: Option<&[CertificateDer<'static>]>,
        server_name: Option<ServerName<'static>>,
    ) -> Arc<RemoteCertificate> {
        let remote = Arc::new(RemoteCertificate {
            chain: chain.unwrap_or_default().to_vec(),
            server_name,
            verified_at: UnixTime::since_unix_epoch(unix_time()),
            rejection: OnceLock::new(),
            reader: AtomicWaker::new(),
        });
        let mut connections = self.0.connections.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|it| it.strong_count() > 0);
        }
        connections.push(Arc::downgrade(&remote));
        drop(connections);
        // The files may have been reloaded during the handshake.
        let current = self.credentials();
        if !Arc::ptr_eq(used, &current) {
            remote.verify_again(&current.verifier);
        }
        remote
    }

    /// Reloads the files whenever they change, until the future is dropped. If they cannot be used,
    /// the former contents stay in use. `purpose` names this set of files in the log. Returns at
    /// once if there are no files.
    pub async fn watch_files(self, purpose: &'static str) {
        if self.settings().files().next().is_none() {
            return;
        }
        let mut watcher = FileWatcher {
            tls: self,
            purpose,
            last_versions: Vec::new(),
            last_error: None,
            next_expiry_check: Moment::default(),
        };
        loop {
            // A slow file system, or thousands of connections to verify, must not delay raft.
            let check = tokio::task::spawn_blocking(move || {
                watcher.reload_if_changed();
                watcher.warn_of_expiry();
                watcher
            });
            let Ok(returned) = check.await else { return };
            watcher = returned;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Reads the files again, and closes the connections that are no longer trusted.
    ///
    /// # Errors
    ///
    /// As [`Tls::load`]. Nothing has changed then.
    pub fn reload(&self) -> Result<(), TlsError> {
        let current = Arc::new(Credentials::load(self.settings())?);
        let former = std::mem::replace(&mut *self.0.credentials.lock(), Arc::clone(&current));
        if current.verifier.trusts_less_than(&former.verifier) {
            let connections = self.0.connections.lock().clone();
            for remote in connections.iter().filter_map(Weak::upgrade) {
                remote.verify_again(&current.verifier);
            }
        }
        Ok(())
    }
}

impl Credentials {
    fn load(settings: &TlsSettings) -> Result<Credentials, TlsError> {
        // The versions are read first, so that a change during the load causes another one.
        let file_versions = settings.files().map(FileVersion::of).collect();
        let server_pair = settings.server_pair.as_ref().map(read_key_pair).transpose()?;
        let pairs: Vec<_> =
            settings.client_pairs.iter().map(read_key_pair).collect::<Result<_, _>>()?;
        let client_pair =
            pairs.iter().find(|it| it.fields.allows(Usage::Client)).or(pairs.first()).cloned();
        let verifier = Arc::new(Verifier::load(settings)?);
        Ok(Credentials { server_pair, client_pair, verifier, file_versions })
    }
}

impl RemoteCertificate {
    /// Verifies as of the time of the handshake, so that revoking one certificate does not close
    /// the connections of others that have expired since.
    fn verify_again(&self, verifier: &Verifier) {
        let Some((leaf, issuers)) = self.chain.split_first() else { return };
        let time = self.verified_at;
        let error = match &self.server_name {
            Some(name) => verifier.verify_server_cert(leaf, issuers, name, &[], time).err(),
            None => verifier.verify_client_cert(leaf, issuers, time).err(),
        };
        if let Some(error) = error {
            self.rejection.get_or_init(|| failure::describe(&error));
            self.reader.wake();
        }
    }
}

/// What [`Tls::watch_files`] remembers between two checks.
struct FileWatcher {
    tls: Tls,
    purpose: &'static str,
    last_versions: Vec<Option<FileVersion>>,
    last_error: Option<TlsError>,
    next_expiry_check: Moment,
}

impl FileWatcher {
    fn reload_if_changed(&mut self) {
        let versions: Vec<_> = self.tls.settings().files().map(FileVersion::of).collect();
        let is_stable = versions == self.last_versions;
        self.last_versions = versions;
        if !is_stable || self.last_versions == self.tls.credentials().file_versions {
            return;
        }
        let (purpose, error) = (self.purpose, self.tls.reload().err());
        match &error {
            None => {
                tracing::info!("reloaded the TLS files for {purpose}");
                self.next_expiry_check = Moment::default();
            }
            Some(cause) if error != self.last_error => {
                tracing::error!("the former TLS files for {purpose} stay in use: {cause}");
            }
            Some(_) => {}
        }
        self.last_error = error;
    }

    fn warn_of_expiry(&mut self) {
        if Clock.monotonic() < self.next_expiry_check {
            return;
        }
        self.next_expiry_check = Clock.monotonic().plus(EXPIRY_CHECK_INTERVAL);
        let credentials = self.tls.credentials();
        let mut pairs: Vec<_> =
            credentials.server_pair.iter().chain(&credentials.client_pair).collect();
        pairs.dedup_by(|a, b| a.file.path == b.file.path);
        let (purpose, now) = (self.purpose, unix_time());
        for KeyPair { fields, file, .. } in pairs {
            if let Some(expiry) = describe_near_expiry(fields, now) {
                let what = format!("the certificate for {purpose} {expiry}; replace it");
                tracing::warn!("{}", file.error(what));
            }
        }
        log_ca_warnings(&credentials.verifier.cas, now);
        for ca in credentials.verifier.cas.iter().filter(|it| now <= it.not_after) {
            if let Some(expiry) = describe_near_expiry(ca, now) {
                tracing::warn!("the CA {} for {purpose} {expiry}; replace it", ca.label());
            }
        }
    }
}

fn describe_near_expiry(certificate: &CertificateFields, now: Duration) -> Option<String> {
    let verb = if now >= certificate.not_after { "expired" } else { "expires" };
    (now >= certificate.renew_by())
        .then(|| format!("{verb} at {}", format_time(certificate.not_after.as_secs())))
}

/// The time since the Unix epoch.
pub(super) fn unix_time() -> Duration {
    Duration::from_millis(Clock.now().0)
}
