//! Reads the fields of a certificate (RFC 5280 §4).
//!
//! The types of `x509_cert` refuse forms that Go reads, such as the long object identifiers of
//! Active Directory. So the structures here leave undecoded whatever is only compared. None of them
//! is recursive, and the size of a certificate is limited by that of a file or a handshake.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use der::asn1::{AnyRef, BitStringRef};
use der::oid::db::{rfc4519, rfc5280};
use der::{DateTime, Decode, Encode, Reader, Sequence, SliceReader, Tag, Tagged};
use quorate_types::Timestamp;
use x509_cert::time::Time;

use super::signature::{PublicKey, SignedData};
use super::trust::{NameConstraints, Policies, Usage};

/// The numbers of the kinds of `GeneralName`.
pub(super) const EMAIL_NAME: u32 = 1;
pub(super) const DNS_NAME: u32 = 2;
pub(super) const URI_NAME: u32 = 6;
pub(super) const IP_NAME: u32 = 7;
/// The position of `keyCertSign` among the bits of the key usage.
const CERTIFICATE_SIGNING_BIT: usize = 5;
/// `anyExtendedKeyUsage`, 2.5.29.37.0.
const ANY_USAGE: &[u8] = &[0x55, 29, 37, 0];

/// A sequence of any two values.
#[derive(Sequence)]
pub(super) struct Pair<'a> {
    pub(super) first: AnyRef<'a>,
    pub(super) second: AnyRef<'a>,
}

#[derive(Sequence)]
struct Certificate<'a> {
    body: AnyRef<'a>,
    algorithm: AnyRef<'a>,
    signature: BitStringRef<'a>,
}

#[derive(Sequence)]
struct Body<'a> {
    #[asn1(context_specific = "0", optional = "true")]
    version: Option<u8>,
    serial_number: AnyRef<'a>,
    algorithm: AnyRef<'a>,
    issuer: AnyRef<'a>,
    validity: Pair<'a>,
    subject: AnyRef<'a>,
    public_key: AnyRef<'a>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "3", optional = "true")]
    extensions: Option<Vec<Extension<'a>>>,
}

#[derive(Sequence)]
struct Extension<'a> {
    id: AnyRef<'a>,
    critical: Option<bool>,
    content: AnyRef<'a>,
}

#[derive(Sequence)]
struct BasicConstraints {
    is_ca: Option<bool>,
    max_path_length: Option<u32>,
}

/// The fields of a certificate. Reading them does not verify it.
#[derive(Clone, Debug, Default)]
pub(super) struct CertificateFields {
    /// The names in DER. As in Go, they are compared byte by byte.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    /// All common names of the subject, in their order.
    pub(super) common_names: Vec<String>,
    pub(super) serial_number: Vec<u8>,
    pub(super) public_key: PublicKey,
    pub(super) signed: SignedData,
    /// The subject alternative names. DNS names are in lower case.
    pub(super) dns_names: Vec<String>,
    pub(super) ip_addresses: Vec<IpAddr>,
    pub(super) emails: Vec<String>,
    pub(super) uris: Vec<String>,
    /// The first and the last moment at which it is valid, since the Unix epoch.
    pub(super) not_before: Duration,
    pub(super) not_after: Duration,
    /// `None` before version 3, in which a certificate cannot say so.
    pub(super) is_ca: Option<bool>,
    /// How many intermediate CAs may follow it.
    pub(super) max_path_length: Option<u32>,
    /// Whether it has a key usage without `keyCertSign`.
    pub(super) lacks_signing_usage: bool,
    extended_usages: Vec<Vec<u8>>,
    pub(super) name_constraints: Option<NameConstraints>,
    pub(super) policies: Policies,
    /// The ID of a critical extension that is not understood in full.
    pub(super) unhandled_extension: Option<Vec<u8>>,
}

/// The longest time before its expiry in which a certificate is reported.
const MAX_EXPIRY_NOTICE: Duration = Duration::from_hours(21 * 24);

/// When a certificate ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The end of its validity.
    pub ends_at: Timestamp,
    /// From when on that is a problem.
    pub renew_by: Timestamp,
}

impl CertificateFields {
    pub(super) fn expiry(&self) -> Expiry {
        let time = |it: Duration| Timestamp(it.as_secs().saturating_mul(1000));
        Expiry { ends_at: time(self.not_after), renew_by: time(self.renew_by()) }
    }

    /// From when on the expiry is reported: for the last quarter of the lifetime, because issuers
    /// such as cert-manager renew when a third is left.
    pub(super) fn renew_by(&self) -> Duration {
        let lifetime = self.not_after.saturating_sub(self.not_before);
        self.not_after.saturating_sub(MAX_EXPIRY_NOTICE.min(lifetime / 4))
    }

    pub(super) fn parse(bytes: &[u8]) -> der::Result<CertificateFields> {
        let Certificate { body, algorithm, signature } = Certificate::from_der(bytes)?;
        let signed = SignedData::new(body.to_der()?, algorithm, signature)?;
        let body: Body<'_> = body.decode_as()?;
        let is_version_3 = body.version == Some(2);
        let fits_version = is_version_3 || body.version < Some(2) && body.extensions.is_none();
        if body.algorithm != algorithm || !fits_version {
            return Err(Tag::Sequence.value_error().into());
        }
        let mut fields = CertificateFields {
            subject: body.subject.to_der()?,
            issuer: body.issuer.to_der()?,
            // A name in an unusual encoding names no user, and is no error otherwise.
            common_names: parse_common_names(body.subject).unwrap_or_default(),
            serial_number: body.serial_number.value().to_vec(),
            public_key: PublicKey::parse(&body.public_key.to_der()?)?,
            signed,
            not_before: parse_time(body.validity.first)?,
            not_after: parse_time(body.validity.second)?,
            is_ca: is_version_3.then_some(false),
            ..CertificateFields::default()
        };
        let mut seen = BTreeSet::new();
        for Extension { id, critical, content } in body.extensions.unwrap_or_default() {
            if !seen.insert(id.value()) {
                return Err(Tag::Sequence.value_error().into());
            }
            if !fields.read_extension(id.value(), content.value())? && critical == Some(true) {
                fields.unhandled_extension = Some(id.value().to_vec());
            }
        }
        Ok(fields)
    }

    /// Returns whether the extension is understood in full.
    fn read_extension(&mut self, id: &[u8], content: &[u8]) -> der::Result<bool> {
        let Ok(id) = der::oid::ObjectIdentifier::from_bytes(id) else { return Ok(false) };
        match id {
            rfc5280::ID_CE_BASIC_CONSTRAINTS => {
                let constraints = BasicConstraints::from_der(content)?;
                self.is_ca = Some(constraints.is_ca == Some(true));
                self.max_path_length = constraints.max_path_length;
            }
            rfc5280::ID_CE_KEY_USAGE => {
                let bits: Vec<_> = BitStringRef::from_der(content)?.bits().collect();
                self.lacks_signing_usage =
                    bits.contains(&true) && bits.get(CERTIFICATE_SIGNING_BIT) != Some(&true);
            }
            rfc5280::ID_CE_EXT_KEY_USAGE => {
                let usages = Vec::<AnyRef<'_>>::from_der(content)?;
                self.extended_usages = usages.iter().map(|it| it.value().to_vec()).collect();
            }
            rfc5280::ID_CE_SUBJECT_ALT_NAME => self.read_alternative_names(content)?,
            rfc5280::ID_CE_NAME_CONSTRAINTS => {
                let constraints = self.name_constraints.insert(NameConstraints::parse(content)?);
                return Ok(constraints.are_all_enforced());
            }
            // Revocation lists come from a file, and are never downloaded.
            rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS => {}
            _ => return self.policies.read_extension(id, content),
        }
        Ok(true)
    }

    fn read_alternative_names(&mut self, content: &[u8]) -> der::Result<()> {
        for name in Vec::<AnyRef<'_>>::from_der(content)? {
            let text = String::from_utf8_lossy(name.value());
            match name_kind(name) {
                Some(DNS_NAME) => self.dns_names.push(text.to_ascii_lowercase()),
                Some(IP_NAME) => self.ip_addresses.extend(parse_address(name.value())),
                Some(EMAIL_NAME) => self.emails.push(text.into_owned()),
                Some(URI_NAME) => self.uris.push(text.into_owned()),
                _ => {}
            }
        }
        Ok(())
    }

    /// The name of its holder; empty if there is none. Of several, Go takes the last, which is the
    /// most specific one in a name such as `CN=Users/CN=alice`.
    pub(super) fn common_name(&self) -> &str {
        self.common_names.last().map_or("", String::as_str)
    }

    /// Whether its extended key usage allows this. Without that extension, everything is allowed.
    pub(super) fn allows(&self, usage: Usage) -> bool {
        let id = match usage {
            Usage::Client => rfc5280::ID_KP_CLIENT_AUTH,
            Usage::Server => rfc5280::ID_KP_SERVER_AUTH,
        };
        let usages = &self.extended_usages;
        usages.is_empty() || usages.iter().any(|it| it == id.as_bytes() || it == ANY_USAGE)
    }

    /// The host names and IP addresses among its subject alternative names.
    pub(super) fn hosts(&self) -> Vec<String> {
        let addresses = self.ip_addresses.iter().map(ToString::to_string);
        self.dns_names.iter().cloned().chain(addresses).collect()
    }

    /// Whether it is valid for a host name or IP address. A wildcard stands for one label, also in
    /// a name as short as `*.etcd`. A `host` that is a wildcard needs the same one.
    pub(super) fn is_valid_for(&self, host: &str) -> bool {
        if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            return self.ip_addresses.contains(&address.to_canonical());
        }
        let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        self.dns_names.iter().any(|it| *it == host || Some(it) == wildcard.as_ref())
    }

    /// Names it in a message. The text is short and on one line, because a stranger may choose it.
    pub(super) fn label(&self) -> String {
        let name: String = self.common_name().chars().take(64).collect();
        let serial = self.serial_number.strip_prefix(&[0]).filter(|it| !it.is_empty());
        format!("{name:?} (serial {:.40})", to_hex(serial.unwrap_or(&self.serial_number)))
    }
}

/// The kind of a `GeneralName` that is a plain string of bytes, such as [`DNS_NAME`].
pub(super) fn name_kind(name: AnyRef<'_>) -> Option<u32> {
    match name.tag() {
        Tag::ContextSpecific { constructed: false, number } => Some(number.value()),
        _ => None,
    }
}

fn parse_common_names(name: AnyRef<'_>) -> der::Result<Vec<String>> {
    let mut names = Vec::new();
    for set in name.decode_as::<Vec<AnyRef<'_>>>()? {
        // The types of `der` would sort the set.
        let mut attributes = SliceReader::new(set.value())?;
        while !attributes.is_finished() {
            let Pair { first: id, second: value } = attributes.decode()?;
            if id.value() == rfc4519::COMMON_NAME.as_bytes() {
                names.push(parse_string(value)?);
            }
        }
    }
    Ok(names)
}

fn parse_string(string: AnyRef<'_>) -> der::Result<String> {
    match string.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::NumericString => {
            Ok(str::from_utf8(string.value())?.to_owned())
        }
        // Go and OpenSSL read this as Latin-1.
        Tag::TeletexString => Ok(string.value().iter().copied().map(char::from).collect()),
        _ => Ok(string.decode_as::<der::asn1::BmpString>()?.to_string()),
    }
}

/// A time before 1970 becomes the epoch. Programs in Go write the year 1 if they are given none.
fn parse_time(time: AnyRef<'_>) -> der::Result<Duration> {
    match (time.tag(), time.value()) {
        (Tag::UtcTime, [b'5' | b'6', ..]) => Ok(Duration::ZERO),
        (Tag::GeneralizedTime, text) if text < b"1970".as_slice() => Ok(Duration::ZERO),
        _ => Ok(Time::from_der(&time.to_der()?)?.to_unix_duration()),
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

/// Formats the bytes of an object identifier with dots.
pub(super) fn format_id(id: &[u8]) -> String {
    let parsed = der::oid::ObjectIdentifier::from_bytes(id);
    parsed.map_or_else(|_| format!("{:.80}", to_hex(id)), |it| it.to_string())
}

/// The SHA-256 digest of a certificate, in hexadecimal.
pub(super) fn fingerprint(certificate: &[u8]) -> String {
    to_hex(ring::digest::digest(&ring::digest::SHA256, certificate).as_ref())
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}
