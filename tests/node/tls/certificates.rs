//! A CA for tests, which writes its certificates and revocation lists into a directory of its own.

use std::fs;

use quorate_io::tls::{KeyPairFiles, Tls, TlsFile, TlsSettings};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};

pub(crate) struct Ca {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: tempfile::TempDir,
    /// The CA's own certificate and key.
    pub(crate) own: Pair,
}

/// The paths of a certificate and its key.
pub(crate) struct Pair {
    pub(crate) cert: String,
    pub(crate) key: String,
}

/// The name is both the common name and the serial number.
fn params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(hosts).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(name.as_bytes().to_vec().into());
    params
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
}

fn write(dir: &tempfile::TempDir, name: &str, contents: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    fs::write(&path, contents).unwrap();
    path.display().to_string()
}

impl Ca {
    pub(crate) fn new(name: &str) -> Ca {
        Ca::new_with(name, |_| {})
    }

    pub(crate) fn new_with(name: &str, change: impl FnOnce(&mut CertificateParams)) -> Ca {
        let mut params = params(name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        Ca::of(CertifiedIssuer::self_signed(params, new_key()).unwrap())
    }

    /// An intermediate CA below this one.
    pub(crate) fn issue_ca(&self, name: &str) -> Ca {
        let mut params = params(name, &[]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ca::of(CertifiedIssuer::signed_by(params, new_key(), &self.issuer).unwrap())
    }

    fn of(issuer: CertifiedIssuer<'static, KeyPair>) -> Ca {
        let dir = tempfile::tempdir().unwrap();
        let cert = write(&dir, "ca.pem", issuer.pem());
        let key = write(&dir, "ca-key.pem", issuer.key().serialize_pem());
        Ca { issuer, dir, own: Pair { cert, key } }
    }

    pub(crate) fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Writes any file beside the certificates, and returns its path.
    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        write(&self.dir, name, contents)
    }

    pub(crate) fn issue(&self, name: &str, hosts: &[&str]) -> Pair {
        self.issue_with(name, hosts, |_| {})
    }

    pub(crate) fn issue_with(
        &self,
        name: &str,
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Pair {
        let (mut params, key) = (params(name, hosts), new_key());
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        Pair {
            cert: self.write(&format!("{name}.pem"), certificate.pem()),
            key: self.write(&format!("{name}-key.pem"), key.serialize_pem()),
        }
    }

    /// Writes the revocation list with these certificates, and returns its paths in PEM and DER.
    pub(crate) fn revoke(&self, names: &[&str]) -> [String; 2] {
        let revoked = names.iter().map(|name| RevokedCertParams {
            serial_number: name.as_bytes().to_vec().into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        [self.write("crl.pem", list.pem().unwrap()), self.write("crl.der", list.der())]
    }

    /// Settings that trust this CA, and use `pair` as both server and client.
    pub(crate) fn settings(&self, pair: &Pair) -> TlsSettings {
        let pair = KeyPairFiles { certificate: file(&pair.cert), key: file(&pair.key) };
        TlsSettings {
            server_pair: Some(pair.clone()),
            client_pairs: vec![pair],
            ca_files: vec![file(&self.own.cert)],
            ..TlsSettings::default()
        }
    }

    pub(crate) fn tls(&self, pair: &Pair) -> Tls {
        Tls::load(self.settings(pair)).unwrap()
    }
}

pub(crate) fn file(path: &str) -> TlsFile {
    TlsFile { setting: "file", path: path.into() }
}
