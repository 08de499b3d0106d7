//! The certificates of a backup store, and of the services beside it.

use quorate_io::tls::{KeyPairFiles, Tls, TlsSettings, https_config};
use quorate_testkit::member::Engine;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::pki::{Chain, Pki};
use super::serve;

const HOSTS: &str = "subjectAltName=IP:127.0.0.1,DNS:localhost";

async fn serve_with(pki: &Pki, chain: &Chain) -> String {
    let pair =
        KeyPairFiles { certificate: pki.file(&chain.certificates), key: pki.file(&chain.key) };
    serve(Tls::load(TlsSettings { server_pair: Some(pair), ..TlsSettings::default() }).unwrap())
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_may_be_its_own_ca_but_may_not_have_an_expired_one() {
    let mut pki = Pki::new();
    for (descriptions, expected) in [
        (&[&*format!("CA {HOSTS}")][..], "403 Forbidden"),
        (&[HOSTS, "CA EXPIRED"], "which expired at 2021"),
    ] {
        let chain = pki.chain(descriptions).unwrap();
        let address = serve_with(&pki, &chain).await;
        let mut list = Engine::Embedded.tool();
        list.env_clear().env("AWS_ACCESS_KEY_ID", "dummy-id").env("AWS_SECRET_ACCESS_KEY", "dummy");
        list.args([
            "backup",
            "list",
            "--store=s3://b",
            &format!("--store-endpoint=https://{address}"),
        ]);
        let output = list.arg("--store-cacert").arg(pki.file("cas.pem").path).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains(expected), "{printed}");
    }
}

#[tokio::test]
async fn public_cas_count_for_every_host_but_that_of_the_store() {
    let mut pki = Pki::new();
    pki.chain(&["CA"]).unwrap();
    let chain = pki.chain(&[HOSTS, "CA untrusted"]).unwrap();
    let address = serve_with(&pki, &chain).await;
    let certificates = CertificateDer::pem_file_iter(pki.file(&chain.certificates).path);
    let public = [certificates.unwrap().last().unwrap().unwrap()];
    for (store, is_trusted) in [(Some("127.0.0.1"), false), (Some("s3.test"), true), (None, true)] {
        let tls = https_config(&pki.file("cas.pem"), store, &public).unwrap();
        let client = reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls).build();
        let answer = client.unwrap().get(format!("https://{address}")).send().await;
        assert_eq!(answer.is_ok(), is_trusted, "{answer:?}");
    }
}
