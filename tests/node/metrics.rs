//! What a node counts, held against a real etcd, and the ports that are for metrics and health
//! checks alone (`--listen-metrics-urls`).

use std::net::TcpListener;
use std::time::Duration;

use quorate_client::peer;
use quorate_cluster::ExitKind;
use quorate_io::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_testkit::wire;
use tokio::runtime::Builder;
use tonic::transport::{Channel, Endpoint};

use super::support::{
    Cluster, Engine, HOST, Node, eventually, free_port, on_both_engines, stop_all,
};

on_both_engines![
    work_is_counted_as_etcd_counts_it,
    metrics_are_served_on_their_own_ports_also_while_the_node_is_not_ready,
    a_port_for_metrics_that_is_taken_names_its_holder,
];

/// What a page answers: its status and its text.
fn page(url: &str, path: &str) -> Option<(u16, String)> {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let url = format!("{url}{path}");
    let answer = runtime.block_on(peer::http_get(&url, Duration::from_secs(30))).ok()?;
    Some((answer.status, String::from_utf8(answer.body.to_vec()).unwrap()))
}

fn says(url: &str, path: &str) -> (u16, String) {
    page(url, path).unwrap_or_else(|| panic!("{url}{path} answers"))
}

/// The value of a metric, by its name and labels as they stand in the text.
fn value(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix(' '))?;
    Some(line.parse().unwrap())
}

/// What grows with the work that is done.
const WORK: [&str; 7] = [
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_current_revision",
];
/// Bytes of the messages of clients.
const RECEIVED: &str = "etcd_network_client_grpc_received_bytes_total";

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

fn delete(key: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }
}

/// If `b` is this, these are done.
fn txn(value: &'static str, ops: Vec<Request>) -> TxnRequest {
    let compare = Compare {
        target: CompareTarget::Value.into(),
        key: "b".into(),
        target_union: Some(TargetUnion::Value(value.into())),
        ..Compare::default()
    };
    let success = ops.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

fn work_is_counted_as_etcd_counts_it(engine: Engine) {
    let cluster = Cluster::running(engine, 1);
    let node = &cluster.nodes[0];
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let channel: Channel = runtime.block_on(async {
        Endpoint::from_shared(node.client.clone()).unwrap().connect().await.unwrap()
    });
    let (mut kv, mut lease) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let look = || says(&node.client, "/metrics").1;
    let work = |text: &str| WORK.map(|name| value(text, name).expect(name));
    let mut before = work(&look());
    let mut grows_by = |what: &str, wanted: [i32; 7]| {
        let now = work(&look());
        let grown: Vec<f64> = now.iter().zip(before).map(|(now, before)| now - before).collect();
        assert_eq!(grown, wanted.map(f64::from), "{what}: {WORK:?}");
        before = now;
    };
    macro_rules! ask {
        ($client:ident.$call:ident($request:expr)) => {
            runtime.block_on($client.$call($request))
        };
    }
    ask!(kv.put(put("a", "1"))).unwrap();
    grows_by("a put", [1, 0, 0, 0, 2, 1, 1]);
    ask!(kv.put(PutRequest { prev_kv: true, ..put("b", "22") })).unwrap();
    grows_by("a put that reads", [1, 0, 1, 1, 3, 1, 1]);
    ask!(kv.delete_range(delete("a"))).unwrap();
    grows_by("a deletion", [0, 1, 0, 0, 0, -1, 1]);
    ask!(kv.delete_range(delete("a"))).unwrap();
    grows_by("a deletion of nothing", [0, 1, 0, 0, 0, 0, 0]);
    ask!(kv.put(PutRequest { ignore_value: true, ..put("a", "") })).unwrap_err();
    grows_by("a put that keeps what is not there", [0, 0, 1, 0, 0, 0, 0]);
    for key in ["x1", "x2", "x3"] {
        ask!(kv.put(put(key, "1"))).unwrap();
    }
    grows_by("three puts", [3, 0, 0, 0, 9, 3, 3]);
    let all = DeleteRangeRequest { range_end: "y".into(), prev_kv: true, ..delete("x") };
    ask!(kv.delete_range(all)).unwrap();
    grows_by("a deletion of three that reads", [0, 1, 1, 1, 0, -3, 1]);
    let (own_put, own_get) = (Request::RequestPut(put("b", "3")), Request::RequestRange(get("b")));
    let ops = vec![own_put, own_get.clone(), Request::RequestDeleteRange(delete("z"))];
    ask!(kv.txn(txn("22", ops))).unwrap();
    grows_by("a transaction", [1, 1, 2, 1, 2, 0, 1]);
    ask!(kv.txn(txn("3", vec![own_get]))).unwrap();
    grows_by("a transaction that reads", [0, 0, 2, 1, 0, 0, 0]);
    ask!(kv.range(get("b"))).unwrap();
    grows_by("a read", [0, 0, 1, 0, 0, 0, 0]);
    ask!(lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 100 })).unwrap();
    for key in ["l1", "l2"] {
        ask!(kv.put(PutRequest { lease: 7, ..put(key, "") })).unwrap();
    }
    grows_by("puts with a lease", [2, 0, 0, 0, 4, 2, 2]);
    ask!(lease.lease_revoke(LeaseRevokeRequest { id: 7 })).unwrap();
    grows_by("the end of a lease", [0, 2, 0, 1, 0, -2, 1]);

    let text = look();
    let received = |text: &str| value(text, RECEIVED).unwrap();
    // A large one comes in several pieces.
    let large = PutRequest { value: vec![7; 100_000].into(), ..put("large", "") };
    let length = f64::from(u32::try_from(prost::Message::encoded_len(&large)).unwrap());
    ask!(kv.put(large)).unwrap();
    ask!(kv.delete_range(delete("large"))).unwrap();
    assert_eq!(vec![received(&look()) - received(&text)], vec![length + 7.0]);
    let revision = ask!(kv.range(get("b"))).unwrap().into_inner().header.unwrap().revision;
    ask!(kv.compact(CompactionRequest { revision, physical: true })).unwrap();

    let text = look();
    let failed = "grpc_server_handled_total{grpc_code=\"Unavailable\",grpc_method=\"Put\",\
                  grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    for (name, wanted) in [
        ("etcd_debugging_mvcc_keys_total", 1.0),
        ("etcd_debugging_mvcc_compact_revision", f64::from(u32::try_from(revision).unwrap())),
        ("etcd_server_proposals_failed_total", 0.0),
        ("etcd_server_slow_apply_total", 0.0),
        // It is there before the first error.
        (failed, 0.0),
    ] {
        assert_eq!(value(&text, name), Some(wanted), "{name}");
    }
    assert!(value(&text, "etcd_network_client_grpc_sent_bytes_total") > Some(100.0));
    // Each write has waited for the disk.
    assert!(value(&text, "etcd_disk_wal_fsync_duration_seconds_count") > Some(15.0));
    eventually("the store is flushed", || {
        let name = "etcd_disk_backend_commit_duration_seconds_count";
        (value(&look(), name) > Some(0.0)).then_some(())
    });

    node.stop();
    node.run(cluster.start(node));
    node.serves();
    let text = look();
    // What the log says again was done before. The look whether it serves may have read a key.
    for (name, wanted) in WORK.iter().zip([0, 0, -1, 0, 0, 1, i32::try_from(revision).unwrap()]) {
        let is_it = wanted < 0 || value(&text, name) == Some(wanted.into());
        assert!(is_it, "{name} is {:?} after a restart", value(&text, name));
    }
}

fn metrics_are_served_on_their_own_ports_also_while_the_node_is_not_ready(engine: Engine) {
    let cluster = Cluster::running(engine, 2);
    let [a, b] = [&cluster.nodes[0], &cluster.nodes[1]];
    stop_all([a, b]);
    let urls = [(); 2].map(|()| format!("http://{HOST}:{}", free_port()));
    a.run(cluster.start(a).arg("--listen-metrics-urls", urls.join(",")));
    // Without a quorum it serves no client, and says so here.
    for url in &urls {
        let (_, text) = eventually("it says that it is not well", || {
            page(url, "/health").filter(|it| it.0 == 503)
        });
        assert!(text.contains("\"health\":\"false\""), "{text}");
        assert!(says(url, "/metrics").1.contains("\netcd_server_has_leader 0\n"));
    }
    assert!(!a.ctl(&["endpoint", "health", "--command-timeout=1s"]).status.success());
    b.run(cluster.start(b));
    a.serves();
    // A busy machine may hold an election at any time.
    let leads = |url: &str| {
        eventually("it says that it has a leader", || {
            says(url, "/metrics").1.contains("\netcd_server_has_leader 1\n").then_some(())
        });
    };
    for url in &urls {
        let (_, text) =
            eventually("it says that it is well", || page(url, "/health").filter(|it| it.0 == 200));
        assert!(text.contains("\"health\":\"true\""), "{text}");
        leads(url);
        // Nothing else is there.
        assert_eq!(says(url, "/version").0, 404);
        assert_eq!(says(url, "/v2/members").0, 404);
        let elsewhere = wire::linear_revision(std::slice::from_ref(url));
        assert!(elsewhere.is_err(), "{elsewhere:?}");
    }
    // And on the client port as well.
    leads(&a.client);
    assert_eq!(says(&a.client, "/version").0, 200);
    traffic_is_counted(&cluster, engine);
    a.stop();
    assert_eq!(page(&urls[0], "/health"), None);
}

/// Of two that run; the second is ended.
fn traffic_is_counted(cluster: &Cluster, engine: Engine) {
    let [a, b] = [&cluster.nodes[0], &cluster.nodes[1]];
    let other = Cluster::founder(b);
    let text = says(&a.client, "/metrics").1;
    for name in ["sent_bytes_total{To", "received_bytes_total{From"] {
        let name = format!("etcd_network_peer_{name}=\"{other}\"}}");
        assert!(value(&text, &name) > Some(100.0), "{name}");
    }
    // etcd looks at it every half minute only.
    if engine == Engine::Embedded {
        let name = format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{other}\"}}");
        assert!(value(&text, &name) > Some(0.0), "{name}");
    }
    b.signal(rustix::process::Signal::TERM);
    b.ended();
    let write = Node::ctl_on(&a.client, &["put", "k", "v", "--command-timeout=1s"]);
    assert!(!write.status.success());
    eventually("the failures are counted", || {
        let text = says(&a.client, "/metrics").1;
        let unsent = format!("etcd_network_peer_sent_failures_total{{To=\"{other}\"}}");
        let names = ["etcd_server_proposals_failed_total", &unsent];
        names.iter().all(|name| value(&text, name) > Some(0.0)).then_some(())
    });
}

fn a_port_for_metrics_that_is_taken_names_its_holder(engine: Engine) {
    let cluster = Cluster::of(engine, 1);
    let node = &cluster.nodes[0];
    let ours = TcpListener::bind((HOST, 0)).unwrap();
    let taken = ours.local_addr().unwrap();
    let urls = format!("http://{HOST}:{},http://{taken}", free_port());
    let ended = node.refuses(cluster.start(node).arg("--listen-metrics-urls", urls));
    let holder = format!("{taken} is in use: pid {} ", std::process::id());
    ended.is(ExitKind::AddressInUse).says(holder);
    assert!(!node.home.data_dir().exists(), "nothing was begun");
}
