//! Clients that use the wrong protocol, send garbage, stall or stay idle affect only themselves.

use futures_util::stream::{self, StreamExt};
use quorate_io::tls;
use quorate_io::tls::{HttpVersions, Stream, Tls};
use quorate_node::embedded::raise_file_limit;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::{Ca, NODE_HOSTS, TIMEOUT, get, lone_node, wait_for_log};
use crate::hostile::{noise, resident};
use crate::support::{Cluster, Engine, HOST, free_port, now};

const PARTIAL_HELLO: &[u8] = b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03";
/// The preface of HTTP/2, with empty settings.
const HTTP2_OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn plain(url: &str) -> String {
    url.replace("https:", "http:")
}

async fn send(tls: &Tls, url: &str, bytes: &[u8]) -> Stream {
    let mut stream = tls.connect(&url.parse().unwrap(), HttpVersions::Both).await.unwrap();
    // The node may close the connection before it has read everything.
    let _ = stream.write_all(bytes).await;
    stream
}

async fn read_until_closed(mut stream: Stream) -> String {
    let mut answer = Vec::new();
    let _ = timeout(TIMEOUT, stream.read_to_end(&mut answer)).await.expect("the node closes it");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn the_wrong_scheme_is_explained_to_the_client_and_once_in_the_log() {
    let (ca, open) = (Ca::new("ca"), Cluster::running(Engine::Embedded, 1));
    let (secure, tls) = (lone_node(&ca, |it| it), Tls::default());
    let (secure, open) = (&secure.nodes[0], &open.nodes[0]);
    for _ in 0..3 {
        for url in [&secure.client, &secure.peer] {
            let stream = send(&tls, &plain(url), b"GET /version HTTP/1.1\r\n\r\n").await;
            let answer = read_until_closed(stream).await;
            assert!(answer.starts_with("HTTP/1.1 400") && answer.contains("https://"), "{answer}");
        }
        for url in [&open.client, &open.peer] {
            let error = get(&tls, &url.replace("http:", "https:"), "/").await.unwrap_err();
            assert!(error.contains("use an http:// URL"), "{error}");
        }
    }
    assert_eq!(secure.said().matches("plain text was sent to a TLS port").count(), 2);
    assert_eq!(open.said().matches("TLS was sent to a plain-text port").count(), 2);
}

#[tokio::test]
async fn garbage_oversized_headers_and_stalled_handshakes_keep_nobody_out() {
    raise_file_limit().unwrap();
    let (ca, metrics) = (Ca::new("ca"), format!("https://{HOST}:{}", free_port()));
    let cluster = lone_node(&ca, |it| it.arg("--listen-metrics-urls", &metrics));
    let (node, tls) = (&cluster.nodes[0], ca.tls(&ca.issue("app", &[])));
    let long_header =
        [b"GET /version HTTP/1.1\r\nx: ", &vec![b'a'; 1 << 20][..], b"\r\n\r\n"].concat();
    let mut stalled = Vec::new();
    for url in [&node.client, &node.peer] {
        for (url, bytes) in [
            (&plain(url), [PARTIAL_HELLO, &noise(100_000)].concat()),
            (&plain(url), b"\x16\x03\x03\xff\xff".to_vec()),
            (url, noise(100_000)),
            (url, [HTTP2_OPENING, &noise(100_000)].concat()),
            (url, long_header.clone()),
        ] {
            assert!(!read_until_closed(send(&tls, url, &bytes).await).await.contains("200 OK"));
        }
        for _ in 0..300 {
            stalled.push(send(&tls, &plain(url), PARTIAL_HELLO).await);
        }
        assert_eq!(get(&tls, url, "/version").await, Ok(200));
    }
    // A port at its limit closes stalled connections long before their usual 10 s are over.
    for _ in 0..70 {
        stalled.push(send(&tls, &plain(&metrics), PARTIAL_HELLO).await);
    }
    let began = now();
    wait_for_log(node, "the maximum number of client connections is reached");
    assert_eq!(get(&tls, &metrics, "/livez").await, Ok(200));
    assert!(began.elapsed().as_secs() < 9, "{:?}", began.elapsed());
    node.ask(&["put", "k", "v"]);
}

/// The transport between members never flushes.
#[tokio::test]
async fn a_message_that_overfills_the_socket_is_answered_without_a_flush() {
    let ca = Ca::new("ca");
    let tls = ca.tls(&ca.issue("node", NODE_HOSTS));
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_send_buffer_size(4096).unwrap();
    socket.bind(format!("{HOST}:0").parse().unwrap()).unwrap();
    let url = format!("https://{}", socket.local_addr().unwrap());
    let (listener, message) = (socket.listen(1).unwrap(), noise(300_000));
    let sender = async {
        let (socket, _) = listener.accept().await.unwrap();
        let mut stream = tls::accept(socket, Some(&tls), HttpVersions::Http1).await.unwrap();
        stream.write_all(&message).await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 1);
    };
    let receiver = async {
        let (mut stream, mut received) = (send(&tls, &url, b"").await, vec![0; message.len()]);
        stream.read_exact(&mut received).await.unwrap();
        stream.write_u8((received == message).into()).await.unwrap();
    };
    timeout(TIMEOUT, async { tokio::join!(sender, receiver) }).await.unwrap();
}

#[tokio::test]
#[ignore = "takes half a minute, and needs a limit of 15,000 open files"]
async fn ten_thousand_idle_clients_keep_nobody_out_and_stalled_handshakes_time_out() {
    raise_file_limit().unwrap();
    let ca = Ca::new("ca");
    let tls = ca.tls(&ca.issue("app", &[]));
    for cluster in [Cluster::running(Engine::Embedded, 1), lone_node(&ca, |it| it)] {
        let node = &cluster.nodes[0];
        let before = resident(node);
        let stalled = [
            send(&tls, &plain(&node.client), PARTIAL_HELLO).await,
            send(&tls, &plain(&node.peer), PARTIAL_HELLO).await,
        ];
        let open = async |_| {
            let mut stream = send(&tls, &node.client, HTTP2_OPENING).await;
            stream.read_u8().await.expect("the node sends its settings");
            stream
        };
        // Under tokio's budget for one task, some of these would get no turn until their handshake times out.
        let opening = stream::iter(0..10_000).map(open).buffer_unordered(500).collect();
        let idle: Vec<_> = tokio::task::unconstrained(opening).await;
        assert!(node.ctl(&["put", "k", "v"]).status.success());
        let kib_each = (resident(node) - before) / idle.len() as u64;
        println!("{}: {kib_each} KiB for each connection", node.client);
        assert!(kib_each < 100);
        for stream in stalled {
            read_until_closed(stream).await;
        }
    }
}
