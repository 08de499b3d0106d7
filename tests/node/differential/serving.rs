//! What clients and operators expect of a whole member, as they know it from etcd: the quota,
//! compressed calls, Unix sockets, and the log of slow calls.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream;
use quorate_client::Client;
use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::watch_client::WatchClient;
use quorate_io::proto::etcdserverpb::watch_request::RequestUnion;
use quorate_io::proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest,
};
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Member, found_together, succeeded};
use rustix::process::Signal;
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;

use crate::differential::watches::PATIENCE;

fn put(key: &str, bytes: usize) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![b'v'; bytes].into(), ..Default::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }
}

#[tokio::test]
async fn a_put_that_the_quota_refuses_is_not_stored() {
    for engine in [Embedded, Etcd] {
        let member = Member::tuned(engine, "only");
        member.start(&["--quota-backend-bytes=1000000"]).wait_ready().await;
        let refusal = member.kv().put(put("a", 1_200_000)).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");
        assert_eq!(member.kv().range(get("a")).await.unwrap().into_inner().count, 0);
        assert!(member.run(Etcd, &["alarm", "list"]).contains("NOSPACE"), "{engine:?}");
    }
}

#[tokio::test]
async fn concurrent_puts_fill_the_quota_with_true_answers_and_the_status_shows_it() {
    let member = Member::tuned(Embedded, "only");
    member.start(&["--quota-backend-bytes=4000000"]).wait_ready().await;
    let mut maintenance = MaintenanceClient::new(member.channel());
    let empty = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert!((1..=empty.db_size).contains(&empty.db_size_in_use), "{empty:?}");

    let puts = (0..30).map(async |n: u32| member.kv().put(put(&n.to_string(), 200_000)).await);
    for (n, result) in join_all(puts).await.into_iter().enumerate() {
        let stored = member.kv().range(get(&n.to_string())).await.unwrap().into_inner().count;
        assert_eq!(stored == 1, result.is_ok(), "{result:?}");
    }
    let refusal = member.kv().put(put("a", 200_000)).await.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    let full = maintenance.status(StatusRequest {}).await.unwrap().into_inner();
    assert!((3_800_000..=full.db_size).contains(&full.db_size_in_use), "{full:?}");
    // A member that joins needs room only for the compressed files.
    let on_disk = Client::new(PATIENCE).db_size(&member.client).await.unwrap();
    assert!(on_disk < 2_000_000, "{on_disk}");
}

#[tokio::test]
async fn calls_may_be_compressed_and_the_size_limit_counts_them_uncompressed() {
    let member = Member::tuned(Embedded, "only");
    member.start(&["--max-request-bytes=2000"]).wait_ready().await;
    let mut kv = member.kv().send_compressed(Gzip);
    kv.put(put("a", 1000)).await.unwrap();
    assert_eq!(kv.range(get("a")).await.unwrap().into_inner().kvs[0].value.len(), 1000);
    assert_eq!(kv.put(put("a", 600_000)).await.unwrap_err().code(), Code::ResourceExhausted);

    let mut leases = LeaseClient::new(member.channel()).send_compressed(Gzip);
    leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 60 }).await.unwrap();
    let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest::default()));
    let mut watches = WatchClient::new(member.channel()).send_compressed(Gzip);
    let responses = watches.watch(stream::iter([WatchRequest { request_union }])).await.unwrap();
    assert!(responses.into_inner().message().await.unwrap().unwrap().created);
}

#[tokio::test]
async fn a_unix_socket_serves_clients_also_after_a_kill_and_replaces_nothing_in_use() {
    const URL: &str = "unix://clients:0";
    let member = Member::tuned(Embedded, "only");
    let socket = member.dir().join("clients:0");
    let flag = format!("--listen-client-urls={URL},{}", member.client);
    for args in [&["put", "a", "OK"], &["get", "a", "--print-value-only"]] {
        member.kill();
        member.start(&[&flag]).wait_ready().await;
        let mut etcdctl = Etcd.tool();
        etcdctl.current_dir(member.dir()).args(["--dial-timeout=20s", "--endpoints", URL]);
        assert_eq!(succeeded(etcdctl.args(args).output().unwrap()), "OK\n");
    }
    let file = member.log_path();
    for (path, reason) in [(&socket, "AddressInUse"), (&file, "is not a socket")] {
        let other = Member::tuned(Embedded, "other");
        other.start(&[&format!("--listen-metrics-urls=unix://{}", path.display())]);
        other.wait_until(async || other.log().contains(reason)).await;
        assert!(path.exists());
    }
    member.signal(Signal::TERM);
    member.wait_until(async || !socket.exists()).await;
}

#[tokio::test]
async fn slow_reads_and_writes_are_logged_and_so_is_a_call_that_its_client_gave_up() {
    let mut members = ["a", "b"].map(|name| Member::tuned(Embedded, name));
    found_together(&mut members);
    let [member, other] = &members;
    for it in &members {
        it.start(&["--warning-apply-duration=1ns", "--warning-unary-request-duration=1ns"]);
    }
    let has_line =
        |words: &[&str]| member.log().lines().any(|line| words.iter().all(|it| line.contains(it)));
    member.wait_ready().await;
    let slow_read = ["apply request took too long", "Range", "key=k", "address=\"127."];
    assert!(has_line(&slow_read), "{}", member.log());
    assert!(has_line(&["apply request took too long", "revision=1"]), "{}", member.log());

    other.kill();
    let give_up = async || {
        let limit = Duration::from_millis(200);
        let _ = tokio::time::timeout(limit, member.kv().put(put("stuck", 1))).await;
        has_line(&["slow request", "key=stuck", "address=\"127.", "cancelled by the client"])
    };
    member.wait_until(give_up).await;
}
