//! Reads the fields of a certificate that rustls does not expose.

use std::net::IpAddr;
use std::time::Duration;

use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc5280::{ID_KP_CLIENT_AUTH, ID_KP_SERVER_AUTH};
use x509_cert::der::{self, DateTime, Decode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};

/// The fields of a certificate. Reading them does not verify it.
#[derive(Clone, Debug)]
pub(super) struct CertificateFields {
    /// The common name of the subject; empty if there is none.
    pub(super) common_name: String,
    pub(super) serial_number: Vec<u8>,
    pub(super) dns_names: Vec<String>,
    pub(super) ip_addresses: Vec<IpAddr>,
    /// The first and the last moment at which it is valid, since the Unix epoch.
    pub(super) not_before: Duration,
    pub(super) not_after: Duration,
    /// What its extended key usage allows. Without that extension, both are allowed.
    pub(super) allows_client_auth: bool,
    pub(super) allows_server_auth: bool,
}

impl CertificateFields {
    pub(super) fn parse(bytes: &[u8]) -> der::Result<CertificateFields> {
        let certificate = Certificate::from_der(bytes)?;
        let body = certificate.tbs_certificate();
        let (mut dns_names, mut ip_addresses) = (Vec::new(), Vec::new());
        for name in body.get_extension::<SubjectAltName>()?.into_iter().flat_map(|(_, it)| it.0) {
            match name {
                GeneralName::DnsName(name) => dns_names.push(name.as_str().to_ascii_lowercase()),
                GeneralName::IpAddress(it) => ip_addresses.extend(parse_address(it.as_bytes())),
                _ => {}
            }
        }
        let usages = body.get_extension::<ExtendedKeyUsage>()?;
        let allows = |usage| usages.as_ref().is_none_or(|(_, it)| it.0.contains(&usage));
        // A name in an unusual encoding matches no allowed name, and is no error otherwise.
        let common_name = body.subject().common_name().ok().flatten();
        Ok(CertificateFields {
            common_name: common_name.map(|it| it.value().into_owned()).unwrap_or_default(),
            serial_number: body.serial_number().as_bytes().to_vec(),
            dns_names,
            ip_addresses,
            not_before: body.validity().not_before.to_unix_duration(),
            not_after: body.validity().not_after.to_unix_duration(),
            allows_client_auth: allows(ID_KP_CLIENT_AUTH),
            allows_server_auth: allows(ID_KP_SERVER_AUTH),
        })
    }

    /// The host names and IP addresses among its subject alternative names.
    pub(super) fn hosts(&self) -> Vec<String> {
        let addresses = self.ip_addresses.iter().map(ToString::to_string);
        self.dns_names.iter().cloned().chain(addresses).collect()
    }
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(|it| IpAddr::from(it).to_canonical())).ok()
}

/// Formats seconds since the Unix epoch as in RFC 3339.
pub(super) fn format_time(seconds: u64) -> String {
    let time = DateTime::from_unix_duration(Duration::from_secs(seconds));
    time.map_or_else(|_| format!("{seconds} s after 1970"), |it| it.to_string())
}

/// The SHA-256 digest of a certificate, in hexadecimal.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, certificate);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
