//! Decides whether the certificate of the other side is accepted. [`super::trust`] verifies the
//! chain. This file adds the server's name, and etcd's revocation list and allowed names.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::certificate::{CertificateFields, fingerprint};
use super::signature::ALGORITHMS;
use super::trust::{Refusal, Usage, verify_chain};
use super::{AllowedNames, ServerTrust, TlsError, TlsSettings, files};

/// The CAs of the operating system. Most processes never need them, so they are read on first use.
static SYSTEM_CAS: LazyLock<Vec<CertificateFields>> =
    LazyLock::new(|| parse_all(&rustls_native_certs::load_native_certs().certs));

/// Verifies the certificates of clients and of servers.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// The certificates in the CA files; empty only if there is no such file.
    pub(super) cas: Vec<CertificateFields>,
    ca_fingerprints: BTreeSet<String>,
    ca_subjects: Vec<DistinguishedName>,
    revoked_serials: BTreeSet<Vec<u8>>,
    pub(super) allowed_names: AllowedNames,
    server_trust: ServerTrust,
    admits_anonymous: bool,
}

impl Verifier {
    pub(super) fn load(settings: &TlsSettings) -> Result<Verifier, TlsError> {
        let revoked = settings.crl_file.as_ref().map(files::read_revoked_serials).transpose()?;
        let cas: Vec<_> =
            settings.ca_files.iter().map(files::read_certificates).collect::<Result<_, _>>()?;
        Ok(Verifier {
            revoked_serials: revoked.unwrap_or_default(),
            allowed_names: settings.allowed_names.clone(),
            server_trust: settings.server_trust,
            admits_anonymous: settings.admits_anonymous,
            ..Verifier::trusting(&cas.concat()).unwrap_or_default()
        })
    }

    /// A verifier with these CAs and no further rules; `None` if none of them can be read.
    pub(super) fn trusting(certificates: &[CertificateDer<'_>]) -> Option<Verifier> {
        let cas = parse_all(certificates);
        (!cas.is_empty()).then(|| Verifier {
            ca_fingerprints: certificates.iter().map(|it| fingerprint(it)).collect(),
            ca_subjects: cas.iter().map(|it| it.subject.clone().into()).collect(),
            cas,
            ..Verifier::default()
        })
    }

    pub(super) fn ca_fingerprints(&self) -> Option<BTreeSet<String>> {
        (!self.cas.is_empty()).then(|| self.ca_fingerprints.clone())
    }

    /// Whether this verifier may refuse a certificate that `former` has accepted.
    pub(super) fn trusts_less_than(&self, former: &Verifier) -> bool {
        !self.revoked_serials.is_subset(&former.revoked_serials)
            || !former.ca_fingerprints.is_subset(&self.ca_fingerprints)
    }

    /// Applies all rules but that for the name of a server.
    pub(super) fn verify(
        &self,
        leaf: &CertificateFields,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let intermediates = parse_all(intermediates);
        let verify = |cas| verify_chain(leaf, &intermediates, cas, usage, now);
        match usage {
            Usage::Server if self.cas.is_empty() => verify(&SYSTEM_CAS)?,
            Usage::Server if self.server_trust == ServerTrust::CaFilesAndSystem => {
                verify(&self.cas).or_else(|error| verify(&SYSTEM_CAS).map_err(|_| error))?;
            }
            Usage::Server | Usage::Client => verify(&self.cas)?,
        }
        let mut presented = std::iter::once(leaf).chain(&intermediates);
        if presented.any(|it| self.revoked_serials.contains(&it.serial_number)) {
            return Err(CertificateError::Revoked);
        }
        Ok(self.check_allowed_names(leaf)?)
    }

    fn check_allowed_names(&self, leaf: &CertificateFields) -> Result<(), Refusal> {
        let (kind, found, allowed) = match &self.allowed_names {
            AllowedNames::CommonNames(names)
                if !names.iter().any(|it| it == leaf.common_name()) =>
            {
                ("common name", leaf.common_name().to_owned(), names)
            }
            AllowedNames::Hosts(hosts) if !hosts.iter().any(|it| leaf.is_valid_for(it)) => {
                ("host names", leaf.hosts().join(","), hosts)
            }
            AllowedNames::Any | AllowedNames::CommonNames(_) | AllowedNames::Hosts(_) => {
                return Ok(());
            }
        };
        let why =
            format!("the certificate has the {kind} {found:?}, but only {allowed:?} are allowed");
        Err(Refusal(why))
    }
}

fn parse(certificate: &CertificateDer<'_>) -> Result<CertificateFields, CertificateError> {
    CertificateFields::parse(certificate)
        .map_err(|error| Refusal(format!("the certificate cannot be read: {error}")).into())
}

/// Leaves out the certificates that cannot be read, which are then part of no chain.
pub(super) fn parse_all(certificates: &[CertificateDer<'_>]) -> Vec<CertificateFields> {
    certificates.iter().filter_map(|it| CertificateFields::parse(it).ok()).collect()
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        !self.cas.is_empty()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.offer_client_auth() && !self.admits_anonymous
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(&parse(leaf)?, intermediates, Usage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        parse(leaf)?.public_key.verify_tls12(message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        parse(leaf)?.public_key.verify_tls13(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// With [`ServerTrust::Unverified`], the signature of the handshake is not checked either. It
/// proves nothing if every key is accepted.
impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.server_trust == ServerTrust::Unverified {
            return Ok(ServerCertVerified::assertion());
        }
        let leaf = parse(leaf)?;
        self.verify(&leaf, intermediates, Usage::Server, now)?;
        if !leaf.is_valid_for(&name.to_str()) {
            let (expected, presented) = (name.to_owned(), leaf.hosts());
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.server_trust == ServerTrust::Unverified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        parse(leaf)?.public_key.verify_tls12(message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.server_trust == ServerTrust::Unverified {
            return Ok(HandshakeSignatureValid::assertion());
        }
        parse(leaf)?.public_key.verify_tls13(message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}
