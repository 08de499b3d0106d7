//! Reads certificates, keys and revocation lists from files. No error quotes the contents of a
//! file, because they may be a private key.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use der::Decode;
use quorate_types::text::{MAX_FILE_BYTES, decode_text_lossy};
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer,
};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::certificate::Profile;
use x509_cert::crl::CertificateList;
use x509_cert::serial_number::SerialNumber;

use super::certificate::CertificateFields;
use super::signature::PublicKey;
use super::{KeyPairFiles, TlsError, TlsFile, ecdsa};

/// A certificate with its private key.
#[derive(Clone, Debug)]
pub(super) struct KeyPair {
    pub(super) certified_key: Arc<CertifiedKey>,
    pub(super) fields: CertificateFields,
    /// The file of the certificate.
    pub(super) file: TlsFile,
}

/// Metadata that changes whenever a file is written or replaced, also behind a symbolic link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FileVersion {
    inode: u64,
    length: u64,
    changed_at: (i64, i64),
}

impl FileVersion {
    /// `None` if the file cannot be found.
    pub(super) fn of(file: &TlsFile) -> Option<FileVersion> {
        let metadata = fs::metadata(&file.path).ok()?;
        let changed_at = (metadata.ctime(), metadata.ctime_nsec());
        Some(FileVersion { inode: metadata.ino(), length: metadata.len(), changed_at })
    }
}

pub(super) fn read_key_pair(files: &KeyPairFiles) -> Result<KeyPair, TlsError> {
    parse_key_pair(files, &read_bytes(&files.certificate)?, &read_bytes(&files.key)?)
}

/// Parses the contents of the two files. `files` names them in errors.
pub(super) fn parse_key_pair(
    files: &KeyPairFiles,
    certificate: &[u8],
    key: &[u8],
) -> Result<KeyPair, TlsError> {
    let file = files.certificate.clone();
    let chain = parse_certificates(&file, certificate)?;
    let fields = CertificateFields::parse(&chain[0])
        .map_err(|e| file.error(format!("the certificate is damaged ({e}); copy it again")))?;
    let key = parse_signing_key(&files.key, key)?;
    if key.public_key().and_then(|it| public_key_bits(&it)).as_ref()
        != Some(&fields.public_key.bits)
    {
        return Err(files.key.error(format!(
            "it is not the key of the first certificate in {}; give a matching pair",
            file.path.display()
        )));
    }
    Ok(KeyPair { certified_key: Arc::new(CertifiedKey::new(chain, key)), fields, file })
}

/// Reads at least one certificate, and checks that the fields of each can be read.
pub(super) fn read_certificates(file: &TlsFile) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_intact_certificates(file, &read_bytes(file)?)
}

pub(super) fn parse_intact_certificates(
    file: &TlsFile,
    content: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates = parse_certificates(file, content)?;
    for (certificate, number) in certificates.iter().zip(1..) {
        CertificateFields::parse(certificate).map_err(|error| {
            file.error(format!("certificate {number} in it is damaged ({error}); copy it again"))
        })?;
    }
    Ok(certificates)
}

fn parse_certificates(
    file: &TlsFile,
    content: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificates = parse_pem(file, &pem_text(content))?;
    if certificates.is_empty() {
        return Err(file.error("it has no certificate; give a PEM file with BEGIN CERTIFICATE"));
    }
    Ok(certificates)
}

pub(super) fn read_signing_key(file: &TlsFile) -> Result<Arc<dyn SigningKey>, TlsError> {
    parse_signing_key(file, &read_bytes(file)?)
}

fn parse_signing_key(file: &TlsFile, content: &[u8]) -> Result<Arc<dyn SigningKey>, TlsError> {
    let key = parse_private_key(file, content)?;
    let bytes = key.secret_der();
    // As in Go, the format need not be the one that the label of the PEM block names.
    let formats = [
        PrivateKeyDer::Pkcs8(bytes.into()),
        PrivateKeyDer::Pkcs1(bytes.into()),
        PrivateKeyDer::Sec1(bytes.into()),
    ];
    let key = formats.iter().find_map(|it| any_supported_type(it).ok());
    key.or_else(|| ecdsa::parse_key(bytes)).ok_or_else(|| {
        file.error(
            "this key is not supported; use RSA with 2048, 3072 or 4096 bits, two primes and an \
             exponent of at least 65537, ECDSA on the named curve P-256, P-384 or P-521, or Ed25519",
        )
    })
}

/// Reads a public key, or that of a certificate, in the form of [`public_key_bits`].
pub(super) fn read_public_key(file: &TlsFile) -> Result<Vec<u8>, TlsError> {
    let text = pem_text(&read_bytes(file)?);
    // The parser does not know the label of PKCS #1, whose content is the bare key.
    let keys: Vec<SubjectPublicKeyInfoDer> =
        parse_pem(file, &text.replace("RSA PUBLIC", "PUBLIC"))?;
    let bits = match keys.first() {
        Some(key) if text.contains("BEGIN RSA PUBLIC") => Some(key.to_vec()),
        Some(key) => public_key_bits(key),
        None => parse_pem::<CertificateDer>(file, &text)?
            .first()
            .and_then(|it| Some(CertificateFields::parse(it).ok()?.public_key.bits)),
    };
    bits.ok_or_else(|| file.error("it has no public key; give a PEM file with BEGIN PUBLIC KEY"))
}

/// The key in a `SubjectPublicKeyInfo`, without the name of its algorithm.
pub(super) fn public_key_bits(info: &[u8]) -> Option<Vec<u8>> {
    Some(PublicKey::parse(info).ok()?.bits)
}

fn parse_private_key(file: &TlsFile, content: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = pem_text(content);
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(file.error("the key has a passphrase; remove it with openssl pkey"));
    }
    // Go takes every label that ends with PRIVATE KEY, and these two are in use.
    let text = text.replace("ECDSA PRIVATE", "PRIVATE").replace("ED25519 PRIVATE", "PRIVATE");
    let key = parse_pem(file, &text)?.into_iter().next();
    key.ok_or_else(|| file.error("it has no private key; give a PEM file with BEGIN PRIVATE KEY"))
}

/// Reads the serial numbers in one revocation list in DER, or in several in PEM. As in etcd, the
/// file is trusted like the CA file, so the issuer, signature and dates of a list are not checked.
pub(super) fn read_revoked_serials(file: &TlsFile) -> Result<BTreeSet<Vec<u8>>, TlsError> {
    let bytes = read_bytes(file)?;
    let mut lists: Vec<CertificateRevocationListDer> = parse_pem(file, &pem_text(&bytes))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut serials = BTreeSet::new();
    for list in lists {
        let list = CertificateList::<AnySerialNumber>::from_der(&list).map_err(|_| {
            file.error(
                "it is no revocation list of version 2 in PEM or DER; openssl ca -gencrl writes \
                 one if its configuration has a crlnumber",
            )
        })?;
        let revoked = list.tbs_cert_list.revoked_certificates.into_iter().flatten();
        serials.extend(revoked.map(|it| it.serial_number.as_bytes().to_vec()));
    }
    Ok(serials)
}

/// A certificate with a serial number of more than 20 bytes is accepted, so it has to be revocable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct AnySerialNumber;

impl Profile for AnySerialNumber {
    fn check_serial_number(_: &SerialNumber<Self>) -> der::Result<()> {
        Ok(())
    }
}

fn parse_pem<T: PemObject>(file: &TlsFile, text: &str) -> Result<Vec<T>, TlsError> {
    let damaged = || file.error("a PEM block in it is damaged or cut off; copy the file again");
    // The parser would silently skip a block whose first line is damaged.
    let count_lines = |prefix| text.lines().filter(|it| it.starts_with(prefix)).count();
    if count_lines("-----BEGIN ") != count_lines("-----END ") {
        return Err(damaged());
    }
    T::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|_| damaged())
}

/// The text of a file without indentation and byte order marks, which come from copying it out of
/// YAML or from joining files. Comments between the blocks may be in any encoding.
pub(super) fn pem_text(bytes: &[u8]) -> String {
    let text = decode_text_lossy(bytes);
    let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    // Some parsers take the lines before an empty one for headers.
    text.replace("\r\n", "\n").split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect()
}

pub(super) fn read_bytes(file: &TlsFile) -> Result<Vec<u8>, TlsError> {
    let unreadable = |e| file.error(format!("{e}; name a file that this user can read"));
    // Opening a pipe could block for ever.
    if !fs::metadata(&file.path).map_err(unreadable)?.is_file() {
        return Err(file.error("it is not a regular file; name the PEM file itself"));
    }
    let mut bytes = Vec::new();
    let opened = File::open(&file.path).map_err(unreadable)?;
    opened.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > MAX_FILE_BYTES {
        let limit = MAX_FILE_BYTES >> 20;
        return Err(file.error(format!("it is larger than {limit} MiB; name a smaller file")));
    }
    Ok(bytes)
}
