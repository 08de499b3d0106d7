//! Backups in a bucket.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use quorate::backup::{Store, StoreOptions};

use super::faults::EACH_SECOND;
use super::support::{Backups, Process, put};
use crate::member::{Engine, Member, succeeded};
use crate::ports::free_port;

/// `Store::open` sends no request, so this test cannot reach a metadata service even if it fails.
#[test]
fn a_bucket_without_complete_credentials_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let open = |location: &str, credentials: &str| {
        fs::write(&file, credentials).unwrap();
        let store = Store::open(StoreOptions {
            location: location.parse().unwrap(),
            endpoint: None,
            region: None,
            ca_file: None,
            credentials_file: Some(file.path().into()),
            uses_cloud_identity: false,
        });
        store.map(drop).map_err(|it| it.to_string())
    };
    let incomplete = "AWS_ACCESS_KEY_ID=a\nGOOGLE_SERVICE_ACCOUNT_KEY=\nAZURE_CLIENT_ID=a";
    for location in ["s3://b", "gs://b/p", "az://b/p/"] {
        assert!(open(location, incomplete).unwrap_err().contains("add --cloud-identity"));
    }
    let error = open("s3://b", "\nhunter2").unwrap_err();
    assert!(error.contains("line 2") && !error.contains("hunter2"), "{error}");
    // `jq` without `-r` writes a key as a JSON string, which the parser would quote.
    let key_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key_file, r#""{\"private_key\": \"hunter2\"}""#).unwrap();
    let variable = format!("GOOGLE_APPLICATION_CREDENTIALS={}", key_file.path().display());
    let error = open("gs://b", &variable).unwrap_err();
    assert!(error.contains("as it was downloaded") && !error.contains("hunter2"), "{error}");
    let error = open("az://b", "AZURE_STORAGE_ACCOUNT_KEY=YQ==").unwrap_err();
    assert!(error.contains("check AZURE_STORAGE_ACCOUNT_NAME"), "{error}");
    open("s3://b", "\u{feff}[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b")
        .unwrap();
    open("az://b", "AZURE_STORAGE_ACCOUNT_NAME=a\nexport AZURE_STORAGE_ACCOUNT_KEY='YQ=='")
        .unwrap();
}

/// Amazon S3 answers an expired session with the status 400, and repeats the token in the body.
#[tokio::test(flavor = "multi_thread")]
async fn expired_credentials_are_named_without_their_token() {
    let answer = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>ExpiredToken</Code>\
        <Message>The provided token has expired.</Message><Token-0>hidden-token</Token-0></Error>";
    let respond = async move |headers: HeaderMap| match headers.get("x-amz-security-token") {
        Some(token) if token == "hidden-token" => (StatusCode::BAD_REQUEST, answer),
        _ => (StatusCode::FORBIDDEN, "the request has no session token"),
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, mut backups) = (listener.local_addr().unwrap(), Backups::new());
    tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
    backups.store_flags =
        format!("--store=s3://bucket --store-endpoint=http://{address} --store-credentials=env");
    let variables = "AWS_ACCESS_KEY_ID=hidden-id\nAWS_SECRET_ACCESS_KEY=hidden-key\nAWS_SESSION_TOKEN=hidden-token";
    fs::write(backups.path("env"), variables).unwrap();
    for command in ["list", "export restored.db"] {
        let printed = backups.expect(command, 1, "(ExpiredToken); check that the credentials");
        assert!(!printed.contains("hidden"), "{printed}");
    }
    assert!(!backups.path("restored.db").exists());

    let live = Member::started(Engine::Quorate).await;
    let job = backups.start(&live, &["--retry-start"]);
    let state = job.wait_until(|it| it.problems.contains_key("store"));
    assert!(!state.ready && state.problems["store"].contains("(ExpiredToken); check"), "{state:?}");
    assert!(!(job.log() + &job.page("/state").unwrap()).contains("hidden"));
}

#[tokio::test]
#[ignore = "builds an S3 server with Go"]
async fn a_real_s3_server_keeps_the_backups_through_an_outage_and_new_credentials() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/build-versitygw.sh");
    let program = succeeded(Command::new("sh").arg(script).output().unwrap());
    let address = format!("127.0.0.1:{}", free_port("127.0.0.1"));
    let (live, mut backups) = (Member::started(Engine::Etcd).await, Backups::new());
    backups.store_flags = format!(
        "--store=s3://bucket/a/b --store-endpoint=http://{address} --store-credentials=env"
    );
    let start_server = |secret: &str| {
        let mut command = Command::new(program.trim());
        command.env_clear().env("ROOT_ACCESS_KEY", "hidden-id").env("ROOT_SECRET_KEY", secret);
        command.args(["--port", &address, "--quiet", "posix"]).arg(backups.path("store"));
        Process(command.stdout(Stdio::null()).spawn().unwrap())
    };
    let set_secret = |secret: &str| {
        let text = format!("AWS_ACCESS_KEY_ID=hidden-id\nAWS_SECRET_ACCESS_KEY={secret}\n");
        fs::write(backups.path("env"), text).unwrap();
    };
    let server = start_server("hidden-one");
    live.wait_until(async || TcpStream::connect(&address).is_ok()).await;
    let run = format!("run --endpoints={}", live.client_url);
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
