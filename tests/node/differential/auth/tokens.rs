//! JSON Web Tokens, with keys that openssl creates.

use std::path::Path;
use std::process::Command;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use quorate_client::{Client, Credentials};
use quorate_engine::api::JwtSettings;
use quorate_io::tls::{SignMethod, TlsFile, TokenKey};
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::succeeded;
use ring::hmac;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{BAD_TOKEN, DENIED, FAST_HASHES, Session, enable_auth, start};
use crate::differential::watches::PATIENCE;

const OLD_REVISION: &str = "InvalidArgument: etcdserver: revision of auth store is old";

fn create_keys() -> TempDir {
    let dir = TempDir::new().unwrap();
    for args in [
        "genrsa -out rsa 2048",
        "rsa -in rsa -RSAPublicKey_out -out rsa.pub",
        "ecparam -genkey -noout -name prime256v1 -out p256",
        "req -x509 -key p256 -subj /CN=x -out p256.pub",
        "ecparam -genkey -name secp384r1 -out p384",
        "pkey -in p384 -pubout -out p384.pub",
        "ecparam -genkey -noout -name secp521r1 -out p521",
        "pkey -in p521 -pubout -out p521.pub",
        "genpkey -algorithm ed25519 -out ed",
        "pkey -in ed -pubout -out ed.pub",
    ] {
        succeeded(
            Command::new("openssl").args(args.split(' ')).current_dir(&dir).output().unwrap(),
        );
    }
    dir
}

fn jwt_flag(method: &str, key: &Path) -> String {
    format!("--auth-token=jwt,sign-method={method},priv-key={}", key.display())
}

#[tokio::test]
async fn quorate_and_etcd_accept_each_others_tokens_until_a_role_changes() {
    let keys = create_keys();
    let compare = async |method, key| {
        let flags = [FAST_HASHES, &jwt_flag(method, &keys.path().join(key))];
        let members: [_; 2] = tokio::join!(start(Embedded, &flags), start(Etcd, &flags)).into();
        let roots = [enable_auth(&members[0]).await, enable_auth(&members[1]).await];
        for (member, issuer) in members.iter().zip(roots.iter().rev()) {
            let client = Client::new(PATIENCE)
                .with_credentials(Some(Credentials::new("alice", "secret-of-alice")));
            client.put(&member.client, b"app/k", b"").await.unwrap();
            let root = Session::new(member, &issuer.token);
            root.ok("Put", "key: `k`").await;
            root.ok("RoleAdd", "name: one").await;
            root.ok("RoleAdd", "name: two").await;
            assert_eq!(root.error("Put", "key: `k`").await, OLD_REVISION, "{method}");
            // The client logs in again by itself.
            client.put(&member.client, b"app/k", b"").await.unwrap();
        }
    };
    tokio::join!(compare("RS256", "rsa"), compare("ES256", "p256"), compare("ES512", "p521"));
}

#[test]
fn every_method_signs_with_its_kind_of_key_and_bad_settings_say_what_to_change() {
    let keys = create_keys();
    let file = |name: &str| TlsFile { setting: "key", path: keys.path().join(name) };
    for name in SignMethod::names().split(", ") {
        let key = match name {
            "ES256" => "p256",
            "ES384" => "p384",
            "ES512" => "p521",
            "EdDSA" => "ed",
            _ => "rsa",
        };
        let (private, public) = (file(key), file(&format!("{key}.pub")));
        let method = SignMethod::by_name(name).unwrap();
        let load = |private| TokenKey::load(method, private, Some(&public)).unwrap();
        let signature = load(Some(&private)).sign(b"text").unwrap();
        let verifier = load(name.starts_with("HS").then_some(&private));
        assert!(verifier.verify(b"text", &signature), "{name}");
        assert!(!verifier.verify(b"other", &signature), "{name}");
    }
    for (value, advice) in [
        ("other", "write simple"),
        ("jwt,sign-method=ES224,priv-key=@rsa", "set sign-method to one of RS256"),
        ("jwt,sign-method=RS256", "add priv-key"),
        ("jwt,sign-method=HS256,pub-key=@rsa.pub", "add priv-key"),
        ("jwt,sign-method=RS256,privkey=@rsa", "is unknown"),
        ("jwt,sign-method=RS256,priv-key=@rsa,ttl=5", "set ttl"),
        ("jwt,sign-method=RS256,priv-key=@missing", "No such file"),
        ("jwt,sign-method=RS256,priv-key=@rsa.pub", "no private key"),
        ("jwt,sign-method=ES256,priv-key=@p384", "does not work with ES256"),
        ("jwt,sign-method=RS256,pub-key=@ed.pub", "does not work with RS256"),
        ("jwt,sign-method=ES256,priv-key=@p256,pub-key=@p384.pub", "matching pair"),
    ] {
        let value = value.replace('@', &format!("{}/", keys.path().display()));
        let error = JwtSettings::parse(&value).and_then(|it| it.unwrap().load()).unwrap_err();
        let error = error.to_string();
        assert!(error.starts_with("auth-token") && error.contains(advice), "{error}");
    }
}

#[tokio::test]
async fn a_token_counts_only_with_the_right_signature_times_and_password() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, "secret").unwrap();
    let member = start(Embedded, &[FAST_HASHES, &jwt_flag("HS256", key.path())]).await;
    let root = enable_auth(&member).await;
    let session = |alg: &str, secret: &str, claims: Value| {
        let text =
            [json!({ "alg": alg }), claims].map(|it| BASE64.encode(it.to_string())).join(".");
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let signature = BASE64.encode(hmac::sign(&key, text.as_bytes()));
        Session::new(&member, &format!("{text}.{signature}"))
    };
    let alice = |claim: &str, time: u64| json!({ "username": "alice", "revision": 8, claim: time });
    for (session, error) in [
        (session("HS256", "secret", alice("exp", 1 << 40)), DENIED),
        (session("HS256", "other", alice("exp", 1 << 40)), BAD_TOKEN),
        (session("none", "secret", alice("exp", 1 << 40)), BAD_TOKEN),
        (session("HS256", "secret", alice("exp", 1)), BAD_TOKEN),
        (session("HS256", "secret", alice("nbf", 1 << 40)), BAD_TOKEN),
        (session("HS256", "secret", json!({ "revision": 8 })), BAD_TOKEN),
    ] {
        // The second call finds the token in the cache.
        for _ in 0..2 {
            assert_eq!(session.error("Range", "key: `k`").await, error, "{}", session.token);
        }
    }
    root.ok("UserChangePassword", "name: root, password: new").await;
    assert_eq!(root.error("AuthDisable", "").await, BAD_TOKEN);
}
