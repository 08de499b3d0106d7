//! Decides whether the certificate of the other side is accepted. rustls verifies the chain and the
//! server's name. This file adds etcd's revocation list and allowed names.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, RootCertStore,
    SignatureScheme,
};

use super::certificate::{CertificateFields, fingerprint};
use super::{AllowedNames, ServerTrust, TlsError, TlsSettings, files};

/// The CAs of the operating system. Most processes never need them, so they are read on first use.
static SYSTEM_ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
});

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| ring::default_provider().signature_verification_algorithms);

/// A valid certificate that has none of the [`AllowedNames`].
#[derive(Debug, thiserror::Error)]
#[error("the certificate has the {kind} {found:?}, but only {allowed:?} are allowed")]
pub(super) struct NameNotAllowed {
    kind: &'static str,
    found: String,
    allowed: Vec<String>,
}

/// Verifies the certificates of clients and of servers.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// `None` if there is no CA file.
    cas: Option<TrustedCas>,
    revoked_serials: BTreeSet<Vec<u8>>,
    allowed_names: AllowedNames,
    server_trust: ServerTrust,
}

/// The contents of the CA files.
#[derive(Debug)]
struct TrustedCas {
    certificates: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    client_verifier: Arc<dyn ClientCertVerifier>,
}

impl TrustedCas {
    fn load(settings: &TlsSettings) -> Result<Option<TrustedCas>, TlsError> {
        let Some(first_file) = settings.ca_files.first() else { return Ok(None) };
        let (mut certificates, mut roots) = (Vec::new(), RootCertStore::empty());
        for file in &settings.ca_files {
            for certificate in files::read_certificates(file)? {
                let damaged = |_| file.error("a certificate in it is damaged; copy it again");
                roots.add(certificate.clone()).map_err(damaged)?;
                certificates.push(certificate);
            }
        }
        let (roots, provider) = (Arc::new(roots), Arc::clone(&settings.protocol.provider));
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider);
        let client_verifier = builder.build().map_err(|error| first_file.error(error))?;
        Ok(Some(TrustedCas { certificates, roots, client_verifier }))
    }
}

impl Verifier {
    pub(super) fn load(settings: &TlsSettings) -> Result<Verifier, TlsError> {
        let revoked = settings.crl_file.as_ref().map(files::read_revoked_serials).transpose()?;
        Ok(Verifier {
            cas: TrustedCas::load(settings)?,
            revoked_serials: revoked.unwrap_or_default(),
            allowed_names: settings.allowed_names.clone(),
            server_trust: settings.server_trust,
        })
    }

    /// A verifier with these CAs and no further rules; `None` if there are none, or one is damaged.
    pub(super) fn trusting(certificates: &[CertificateDer<'static>]) -> Option<Verifier> {
        let mut roots = RootCertStore::empty();
        certificates.iter().try_for_each(|it| roots.add(it.clone())).ok()?;
        let (roots, provider) = (Arc::new(roots), Arc::new(ring::default_provider()));
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider);
        let cas = TrustedCas {
            certificates: certificates.to_vec(),
            roots,
            client_verifier: builder.build().ok()?,
        };
        Some(Verifier { cas: Some(cas), ..Verifier::default() })
    }

    pub(super) fn ca_fingerprints(&self) -> Option<BTreeSet<String>> {
        Some(self.cas.as_ref()?.certificates.iter().map(|it| fingerprint(it)).collect())
    }

    /// Whether this verifier may refuse a certificate that `former` has accepted.
    pub(super) fn trusts_less_than(&self, former: &Verifier) -> bool {
        !self.revoked_serials.is_subset(&former.revoked_serials)
            || former.cas.iter().flat_map(|it| &it.certificates).any(|it| !self.is_in_ca_file(it))
    }

    fn is_in_ca_file(&self, certificate: &CertificateDer<'_>) -> bool {
        self.cas.as_ref().is_some_and(|it| it.certificates.contains(certificate))
    }

    fn check_server_chain(
        &self,
        leaf: &ParsedCertificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verify = |roots: &RootCertStore| {
            let algorithms = ALGORITHMS.all;
            verify_server_cert_signed_by_trust_anchor(leaf, roots, intermediates, now, algorithms)
        };
        match self.cas.as_ref().map(|it| verify(&it.roots)) {
            None => verify(&SYSTEM_ROOTS),
            Some(Err(error)) if self.server_trust == ServerTrust::CaFilesAndSystem => {
                verify(&SYSTEM_ROOTS).map_err(|_| error)
            }
            Some(result) => result,
        }
    }

    fn check_not_revoked(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        if self.revoked_serials.is_empty() {
            return Ok(());
        }
        for certificate in std::iter::once(leaf).chain(intermediates) {
            if self.revoked_serials.contains(&parse_fields(certificate)?.serial_number) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(())
    }

    fn check_allowed_names(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let (kind, found, allowed) = match &self.allowed_names {
            AllowedNames::Any => return Ok(()),
            AllowedNames::CommonNames(allowed) => {
                let found = parse_fields(leaf)?.common_name;
                if allowed.contains(&found) {
                    return Ok(());
                }
                ("common name", found, allowed)
            }
            AllowedNames::Hosts(allowed) => {
                let (parsed, hosts) = (leaf.try_into()?, parse_fields(leaf)?.hosts());
                // As in Go, what is no host name, such as a wildcard, has to match literally.
                let matches = |host: &String| match ServerName::try_from(host.as_str()) {
                    Ok(name) => verify_server_name(&parsed, &name).is_ok(),
                    Err(_) => hosts.contains(&host.to_ascii_lowercase()),
                };
                if allowed.iter().any(matches) {
                    return Ok(());
                }
                ("host names", hosts.join(","), allowed)
            }
        };
        let error = NameNotAllowed { kind, found, allowed: allowed.clone() };
        Err(CertificateError::Other(OtherError(Arc::new(error))).into())
    }
}

fn parse_fields(certificate: &CertificateDer<'_>) -> Result<CertificateFields, Error> {
    CertificateFields::parse(certificate).map_err(|_| CertificateError::BadEncoding.into())
}

/// Checks a certificate that is itself in the CA file, and so needs no chain. `openssl req -x509`
/// makes such certificates and marks them as a CA, which Go accepts and rustls would refuse.
fn check_directly_trusted(
    leaf: &CertificateDer<'_>,
    time: UnixTime,
    allows_usage: fn(&CertificateFields) -> bool,
) -> Result<(), Error> {
    let (fields, now) = (parse_fields(leaf)?, Duration::from_secs(time.as_secs()));
    let error = if now < fields.not_before {
        let not_before = UnixTime::since_unix_epoch(fields.not_before);
        CertificateError::NotValidYetContext { time, not_before }
    } else if now > fields.not_after {
        let not_after = UnixTime::since_unix_epoch(fields.not_after);
        CertificateError::ExpiredContext { time, not_after }
    } else if !allows_usage(&fields) {
        CertificateError::InvalidPurpose
    } else {
        return Ok(());
    };
    Err(error.into())
}

impl ClientCertVerifier for Verifier {
    fn offer_client_auth(&self) -> bool {
        self.cas.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.cas.as_ref().map_or(&[], |it| it.client_verifier.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.is_in_ca_file(leaf) {
            check_directly_trusted(leaf, now, |it| it.allows_client_auth)?;
        } else {
            let cas = self.cas.as_ref().ok_or(CertificateError::UnknownIssuer)?;
            cas.client_verifier.verify_client_cert(leaf, intermediates, now)?;
        }
        self.check_not_revoked(leaf, intermediates)?;
        self.check_allowed_names(leaf)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &ALGORITHMS)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

/// With [`ServerTrust::Unverified`], the signature of the handshake is not checked either. It
/// proves nothing if every key is accepted, and etcd's `auto-tls` signs with the curve P-521, which
/// ring does not have.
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
        let parsed = ParsedCertificate::try_from(leaf)?;
        if self.is_in_ca_file(leaf) {
            check_directly_trusted(leaf, now, |it| it.allows_server_auth)?;
        } else {
            self.check_server_chain(&parsed, intermediates, now)?;
        }
        verify_server_name(&parsed, name)?;
        self.check_not_revoked(leaf, intermediates)?;
        self.check_allowed_names(leaf)?;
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
        verify_tls12_signature(message, leaf, signature, &ALGORITHMS)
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
        verify_tls13_signature(message, leaf, signature, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = ALGORITHMS.supported_schemes();
        if self.server_trust == ServerTrust::Unverified {
            schemes.push(SignatureScheme::ECDSA_NISTP521_SHA512);
        }
        schemes
    }
}
