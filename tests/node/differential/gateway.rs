//! The JSON gateway: the same requests to our node and to a real etcd, and bad ones to ours.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::Member;

use crate::differential::concurrency::wait_for_queue_length;
use crate::differential::watches::PATIENCE;

/// A request on a connection of its own.
struct Call(BufReader<TcpStream>);

impl Call {
    async fn open(member: &Member, path: &str, header: &str) -> Call {
        let stream = TcpStream::connect(member.client.trim_start_matches("http://")).await;
        let mut call = Call(BufReader::new(stream.unwrap()));
        call.send(&format!(
            "POST /{path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{header}\r\n\r\n"
        ))
        .await;
        call
    }

    async fn post(member: &Member, path: &str, json: &str) -> Call {
        let mut call = Call::open(member, path, &format!("Content-Length: {}", json.len())).await;
        call.send(json).await;
        call
    }

    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    async fn send_chunk(&mut self, text: &str) {
        self.send(&format!("{:x}\r\n{text}\r\n", text.len())).await;
    }

    /// Skips other lines, such as headers and the lengths of chunks.
    async fn line_starting_with(&mut self, start: &str) -> String {
        let mut line = String::new();
        while !line.starts_with(start) {
            line.clear();
            let read = tokio::time::timeout(PATIENCE, self.0.read_line(&mut line)).await;
            assert_ne!(read.unwrap().unwrap(), 0, "the response has ended");
        }
        line
    }

    async fn status(&mut self) -> u16 {
        self.line_starting_with("HTTP/").await.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// The next object, without what differs between any two servers.
    async fn json(&mut self) -> Value {
        let mut json: Value = serde_json::from_str(&self.line_starting_with("{").await).unwrap();
        for path in ["/header", "/result/header"] {
            if let Some(Value::Object(header)) = json.pointer_mut(path) {
                header.retain(|key, _| key == "revision");
            }
        }
        // Before 3.6, etcd repeats the message of an error under this key.
        json.as_object_mut().unwrap().retain(|key, value| key != "error" || !value.is_string());
        json
    }
}

/// Each line has a path, the number of objects to read from the response, and the request.
const REQUESTS: &str = r#"v3/kv/put 1 {"key":"YQ==","value":"/+8A","unknown":[1]}
v3/lease/grant 1 {"ID":"9223372036854775807","TTL":900}
v3/lease/grant 1 {"ID":26,"TTL":"900"}
v3/kv/put 1 {"key":"YQ==","lease":9223372036854775807,"prevKv":true}
v3beta/kv/range 1 {"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":1,"limit":null}
v3/kv/txn 1 {"compare":[{"key":"YQ==","target":"CREATE","createRevision":0}],"failure":[{"requestRange":{"key":"YQ=="}}]}
v3/kv/deleterange 1 {"key":"YQ==","prev_kv":true}
v3/watch 2 {"create_request":{"key":"YQ==","start_revision":1}}
v3/lease/keepalive 1 {"ID":26}
v3/kv/lease/timetolive 1 {"ID":6}
v3/lock/lock 1 {"name":"cQ==","lease":26}
v3/lock/lock 1 {"name":"cQ==","lease":26}
v3/lock/lock 1 {"name":"cQ==","lease":6}
v3/lock/unlock 1 {"key":"cS8xYQ=="}
v3/lock/unlock 1 {}
v3/election/leader 1 {"name":"cQ=="}
v3/election/campaign 1 {"name":"cQ==","lease":26,"value":"YQ=="}
v3/election/proclaim 1 {"leader":{"key":"cS8xYQ==","rev":7,"lease":26},"value":"Yg=="}
v3/election/proclaim 1 {"leader":{"key":"cS8xYQ==","rev":5,"lease":26}}
v3/election/proclaim 1 {}
v3/election/resign 1 {"leader":{"key":"cS8xYQ==","rev":5,"lease":26}}
v3/election/leader 1 {"name":"cQ=="}
v3/election/observe 1 {"name":"cQ=="}
v3/election/resign 1 {"leader":{"key":"cS8xYQ==","rev":7,"lease":26}}
v3/kv/txn 1 {"success":[{"requestPut":{"key":"Yg==\n","value":"YW\r\nJj\n"}}]}
v3/kv/range 1 {"key":"Yg==\n","range_end":"Yw=\n="}
v3/kv/compaction 1 {"revision":3}
v3/kv/range 1 {"key":"YQ==","revision":2}
v3/lease/revoke 1 {"ID":6}
v3/kv/range 1
v3/kv/range 1 {"key":
v3/kv/range 1 key=a"#;

#[tokio::test]
async fn json_requests_get_the_responses_of_a_real_etcd() {
    let (ours, etcd) = tokio::join!(Member::started(Embedded), Member::started(Etcd));
    for line in REQUESTS.lines() {
        let mut words = line.split(' ');
        let [path, count, json] = [(); 3].map(|()| words.next().unwrap_or_default());
        // Since 3.6, etcd counts line breaks in base64 as a part of its length, and refuses the padding.
        let unbroken = json.replace(r"\n", "").replace(r"\r", "");
        let (mut ours, mut etcd) =
            tokio::join!(Call::post(&ours, path, json), Call::post(&etcd, path, &unbroken));
        assert_eq!(ours.status().await, etcd.status().await, "{line}");
        for _ in 0..count.parse().unwrap() {
            assert_eq!(ours.json().await, etcd.json().await, "{line}");
        }
    }
    let list = Call::post(&ours, "v3/cluster/member/list", "").await.json().await;
    assert_eq!(list["members"][0]["peerURLs"][0], ours.peer);
}

#[tokio::test]
async fn a_stream_answers_while_its_requests_arrive_and_a_closed_connection_cancels_its_call() {
    let ours = Member::started(Embedded).await;
    let mut watch = Call::open(&ours, "v3/watch", "Transfer-Encoding: chunked").await;
    watch.send_chunk(r#"{"create_request":{"key":"YQ=="}} {"cancel_"#).await;
    assert_eq!(watch.json().await["result"]["created"], true);
    ours.run(Etcd, &["put", "a", "b"]);
    assert_eq!(watch.json().await["result"]["events"][0]["kv"]["value"], "Yg==");
    watch.send_chunk(r#"request":{}}"#).await;
    assert_eq!(watch.json().await["result"]["canceled"], true);
    watch.send_chunk("nonsense").await;
    assert_eq!(watch.json().await["error"]["code"], 3);

    let lock = || Call::post(&ours, "v3/lock/lock", r#"{"name":"cQ=="}"#);
    assert_eq!(lock().await.status().await, 200);
    let waiting = lock().await;
    wait_for_queue_length(&ours, 2).await;
    drop(waiting);
    wait_for_queue_length(&ours, 1).await;
}

#[tokio::test]
async fn bad_requests_and_web_pages_are_refused_and_the_gateway_can_be_turned_off() {
    let ours = Member::tuned(Embedded, "ours");
    ours.start(&["--max-request-bytes=1024"]).wait_ready().await;
    let nested =
        |n| format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(n), "}]}".repeat(n));
    let put = |bytes| format!(r#"{{"key":"YQ==","value":"{}"}}"#, "A".repeat(bytes));
    for (path, json, status, text) in [
        ("v3/kv/put", r#"{"key":"not base64"}"#.to_owned(), 400, "field key"),
        ("v3/kv/put", put(2000), 400, "request is too large"),
        ("v3/kv/put", " ".repeat(2 * (1024 + (512 << 10)) + 1), 429, "longer than"),
        ("v3/kv/txn", nested(21), 200, "succeeded"),
        ("v3/kv/txn", nested(22), 400, "nested more than"),
        ("v3/auth/enable", String::new(), 400, "root user does not exist"),
        ("v3/kv/nothing", String::new(), 404, "Not Found"),
    ] {
        let mut call = Call::post(&ours, path, &json).await;
        let response = (call.status().await, call.json().await.to_string());
        assert!(response.0 == status && response.1.contains(text), "{path}: {response:?}");
    }
    let path = "v3/maintenance/status";
    assert_eq!(Call::open(&ours, path, "Origin: null").await.status().await, 403);
    ours.kill();
    ours.start(&["--enable-grpc-gateway=false"]).wait_ready().await;
    assert_eq!(Call::post(&ours, path, "").await.status().await, 404);
}
