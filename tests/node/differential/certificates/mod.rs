//! Tables of certificates and keys, which openssl creates and presents to Quorate and to etcd.
//!
//! The verdict of a row is `accepted` or `refused` by both, or `only etcd` if Quorate alone refuses.
//! Words of Quorate's reason follow a colon. With `Go 1.N,` before it, an etcd that was built with
//! an older Go is not asked.

mod keys;
mod pki;
mod store;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_io::tls::{CaFile, HttpVersions, Tls, accept};
use quorate_testkit::member::{Engine, Member, free_url};
use quorate_testkit::process::Ran;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use self::pki::{Chain, Pki};

const VERSIONS: [&str; 2] = ["-tls1_3", "-tls1_2"];

/// For a port that allows only the common name `zoë`.
const COMMON_NAMES: &str = "
    the last of two | accepted | LEAF subject:/DC=corp/CN=Users/CN=zoë
    the first of two | refused | LEAF subject:/CN=zoë/CN=bob
    beside another attribute | accepted | LEAF subject:/UID=7+CN=zoë
    a T61String | Go 1.26, accepted | LEAF subject:/CN=zoë strings:nombstr
    a BMPString | accepted | LEAF subject:/CN=zoë strings:pkix
    another case | refused | LEAF subject:/CN=Zoë
    none | refused | LEAF subject:/O=zoë";

/// For a port that allows only the host `etcd-0.etcd`.
const HOSTS: &str = "
    another case | accepted | subjectAltName=DNS:ETCD-0.etcd
    a short wildcard | accepted | subjectAltName=DNS:*.etcd
    after a malformed name | accepted | subjectAltName=DNS:etcd:2379,DNS:etcd-0.etcd
    a wildcard below it | refused | subjectAltName=DNS:*.etcd-0.etcd
    only wildcards | refused | subjectAltName=DNS:*,DNS:*.*
    a part of a label | refused | subjectAltName=DNS:etcd-*.etcd
    the common name | refused | LEAF subject:/CN=etcd-0.etcd";

#[tokio::test]
#[ignore = "slow, so the release check runs it"]
async fn both_accept_the_same_chains_and_quorate_says_why_it_refuses_one() {
    compare(include_str!("chains.txt"), "--client-cert-auth").await;
}

#[tokio::test]
async fn both_read_the_same_common_name() {
    compare(COMMON_NAMES, "--peer-cert-allowed-cn=zoë").await;
}

#[tokio::test]
async fn both_take_a_certificate_for_the_same_hosts() {
    compare(HOSTS, "--client-cert-allowed-hostname=etcd-0.etcd").await;
}

#[test]
fn a_chain_is_refused_if_any_of_its_bytes_is_changed() {
    let mut pki = Pki::new();
    let leaf = "subjectAltName=DNS:a.test,IP:10.0.0.1 extendedKeyUsage=clientAuth";
    let issuer = "CA nameConstraints=permitted;DNS:test certificatePolicies=1.2.3.4";
    let chain = pki.chain(&[leaf, issuer, "CA"]).unwrap();
    let chain = CertificateDer::pem_file_iter(pki.file(&chain.certificates).path).unwrap();
    let chain: Vec<_> = chain.take(2).map(|it| it.unwrap().to_vec()).collect();
    let cas = CaFile::read(&pki.file("cas.pem")).unwrap();
    let is_accepted = |chain: &[Vec<u8>]| {
        let [leaf, issuer] = [0, 1].map(|at| {
            let text = BASE64_STANDARD.encode(&chain[at]);
            format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
        });
        pki.write("changed", &(leaf + &issuer));
        matches!(cas.verify(&pki.file("changed")), Ok(Ok(_)))
    };
    assert!(is_accepted(&chain));
    for (number, certificate) in chain.iter().enumerate() {
        for at in 0..certificate.len() {
            let mut changed = chain.clone();
            changed[number][at] ^= 1 << (at % 8);
            assert!(!is_accepted(&changed), "byte {at} of certificate {number}");
        }
    }
}

/// Presents each chain on the port to which `flag` applies.
async fn compare(table: &str, flag: &str) {
    let mut pki = Pki::new();
    let lines = table.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    let rows = lines.map(|it| it.split(" | ").collect::<Vec<_>>());
    let rows: Vec<_> = rows.filter_map(|it| Some((it[0], it[1], pki.chain(&it[2..])?))).collect();
    let own = pki.chain(&["subjectAltName=IP:127.0.0.1"]).unwrap();
    let ((_ours, ours), (_theirs, theirs)) = tokio::join!(
        start(Engine::Embedded, &pki, &own, flag),
        start(Engine::Etcd, &pki, &own, flag)
    );
    let (cas, go) = (CaFile::read(&pki.file("cas.pem")).unwrap(), go_minor_version());
    let mut faults = Vec::new();
    for (name, verdict, chain) in rows {
        let condition = verdict.strip_prefix("Go 1.").and_then(|it| it.split_once(", "));
        let (since, verdict) = condition.unwrap_or(("0", verdict));
        let (verdict, reason) = verdict.split_once(": ").unwrap_or((verdict, ""));
        let given = cas.verify(&pki.file(&chain.certificates)).unwrap().err().unwrap_or_default();
        let is_wrong = |version| is_served(&pki, &ours, &chain, version) != (verdict == "accepted");
        // The versions differ only in how the leaf signs the handshake.
        let versions = if chain.key.starts_with("P-256") { 1 } else { 2 };
        if VERSIONS.into_iter().take(versions).any(is_wrong) || !given.contains(reason) {
            faults.push(format!("{name}: Quorate differs from {verdict:?}: {given}"));
        }
        if go >= since.parse().unwrap()
            && is_served(&pki, &theirs, &chain, "") == (verdict == "refused")
        {
            faults.push(format!("{name}: etcd differs from {verdict:?}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

fn go_minor_version() -> u32 {
    let text = Ran::of(Engine::Etcd.program(), &["--version"]).stdout;
    let version = text.split_once("go1.").unwrap().1;
    version.split(|it: char| !it.is_ascii_digit()).next().unwrap().parse().unwrap()
}

/// Starts a member with TLS on the port to which `flag` applies, and returns that port's address.
async fn start(engine: Engine, pki: &Pki, own: &Chain, flag: &str) -> (Member, String) {
    let (mut member, address) = (Member::new(engine, "default"), free_url().replace("http://", ""));
    let prefix = if flag.starts_with("--peer-") {
        member.peer = format!("https://{address}");
        "--peer-"
    } else {
        member.flags.push(format!("--listen-client-urls={},https://{address}", member.client));
        "--"
    };
    for (name, file) in [("cert", &*own.certificates), ("key", &own.key), ("trusted-ca", "cas.pem")]
    {
        member.flags.push(format!("{prefix}{name}-file={}", pki.file(file).path.display()));
    }
    // A single member waits for one election before it serves.
    member.start(&[flag, "--heartbeat-interval=20", "--election-timeout=200"]).wait_ready().await;
    (member, address)
}

/// Whether a request is answered. At security level 0, openssl presents even the weakest chain.
fn is_served(pki: &Pki, address: &str, Chain { certificates, key }: &Chain, flags: &str) -> bool {
    let line = format!(
        "printf 'GET /version HTTP/1.0\\r\\n\\r\\n' | timeout 60 openssl s_client -quiet {flags} \
         -connect {address} -servername localhost -cipher DEFAULT@SECLEVEL=0 -no-CAfile -no-CApath \
         -no-CAstore -cert {certificates} -cert_chain {certificates} -key {key}"
    );
    let output = pki.shell(&line).output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    let is_served = output.stdout.starts_with(b"HTTP/1");
    // Without this, a mistake in the command would pass for a refusal.
    assert!(is_served || log.contains("depth=0") || log.contains("alert"), "{line}: {log}");
    is_served
}

/// Returns the address of a port that answers every request with the status 403.
async fn serve(tls: Tls) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let answer = async {
                let mut stream = accept(socket, Some(&tls), HttpVersions::Http1).await?;
                stream.read_u8().await?;
                stream.write_all(b"HTTP/1.0 403 Forbidden\r\n\r\n").await?;
                stream.shutdown().await
            };
            // The client finds out what has failed.
            let _ = answer.await;
        }
    });
    address
}
