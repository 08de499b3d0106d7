//! Reads certificates, keys and revocation lists from files. No error quotes the contents of a
//! file, because they may be a private key.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, SubjectPublicKeyInfoDer,
};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_cert::Certificate;
use x509_cert::crl::CertificateList;
use x509_cert::der::Decode;
use x509_cert::spki::SubjectPublicKeyInfoRef;

use super::certificate::CertificateFields;
use super::{KeyPairFiles, TlsError, TlsFile, failure};
use crate::cluster::text::{MAX_FILE_BYTES, decode_text};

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
    let certified_key = Arc::new(CertifiedKey::new(chain, key));
    match certified_key.keys_match() {
        Ok(()) => Ok(KeyPair { certified_key, fields, file }),
        Err(rustls::Error::InconsistentKeys(_)) => Err(files.key.error(format!(
            "it is not the key of the first certificate in {}; give a matching pair",
            file.path.display()
        ))),
        Err(error) => Err(file.error(failure::describe(&error))),
    }
}

/// Reads at least one certificate.
pub(super) fn read_certificates(file: &TlsFile) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    parse_certificates(file, &read_bytes(file)?)
}

pub(super) fn parse_certificates(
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
    any_supported_type(&parse_private_key(file, content)?).map_err(|_| {
        file.error(
            "this key is not supported; use RSA with 2048, 3072 or 4096 bits, ECDSA with P-256 or \
             P-384, or Ed25519",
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
        None => parse_pem::<CertificateDer>(file, &text)?.first().and_then(|it| {
            let certificate = Certificate::from_der(it).ok()?;
            let info = certificate.tbs_certificate().subject_public_key_info();
            Some(info.subject_public_key.raw_bytes().to_vec())
        }),
    };
    bits.ok_or_else(|| file.error("it has no public key; give a PEM file with BEGIN PUBLIC KEY"))
}

/// The key in a `SubjectPublicKeyInfo`, without the name of its algorithm.
pub(super) fn public_key_bits(info: &[u8]) -> Option<Vec<u8>> {
    Some(SubjectPublicKeyInfoRef::from_der(info).ok()?.subject_public_key.raw_bytes().to_vec())
}

fn parse_private_key(file: &TlsFile, content: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = pem_text(content);
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(file.error("the key has a passphrase; remove it with openssl pkey"));
    }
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
        let list: CertificateList = CertificateList::from_der(&list).map_err(|_| {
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
    let text = decode_text(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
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
