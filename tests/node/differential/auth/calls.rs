//! Who may make which call, and what the answers are.

use std::collections::BTreeMap;

use quorate_client::peer::http_get;
use quorate_testkit::member::{Engine, Member};
use serde_json::Value;

use super::{BAD_TOKEN, DENIED, FAST_HASHES, METHODS, NO_USER, Session, enable_auth, start};
use crate::differential::watches::PATIENCE;

/// Plays `script.txt` on one server, and remembers the last token of each user.
struct Player {
    member: Member,
    tokens: BTreeMap<String, String>,
}

impl Player {
    async fn start(engine: Engine) -> Player {
        let tokens = [("-", ""), ("junk", "junk.1")].map(|(user, it)| (user.into(), it.into()));
        Player { member: start(engine, &[FAST_HASHES]).await, tokens: tokens.into() }
    }

    async fn play(&mut self, call: &str) -> Result<Value, String> {
        let (user, call) = call.split_once(' ').unwrap();
        let (method, fields) = call.split_once(' ').unwrap_or((call, ""));
        let token = self.tokens.entry(user.to_owned()).or_default();
        let mut response = Session::new(&self.member, token).call(method, fields).await?;
        match method {
            "Authenticate" => response["token"].take().as_str().unwrap().clone_into(token),
            // These depend on the server or on the time.
            "RangeStream" => response["rangeResponse"]["header"] = Value::Null,
            "MemberList" | "Status" | "LeaseTimeToLive" => response = Value::Null,
            _ => {}
        }
        Ok(response)
    }
}

#[tokio::test]
async fn users_roles_and_permissions_give_the_same_answers_as_in_etcd() {
    let (mut ours, mut theirs) =
        tokio::join!(Player::start(Engine::Embedded), Player::start(Engine::Etcd));
    let status = Session::new(&theirs.member, "").ok("Status", "").await;
    let is_current = status["version"].as_str().unwrap().starts_with("3.7.");
    let mut failures = Vec::new();
    let lines = include_str!("script.txt").lines();
    for line in lines.filter(|it| !it.is_empty() && !it.starts_with('#')) {
        let (call, expected) = line.split_once(" => ").unwrap_or((line, ""));
        let call = call.trim_start_matches(['+', '!']);
        let answer = ours.play(call).await;
        let is_expected = match &answer {
            Ok(response) => expected.is_empty() || response.to_string().contains(expected),
            Err(error) => !expected.is_empty() && error.contains(expected),
        };
        if !is_expected {
            failures.push(format!("{line}\n  ours: {answer:?}"));
        }
        if !line.starts_with('!') && (is_current || !line.starts_with('+')) {
            let other = theirs.play(call).await;
            if other != answer {
                failures.push(format!("{line}\n  ours: {answer:?}\n  etcd: {other:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A method that is added to the API has to refuse everybody but root, or be listed here.
#[tokio::test]
async fn every_defined_method_refuses_callers_without_the_right() {
    let member = start(Engine::Embedded, &[FAST_HASHES]).await;
    let root = enable_auth(&member).await;
    root.ok("LeaseGrant", "ID: 7, TTL: 600").await;
    root.ok("Put", "key: `k`, lease: 7").await;
    let before = root.ok("HashKV", "").await;
    let alice = Session::log_in(&member, "alice").await;
    let (anybody, junk) = (Session::new(&member, ""), Session::new(&member, "junk.1"));
    assert!(METHODS.len() > 50);
    for method in &*METHODS {
        let name = format!("{}.{}", method.parent_service().name(), method.name());
        let fields = match method.name() {
            _ if name.starts_with("Health.") => "",
            "Range" | "RangeStream" | "Put" | "DeleteRange" | "Unlock" => "key: `k`",
            "Txn" => "compare: [{key: `k`}]",
            "Watch" => "create_request: {key: `k`}",
            "LeaseRevoke" | "LeaseKeepAlive" => "ID: 7",
            "LeaseTimeToLive" => "ID: 7, keys: true",
            "Alarm" => "action: ACTIVATE, alarm: NOSPACE",
            "Proclaim" | "Resign" => "leader: {key: `k`, rev: 2}",
            "Authenticate" => "name: alice, password: secret-of-alice",
            _ => "",
        };
        let expected = match name.as_str() {
            "Auth.Authenticate" | "Health.Check" | "Health.Watch" => [""; 3],
            "Auth.AuthStatus" => ["", BAD_TOKEN, ""],
            "Cluster.MemberList" | "Maintenance.Status" | "Lease.LeaseGrant" => {
                [NO_USER, BAD_TOKEN, ""]
            }
            _ if method.full_name().starts_with("v3") => {
                [NO_USER, BAD_TOKEN, "Unknown: etcdserver: permission denied"]
            }
            _ => [NO_USER, BAD_TOKEN, DENIED],
        };
        for (session, expected) in [&anybody, &junk, &alice].into_iter().zip(expected) {
            let error = session.call(&name, fields).await.err();
            assert_eq!(error.unwrap_or_default(), expected, "{name}");
        }
    }
    assert_eq!(root.ok("HashKV", "").await, before);
}

#[tokio::test]
async fn http_pages_and_the_gateway_need_the_same_rights() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let member = start(Engine::Embedded, &[FAST_HASHES]).await;
    let root = enable_auth(&member).await.token;
    let alice = Session::log_in(&member, "alice").await.token;
    for page in ["health", "readyz", "livez", "metrics", "version"] {
        let answer = http_get(&format!("{}/{page}", member.client), PATIENCE).await;
        assert_eq!(answer.unwrap().status, 200, "{page}");
    }
    for (request, header, token, status) in [
        ("POST /v3/kv/range", "Token:", &*root, "400"),
        ("POST /v3/kv/range", "Authorization:", "junk", "401"),
        ("POST /v3/kv/range", "Authorization:", &alice, "403"),
        ("POST /v3/kv/range", "Authorization:", &root, "200"),
        ("POST /v3/kv/put", "Authorization: Bearer", &root, "200"),
        ("POST /v3beta/kv/put", "Grpc-Metadata-Token:", &root, "200"),
        ("GET /v2/members", "Other:", "", "401"),
        ("GET /v2/members/leader", "Authorization:", &alice, "200"),
        ("POST /v2/members", "Other:", "", "401"),
        ("PUT /v2/members/1", "Authorization:", &alice, "403"),
        ("DELETE /v2/members/1", "Authorization:", &alice, "403"),
        ("DELETE /v2/members/1", "Authorization:", &root, "404"),
    ] {
        let address = member.client.trim_start_matches("http://");
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let text = format!(
            "{request} HTTP/1.0\r\n{header} {token}\r\nContent-Length: 14\r\n\r\n{{\"key\":\"aw==\"}}"
        );
        socket.write_all(text.as_bytes()).await.unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer.split(' ').nth(1), Some(status), "{request} {header}: {answer}");
    }
}
