//! A client that asks for far more than the member's memory and reads nothing, beside one that reads.
//! Each kind of response is bounded, the bystander is served, and the frozen client loses nothing.

use std::time::Duration;

use axum::http::Request;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::bytes::Bytes;
use quorate_engine::api::ApiOptions;
use quorate_engine::watch::WatchLimits;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::range_request::SortTarget;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_io::proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest, request_op,
};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::watch::support::{PATIENCE, SILENCE, Served, bytes, watch_range};

const MEMORY_LIMIT: usize = 256 << 20;
/// Less than the time after which a stalled client loses its memory.
const BYSTANDER_TIMEOUT: Duration = Duration::from_secs(15);
const VALUE_BYTES: usize = 100_000;
const KEYS: usize = 20;
const LIST_BYTES: usize = KEYS * VALUE_BYTES;

async fn start() -> Served {
    let options = ApiOptions { memory_limit: MEMORY_LIMIT, ..ApiOptions::default() };
    Served::start_with(options, WatchLimits::default(), Duration::from_secs(600)).await
}

fn fill(served: &Served) {
    for number in 0..KEYS {
        served.put(&format!("k{number:02}"), &"v".repeat(VALUE_BYTES));
    }
}

fn list() -> RangeRequest {
    RangeRequest { key: bytes("k"), range_end: bytes("l"), ..RangeRequest::default() }
}

fn get() -> RangeRequest {
    RangeRequest { key: bytes("k00"), ..RangeRequest::default() }
}

fn history() -> WatchCreateRequest {
    WatchCreateRequest { start_revision: 1, ..watch_range("k", "l") }
}

/// A connection whose calls read nothing beyond a small window until it is thawed.
struct Frozen {
    /// Each call ends when it has read the expected number of bytes.
    calls: JoinSet<()>,
    is_thawed: watch::Sender<bool>,
}

impl Frozen {
    async fn call(
        served: &Served,
        (method, message): (&str, impl Message),
        count: usize,
        expected_bytes: usize,
    ) -> Frozen {
        let socket = TokioIo::new(TcpStream::connect(&served.address).await.unwrap());
        let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(16 << 10).initial_connection_window_size(64 << 20);
        let (mut sender, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        let body = Bytes::from([&[0][..], &length, &message.encode_to_vec()].concat());
        let mut frozen = Frozen { calls: JoinSet::new(), is_thawed: watch::Sender::new(false) };
        for _ in 0..count {
            let request = Request::post(format!("http://{}/etcdserverpb.{method}", served.address))
                .header("content-type", "application/grpc")
                .body(Full::new(body.clone()));
            let response = sender.send_request(request.unwrap());
            let mut is_thawed = frozen.is_thawed.subscribe();
            frozen.calls.spawn(async move {
                let response = response.await.unwrap();
                is_thawed.wait_for(|it| *it).await.unwrap();
                read(response.into_body(), expected_bytes).await;
            });
        }
        frozen
    }

    async fn thaw(self) {
        self.is_thawed.send_replace(true);
        timeout(PATIENCE, self.calls.join_all()).await.unwrap();
    }
}

async fn read(mut body: Incoming, mut bytes: usize) {
    while bytes > 0 {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        bytes = bytes.saturating_sub(data.len());
    }
}

/// The value of a counter once it is above 0 and has stopped growing.
async fn settled(served: &Served, name: &str) -> usize {
    let (mut last, deadline) = (0, tokio::time::Instant::now() + PATIENCE);
    loop {
        assert!(tokio::time::Instant::now() < deadline, "{name} is {last}");
        sleep(SILENCE).await;
        let value = counter(served, name).await;
        if value > 0 && value == last {
            return value;
        }
        last = value;
    }
}

async fn counter(served: &Served, name: &str) -> usize {
    let socket = TokioIo::new(TcpStream::connect(&served.address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("/metrics").header("host", "x").body(Full::<Bytes>::default());
    let response = sender.send_request(request.unwrap()).await.unwrap();
    let page = response.into_body().collect().await.unwrap().to_bytes();
    let page = String::from_utf8_lossy(&page);
    let value = page.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap().parse().unwrap()
}

/// Another connection gets each kind of response in time.
async fn serve_bystander(served: &Served) {
    let calls = async {
        let mut kv = KvClient::new(served.channel().await);
        assert_eq!(kv.range(get()).await.unwrap().into_inner().kvs.len(), 1);
        assert_eq!(kv.range(list()).await.unwrap().into_inner().kvs.len(), KEYS);
        let (mut chunks, mut keys) = (kv.range_stream(list()).await.unwrap().into_inner(), 0);
        while let Some(chunk) = chunks.message().await.unwrap() {
            keys += chunk.range_response.unwrap().kvs.len();
        }
        assert_eq!(keys, KEYS);
        let (mut stream, mut events) = (served.watch().await, 0);
        stream.created(history()).await;
        while events < KEYS {
            events += stream.next().await.events.len();
        }
    };
    timeout(BYSTANDER_TIMEOUT, calls).await.expect("the bystander is served");
}

/// Freezes a client with `count` reads, of which the member may make `most`.
async fn freeze_reads(call: (&str, RangeRequest), count: usize, bytes: usize, most: usize) {
    let served = start().await;
    fill(&served);
    let frozen = Frozen::call(&served, call, count, bytes).await;
    let reads = settled(&served, "etcd_mvcc_range_total").await;
    assert!(reads <= most, "{reads} reads");
    serve_bystander(&served).await;
    frozen.thaw().await;
}

#[tokio::test]
async fn a_frozen_clients_lists_leave_memory_for_others() {
    freeze_reads(("KV/Range", list()), 40, LIST_BYTES, 40).await;
}

#[tokio::test]
async fn a_frozen_clients_small_responses_are_bounded() {
    freeze_reads(("KV/Range", get()), 400, VALUE_BYTES, MEMORY_LIMIT / 16 / VALUE_BYTES).await;
}

#[tokio::test]
async fn a_frozen_clients_streamed_ranges_are_bounded() {
    // 18 streams get memory, and each reads up to two chunks.
    freeze_reads(("KV/RangeStream", list()), 40, LIST_BYTES, 36).await;
}

#[tokio::test]
async fn a_frozen_clients_watches_are_bounded_and_miss_nothing() {
    const STREAMS: usize = 40;
    let served = start().await;
    let create = WatchCreateRequest { start_revision: 2, ..history() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let frozen = Frozen::call(&served, ("Watch/Watch", request), STREAMS, LIST_BYTES).await;
    let created = async {
        while usize::try_from(served.hub.counts().watches) != Ok(STREAMS) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, created).await.unwrap();
    // Each stream's own buffer has room for these events, but the connection's share does not.
    fill(&served);
    assert_eq!(usize::try_from(served.hub.counts().lagging), Ok(STREAMS));
    let events = settled(&served, "etcd_debugging_mvcc_events_total").await;
    assert!(events * VALUE_BYTES <= MEMORY_LIMIT / 8, "{events} events");
    serve_bystander(&served).await;
    frozen.thaw().await;
}

#[tokio::test]
async fn a_frozen_clients_history_is_bounded() {
    let served = start().await;
    fill(&served);
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(history())) };
    let frozen = Frozen::call(&served, ("Watch/Watch", request), 40, LIST_BYTES).await;
    let events = settled(&served, "etcd_debugging_mvcc_events_total").await;
    assert!(events * VALUE_BYTES <= MEMORY_LIMIT / 8, "{events} events");
    serve_bystander(&served).await;
    frozen.thaw().await;
}

#[tokio::test]
async fn many_frozen_watchers_do_not_hold_up_the_watch_of_another_client() {
    let served = start().await;
    fill(&served);
    let large = "v".repeat(1 << 20);
    served.put("k00", &large);
    let mut frozen = Vec::new();
    for _ in 0..40 {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(history())) };
        frozen.push(Frozen::call(&served, ("Watch/Watch", request), 1, LIST_BYTES).await);
    }
    settled(&served, "etcd_debugging_mvcc_events_total").await;
    let (mut stream, mut events) = (served.watch().await, Vec::new());
    let resume = async {
        stream.created(WatchCreateRequest { prev_kv: true, ..history() }).await;
        while events.len() <= KEYS {
            events.extend(stream.next().await.events);
        }
    };
    timeout(Duration::from_secs(5), resume).await.expect("the watch waits for nobody");
    assert_eq!(events[KEYS].kv.as_ref().unwrap().value, large);
    assert_eq!(events[KEYS].prev_kv, events[0].kv);
    for it in frozen {
        it.thaw().await;
    }
}

#[tokio::test]
async fn frozen_readers_do_not_stop_a_write_that_may_read_many_keys() {
    let served = start().await;
    fill(&served);
    let mut frozen = Vec::new();
    for _ in 0..40 {
        frozen.push(Frozen::call(&served, ("KV/Range", list()), 1, LIST_BYTES).await);
    }
    settled(&served, "etcd_mvcc_range_total").await;
    let [put, sorted] = [
        request_op::Request::RequestPut(PutRequest { key: bytes("a"), ..PutRequest::default() }),
        request_op::Request::RequestRange(RangeRequest {
            sort_target: SortTarget::Value.into(),
            ..list()
        }),
    ]
    .map(|it| vec![RequestOp { request: Some(it) }]);
    let txn = TxnRequest { compare: Vec::new(), success: put, failure: sorted };
    assert!(KvClient::new(served.channel().await).txn(txn).await.unwrap().into_inner().succeeded);
}

#[tokio::test]
async fn a_json_response_is_the_same_line_whether_or_not_it_fits_into_memory() {
    let read_deletion = async |memory_limit| {
        let options = ApiOptions { memory_limit, ..ApiOptions::default() };
        let served =
            Served::start_with(options, WatchLimits::default(), Duration::from_secs(600)).await;
        fill(&served);
        let create = serde_json::json!({"key": "aw==", "range_end": "bA==", "prev_kv": true, "start_revision": served.delete("k", "l")});
        let body = Full::<Bytes>::from(serde_json::json!({"create_request": create}).to_string());
        let socket = TokioIo::new(TcpStream::connect(&served.address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let request = Request::post("/v3/watch").header("host", "x").body(body).unwrap();
        let (mut body, mut text) =
            (sender.send_request(request).await.unwrap().into_body(), Vec::new());
        while text.len() < LIST_BYTES || !text.ends_with(b"\n") {
            text.extend_from_slice(body.frame().await.unwrap().unwrap().data_ref().unwrap());
        }
        String::from_utf8(text).unwrap()
    };
    let (whole, in_parts) = (read_deletion(MEMORY_LIMIT).await, read_deletion(32 << 20).await);
    assert_eq!((whole.lines().count(), whole.matches("DELETE").count()), (2, KEYS));
    assert!(whole == in_parts);
}
