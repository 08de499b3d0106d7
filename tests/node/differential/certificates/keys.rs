//! The forms of a server's own private key.

use quorate_io::tls::{KeyPairFiles, Tls, TlsSettings};
use quorate_testkit::member::Engine;

use super::pki::{Chain, Pki};
use super::{VERSIONS, is_served, serve, start};

const UNSUPPORTED: Option<&str> = Some("this key is not supported; use RSA");

/// The kind of key, a command that converts it from PKCS #8, whether etcd serves with it, and why
/// Quorate does not.
const FORMS: &[(&str, &str, bool, Option<&str>)] = &[
    ("rsa2048", "cat", true, None),
    ("ed25519", "cat", true, None),
    ("P-521", "cat", true, None),
    // cfssl and Vault write PKCS #1 and SEC 1.
    ("rsa2048", "openssl pkey -traditional", true, None),
    ("P-384", "openssl ec", true, None),
    ("P-521", "openssl ec", true, None),
    ("P-256", "openssl ecparam -name prime256v1; openssl ec", true, None),
    // A key from keytool lacks its public half, and comes out of PKCS #12 with attributes.
    ("P-256", "echo Bag Attributes; openssl ec -no_public | openssl pkey", true, None),
    ("P-384", "openssl ec -no_public", true, None),
    ("P-256", "openssl ec -conv_form compressed", true, None),
    // Programs in Go often write the label of another format.
    ("rsa2048", "sed 's/PRIVATE/RSA PRIVATE/'", true, None),
    ("P-256", "openssl ec | sed 's/EC PRIVATE/PRIVATE/'", true, None),
    ("P-256", "openssl ec | sed 's/EC PRIVATE/ECDSA PRIVATE/'", true, None),
    ("rsa1024", "cat", true, UNSUPPORTED),
    ("ed448", "cat", false, UNSUPPORTED),
    ("P-256", "openssl ec -param_enc explicit", false, UNSUPPORTED),
    ("P-256", "openssl pkey -aes128 -passout pass:secret", false, Some("passphrase")),
    ("P-521", "openssl ecparam -genkey -name secp521r1", false, Some("it is not the key")),
];

#[tokio::test(flavor = "multi_thread")]
async fn both_serve_with_the_same_forms_of_keys() {
    let mut pki = Pki::new();
    let client = pki.chain(&["LEAF"]).unwrap();
    let own = Chain { certificates: "own.pem".to_owned(), key: "own.key".to_owned() };
    pki.run(&format!("cp {} own.pem; cp {} own.key", client.certificates, client.key));
    // etcd reads the two files for each handshake.
    let (_etcd, theirs) = start(Engine::Etcd, &pki, &own, "--client-cert-auth").await;
    for (kind, convert, etcd_serves, refusal) in FORMS {
        let Chain { certificates, key } = pki.chain(&[&format!("LEAF key:{kind}")]).unwrap();
        pki.run(&format!("cp {certificates} own.pem; ({convert}) <{key} >own.key"));
        assert_eq!(is_served(&pki, &theirs, &client, ""), *etcd_serves, "{kind}: {convert}");
        let pair = KeyPairFiles { certificate: pki.file("own.pem"), key: pki.file("own.key") };
        match (
            Tls::load(TlsSettings { server_pair: Some(pair), ..TlsSettings::default() }),
            refusal,
        ) {
            (Ok(tls), None) => {
                for version in VERSIONS {
                    let ours = serve(tls.clone()).await;
                    assert!(is_served(&pki, &ours, &client, version), "{kind}: {convert}");
                }
            }
            (Err(error), Some(reason)) if error.to_string().contains(reason) => {}
            (loaded, _) => panic!("{kind}: {convert}: {:?}", loaded.err()),
        }
    }
}
