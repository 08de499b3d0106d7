//! Backups on real servers, which `make stores` installs. Each listens on loopback, and each client
//! has an endpoint and dummy credentials, so that nothing reaches a cloud.

use std::fs::{self, File};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hyper_util::rt::TokioIo;
use quorate_testkit::member::{Engine, Member, succeeded};
use quorate_testkit::ports::free_port;
use ring::hmac;

use super::faults::{EACH_SECOND, QUIET};
use super::support::{Backups, KEEP_ONE, Process, S3_CREDENTIALS, etcdctl, put, serve};

/// A full of this size is uploaded and downloaded in three parts.
const MULTIPART_MIB: i64 = 11;
const SIGNED: &str = "--aws-sigv4 aws:amz:us-east-1:s3 -u hidden-id:hidden-one \
                      -H x-amz-content-sha256:UNSIGNED-PAYLOAD";

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port("127.0.0.1"))
}

fn start_server(backups: &Backups, line: &str, variables: &[(&str, &str)]) -> Process {
    let programs = std::env::var_os("QUORATE_TEST_STORES").expect("`make stores` sets it");
    let (program, arguments) = line.split_once(' ').unwrap();
    let mut command = Command::new(Path::new(&programs).join(program));
    command.args(arguments.split_whitespace()).current_dir(backups.path("")).env_clear();
    command.env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", backups.path(""));
    let log = File::create(backups.path("server.log")).unwrap();
    command.envs(variables.iter().copied()).stdout(log.try_clone().unwrap()).stderr(log);
    Process(command.spawn().unwrap())
}

/// Repeats a request until the server, which may still be starting, accepts it.
#[track_caller]
fn curl(backups: &Backups, arguments: &str) {
    let options =
        "-q -sS --fail-with-body --retry 60 --retry-delay 1 --retry-all-errors --noproxy *";
    let mut command = Command::new("curl");
    let output = command.args(options.split(' ')).args(arguments.split(' ')).output().unwrap();
    println!("{}", fs::read_to_string(backups.path("server.log")).unwrap());
    succeeded(output);
}

/// Takes a store through fulls, changes, a second job, the retention and a restore.
async fn back_up_and_restore(backups: &Backups, mib: i64, expected_warnings: &[&str]) {
    let live = Member::started(Engine::Etcd).await;
    let job = backups.start(&live, &[QUIET, KEEP_ONE, &["--changes-seconds=6"]].concat());
    job.wait_for(1, 1);
    backups.start(&live, QUIET).assert_refused();
    for key in 0..mib {
        let mut value = vec![0; 1 << 20];
        getrandom::fill(&mut value).unwrap();
        put(&live, &key.to_string(), value).await;
    }
    job.wait_for(1, mib + 1);
    // The free pages of etcd's file hold copies of values, which could double the size of the full.
    etcdctl(&live, "defrag");
    etcdctl(&live, "role add causes-a-full");
    job.wait_until(|it| {
        job.log().contains("deleted expired") || it.warnings.contains_key("deletion")
    });
    let last = put(&live, "a", "last").await;
    let state = job.wait_for(1, last);
    assert!(state.warnings.keys().eq(expected_warnings), "{state:?}");
    job.stop();
    backups.expect("list", 0, &format!("revisions {} to {last}", mib + 1));
    backups.assert_equal_to(&live);
    assert_eq!(backups.run("get a"), "a\nlast\n");
}

#[tokio::test]
#[ignore = "for `make stores`"]
async fn versitygw_keeps_backups_under_object_lock() {
    let address = free_address();
    let backups = Backups::in_bucket("s3://bucket/etcd", &address, S3_CREDENTIALS);
    fs::create_dir(backups.path("versions")).unwrap();
    let line = format!(
        "versitygw -a hidden-id -s hidden-one --port {address} posix --versioning-dir {} {}",
        backups.path("versions").display(),
        backups.path("volume").display()
    );
    let _server = start_server(&backups, &line, &[]);
    let bucket = format!("{SIGNED} -X PUT http://{address}/bucket");
    curl(&backups, &format!("{bucket} -H x-amz-bucket-object-lock-enabled:true"));
    let rule = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
        <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>\
        </ObjectLockConfiguration>";
    let checksum =
        BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, rule.as_bytes()));
    curl(&backups, &format!("{bucket}?object-lock= -H x-amz-checksum-sha256:{checksum} -d {rule}"));
    back_up_and_restore(&backups, MULTIPART_MIB, &[]).await;
}

#[tokio::test]
#[ignore = "for `make stores`"]
async fn rclone_keeps_backups_but_ignores_conditions() {
    let address = free_address();
    let backups = Backups::in_bucket("s3://bucket/etcd", &address, S3_CREDENTIALS);
    let line = format!("rclone serve s3 --addr {address} --auth-key hidden-id,hidden-one volume");
    let _server = start_server(&backups, &line, &[]);
    curl(&backups, &format!("{SIGNED} -X PUT http://{address}/bucket"));
    back_up_and_restore(&backups, MULTIPART_MIB, &["claim"]).await;
}

#[tokio::test]
#[ignore = "for `make stores`"]
async fn seaweedfs_keeps_backups() {
    let port = free_port("127.0.0.1");
    let backups = Backups::in_bucket("s3://bucket", &format!("127.0.0.1:{port}"), S3_CREDENTIALS);
    let flag = |name: String| format!("-{name}={}", free_port("127.0.0.1"));
    let ports = ["master", "volume", "filer"]
        .map(|it| [format!("{it}.port"), format!("{it}.port.grpc")].map(flag).join(" "));
    let line = format!(
        "weed server -dir=volume -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
         -master.volumeSizeLimitMB=64 -volume.max=32 -filer.localSocket=filer.sock -s3 \
         -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.port={port} {} {}",
        flag("s3.port.grpc".to_owned()),
        ports.join(" ")
    );
    let variables: Vec<_> = S3_CREDENTIALS.lines().filter_map(|it| it.split_once('=')).collect();
    let _server = start_server(&backups, &line, &variables);
    curl(&backups, &format!("{SIGNED} -X PUT http://127.0.0.1:{port}/bucket"));
    back_up_and_restore(&backups, MULTIPART_MIB, &[]).await;
}

#[tokio::test]
#[ignore = "for `make stores`"]
async fn azurite_keeps_backups_beside_a_foreign_name() {
    let (port, key) = (free_port("127.0.0.1"), BASE64_STANDARD.encode("dummy-key"));
    let address = format!("127.0.0.1:{port}/orders");
    let credentials = format!("AZURE_STORAGE_ACCOUNT_KEY={key}");
    let mut backups = Backups::in_bucket("az://bucket/etcd", &address, &credentials);
    backups.store_flags += " --store-account=orders";
    let line = format!(
        "azurite-blob --blobHost 127.0.0.1 --blobPort {port} --disableTelemetry --inMemoryPersistence"
    );
    let _server = start_server(&backups, &line, &[("AZURITE_ACCOUNTS", &format!("orders:{key}"))]);
    let signed = b"orders\nwc\nb\nco\n\n2999-01-01T00:00:00Z\n\n\n2019-12-12\n";
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"dummy-key"), signed);
    let signature = BASE64_STANDARD.encode(signature).replace('+', "%2B");
    let sas = format!("sp=wc&ss=b&srt=co&se=2999-01-01T00:00:00Z&sv=2019-12-12&sig={signature}");
    let bucket = format!("-X PUT http://{address}/bucket");
    curl(&backups, &format!("{bucket}?restype=container&{sas}"));
    curl(&backups, &format!("{bucket}/etcd//old.db?{sas} -H x-ms-blob-type:BlockBlob -d x"));
    back_up_and_restore(&backups, MULTIPART_MIB, &[]).await;
}

/// The emulator has no multipart uploads, so the full is uploaded with one request.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "for `make stores`"]
async fn an_emulator_of_gcs_keeps_backups() {
    let port = free_port("127.0.0.1");
    let address = serve(Router::new().fallback(move |it: Request| relay_to_gcs(it, port))).await;
    let key =
        r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    let backups = Backups::in_bucket("gs://bucket/etcd", &address, key);
    fs::create_dir(backups.path("volume/bucket")).unwrap();
    let line = format!(
        "fake-gcs-server -scheme http -host 127.0.0.1 -port {port} -public-host {address} \
         -backend memory -data volume"
    );
    let _server = start_server(&backups, &line, &[]);
    curl(&backups, &format!("http://127.0.0.1:{port}/storage/v1/b/bucket"));
    back_up_and_restore(&backups, 6, &[]).await;
}

/// The emulator lists, reads and deletes with the XML API, but writes only with the JSON API.
async fn relay_to_gcs(mut request: Request, port: u16) -> Response {
    if request.method() == Method::PUT {
        let name = request.uri().path().strip_prefix("/bucket/").unwrap();
        let generation = request.headers().get("x-goog-if-generation-match");
        let condition = generation.map(|it| format!("&ifGenerationMatch={}", it.to_str().unwrap()));
        let query = format!("uploadType=media&name={name}{}", condition.unwrap_or_default());
        *request.uri_mut() = format!("/upload/storage/v1/b/bucket/o?{query}").parse().unwrap();
        *request.method_mut() = Method::POST;
    }
    let stream = TokioIo::new(tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let mut response = sender.send_request(request).await.unwrap().map(Body::new);
    response.headers_mut().entry("etag").or_insert(HeaderValue::from_static("1"));
    response
}

#[tokio::test]
#[ignore = "for `make stores`"]
async fn versitygw_keeps_the_backups_through_an_outage_and_new_credentials() {
    let (live, address) = (Member::started(Engine::Etcd).await, free_address());
    let backups = Backups::in_bucket("s3://bucket/a/b", &address, S3_CREDENTIALS);
    let start_server = |secret: &str| {
        let dir = backups.path("store").display().to_string();
        let line = format!("versitygw -a hidden-id -s {secret} --port {address} posix {dir}");
        start_server(&backups, &line, &[])
    };
    let set_secret = |secret: &str| {
        let text = format!("AWS_ACCESS_KEY_ID=hidden-id\nAWS_SECRET_ACCESS_KEY={secret}\n");
        fs::write(backups.path("env"), text).unwrap();
    };
    let server = start_server("hidden-one");
    live.wait_until(async || TcpStream::connect(&address).is_ok()).await;
    let run = format!("run --endpoints={}", live.client);
    set_secret("hidden-wrong");
    assert!(!backups.expect(&run, 1, "403 Forbidden (SignatureDoesNotMatch)").contains("hidden"));
    set_secret("hidden-one");
    backups.expect(&run, 1, "create the bucket");
    fs::create_dir(backups.path("store/bucket")).unwrap();

    // The full needs two parts.
    for key in 0..7 {
        let mut value = vec![0; 1 << 20];
        getrandom::fill(&mut value).unwrap();
        put(&live, &key.to_string(), value).await;
    }
    let job = backups.start(&live, &["--no-drill"]);
    job.wait_for(1, 8);
    backups.start(&live, &[]).assert_refused();
    drop(server);
    let last = put(&live, "during", "the outage").await;
    job.wait_until(|it| it.problems.contains_key("store"));
    let _server = start_server("hidden-two");
    job.wait_until(|it| it.problems["store"].contains("403"));
    assert!(!(job.log() + &job.page("/state").unwrap()).contains("hidden"));
    set_secret("hidden-two");
    job.wait_for(1, last);
    job.stop();
    backups.assert_equal_to(&live);

    let job = backups.start(&live, &["--no-drill", EACH_SECOND, "--keep-days=0", "--keep-fulls=1"]);
    job.wait_until(|_| job.log().contains("deleted expired"));
    job.stop();
    backups.expect("list", 0, &format!("revisions {last} to {last}"));
}
