//! Backups in a bucket.

use std::fs;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use quorate_backup::{Store, StoreOptions};
use quorate_testkit::member::{Engine, Member};

use super::support::Backups;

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
            account: None,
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
    let expected = "(ExpiredToken): The provided token has expired; check that the credentials";
    for command in ["list", "export restored.db"] {
        let printed = backups.expect(command, 1, expected);
        assert!(!printed.contains("hidden"), "{printed}");
    }
    assert!(!backups.path("restored.db").exists());

    let live = Member::started(Engine::Embedded).await;
    let job = backups.start(&live, &["--retry-start"]);
    let state = job.wait_until(|it| it.problems.contains_key("store"));
    assert!(!state.ready && state.problems["store"].contains(expected), "{state:?}");
    assert!(!(job.log() + &job.page("/state").unwrap()).contains("hidden"));
}
