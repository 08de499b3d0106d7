//! Snapshot files between a real etcd and our nodes, in both directions.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_io::proto::mvccpb::KeyValue;
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Engine, Member, found_together, succeeded};
use serde_json::Value;

const LEASES: [i64; 2] = [7, i64::MAX];

/// All that a snapshot has to keep.
#[derive(PartialEq)]
struct Content {
    /// The keys at each revision from 1 on, or the error for a compacted or future revision.
    history: Vec<Result<Vec<KeyValue>, String>>,
    /// The granted TTL and the number of keys of each lease.
    leases: Vec<(i64, usize)>,
}

async fn content(member: &Member) -> Content {
    member.wait_ready().await;
    let (mut kv, mut history, mut leases) = (member.kv(), Vec::new(), Vec::new());
    for revision in 1..10 {
        let all = RangeRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            revision,
            ..RangeRequest::default()
        };
        let found = kv.range(all).await;
        history.push(found.map(|it| it.into_inner().kvs).map_err(|it| it.message().to_owned()));
    }
    for id in LEASES {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let lease = LeaseClient::new(member.channel()).lease_time_to_live(request).await.unwrap();
        leases.push((lease.get_ref().granted_ttl, lease.get_ref().keys.len()));
    }
    Content { history, leases }
}

/// Writes the revisions 2 to 7, with enough data for a tree of three levels, and compacts at 5.
async fn fill(member: &Member) {
    for id in LEASES {
        let request = LeaseGrantRequest { id, ttl: 900 };
        LeaseClient::new(member.channel()).lease_grant(request).await.unwrap();
    }
    for (count, length, lease) in [(50, 0, 0), (128, 3700, 0), (2, 70_000, LEASES[1])] {
        let put = |n: u8| {
            let (key, value) = (vec![b'a' + n % 20, 0, 0xff, n].into(), vec![n; length].into());
            let put = PutRequest { key, value, lease, ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: (0..count).map(put).collect(), ..TxnRequest::default() };
        member.kv().txn(txn).await.unwrap();
    }
    member.run(Etcd, &["put", "empty", "", "--lease=7"]);
    member.run(Etcd, &["del", "f", "z"]);
    member.run(Etcd, &["put", "empty", "no longer"]);
    member.run(Etcd, &["compact", "5"]);
}

fn save(member: &Member, tool: Engine, name: &str) -> PathBuf {
    member.run(tool, &["snapshot", "save", name]);
    member.dir().join(name)
}

fn status(member: &Member, tool: Engine, name: &str) -> [u64; 3] {
    let args = ["snapshot", "status", name, "-w", "json"];
    let json = succeeded(tool.file_tool().current_dir(member.dir()).args(args).output().unwrap());
    let json: Value = serde_json::from_str(&json).unwrap();
    ["revision", "hash", "totalSize"].map(|key| json[key].as_u64().unwrap())
}

fn three_members() -> [Member; 3] {
    let mut members = ["a", "b", "c"].map(|name| Member::tuned(Embedded, name));
    found_together(&mut members);
    members
}

fn delete_data(member: &Member) {
    member.kill();
    fs::remove_dir_all(member.data()).unwrap();
}

#[track_caller]
fn assert_refused(output: Output, reason: &str) {
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && text.contains(reason), "{output:?}");
}

#[tokio::test]
async fn data_moves_from_etcd_to_three_nodes_and_back_even_without_a_quorum() {
    let etcd = Member::started(Etcd).await;
    fill(&etcd).await;
    let expected = content(&etcd).await;
    assert_eq!(expected.history.iter().flatten().count(), 3);
    assert_eq!(expected.leases, [(900, 0), (900, 2)]);
    let file = save(&etcd, Embedded, "in.db");
    assert_eq!(status(&etcd, Embedded, "in.db"), status(&etcd, Etcd, "in.db"));

    let members = three_members();
    for member in &members {
        succeeded(member.restore(&file, &[]));
        member.start(&[]);
    }
    for member in &members {
        assert!(content(member).await == expected);
    }
    let [survivor, others @ ..] = members;
    survivor.run(Etcd, &["lease", "revoke", "7fffffffffffffff"]);
    etcd.run(Etcd, &["lease", "revoke", "7fffffffffffffff"]);
    drop(others);
    let file = save(&survivor, Etcd, "out.db");
    assert_eq!(status(&survivor, Embedded, "out.db"), status(&survivor, Etcd, "out.db"));

    let back = Member::tuned(Etcd, "back");
    succeeded(back.restore(&file, &[]));
    assert!(content(back.start(&[])).await == content(&etcd).await);
    // Deleting records makes bolt rebalance the tree that we have written.
    back.run(Etcd, &["compact", "--physical", "8"]);
    save(&back, Etcd, "again.db");
    assert_eq!(status(&back, Embedded, "again.db")[1], status(&back, Etcd, "again.db")[1]);
}

#[tokio::test]
async fn a_node_is_restored_in_place_survives_a_kill_and_gives_its_data_to_a_new_member() {
    let first = Member::started(Embedded).await;
    fill(&first).await;
    let negative = LeaseGrantRequest { id: -5, ttl: 900 };
    LeaseClient::new(first.channel()).lease_grant(negative).await.unwrap();
    let (expected, file) = (content(&first).await, save(&first, Embedded, "own.db"));
    first.run(Etcd, &["del", "a", "z"]);
    assert_refused(first.restore(&file, &[]), "is not empty");
    delete_data(&first);
    assert!(succeeded(first.restore(&file, &[])).contains("leases: 3"));
    first.start(&[]).wait_ready().await;
    first.kill();
    assert!(content(first.start(&[])).await == expected);

    let second = Member::tuned(Embedded, "second").joining(&first);
    first.run(Etcd, &["member", "add", "second", "--peer-urls", &second.peer]);
    assert!(content(second.start(&["--initial-cluster-state=existing"])).await == expected);
}

#[tokio::test]
async fn a_member_that_was_restored_from_another_file_or_a_second_time_cannot_join() {
    let source = Member::started(Embedded).await;
    let older = save(&source, Embedded, "older.db");
    source.run(Etcd, &["put", "k", "v"]);
    let newer = save(&source, Embedded, "newer.db");
    let [a, b, c] = three_members();
    for member in [&a, &b, &c] {
        succeeded(member.restore(&newer, &[]));
        member.start(&[]);
    }
    c.wait_ready().await;
    for (file, reason) in [(older, "ClusterIdMismatch"), (newer, "StaleData")] {
        delete_data(&c);
        succeeded(c.restore(&file, &[]));
        tokio::join!(a.wait_ready(), b.wait_ready());
        c.start(&[]);
        c.wait_until(async || c.log().contains(reason)).await;
    }
}

#[tokio::test]
async fn a_bumped_revision_hides_the_history_and_survives_a_move_to_etcd() {
    let ours = Member::started(Embedded).await;
    ours.run(Etcd, &["put", "k", "v"]);
    let file = save(&ours, Embedded, "before.db");
    delete_data(&ours);
    assert_refused(ours.restore(&file, &["--bump-revision=5"]), "--mark-compacted");
    let too_much = ["--bump-revision=18446744073709551615", "--mark-compacted"];
    assert_refused(ours.restore(&file, &too_much), "may be at most");
    succeeded(ours.restore(&file, &["--bump-revision=5", "--mark-compacted"]));
    let bumped = content(ours.start(&[])).await;
    assert_eq!(bumped.history.iter().flatten().count(), 1);
    assert_eq!(bumped.history[7 - 1].as_ref().unwrap()[0].mod_revision, 2);

    let etcd = Member::tuned(Etcd, "etcd");
    succeeded(etcd.restore(&save(&ours, Etcd, "after.db"), &[]));
    assert!(content(etcd.start(&[])).await == bumped);
}

#[tokio::test]
async fn a_snapshot_is_saved_over_tls_from_the_endpoint_that_answers() {
    let mut ours = Member::tuned(Embedded, "ours");
    ours.client = ours.client.replace("http:", "https:");
    ours.start(&["--auto-tls"]);
    ours.wait_until(async || ours.log().contains("ready to serve")).await;
    let stopped = Member::tuned(Embedded, "stopped").client.replace("http://", "");
    let endpoints = format!("--endpoints={stopped},{}", ours.client);
    ours.run(Embedded, &["snapshot", "save", "tls.db", &endpoints, "--insecure-skip-tls-verify"]);
    assert_eq!(status(&ours, Embedded, "tls.db")[0], 1);
}

#[tokio::test]
async fn damaged_files_are_refused_and_leave_nothing_behind_and_users_can_be_dropped() {
    let etcd = Member::started(Etcd).await;
    etcd.run(Etcd, &["put", "k", "a value"]);
    let intact = fs::read(save(&etcd, Etcd, "plain.db")).unwrap();
    let ours = Member::tuned(Embedded, "ours");
    let mut changed = intact.clone();
    changed[intact.windows(7).position(|it| it == b"a value").unwrap()] ^= 1;
    let bad = etcd.dir().join("bad.db");
    for (bytes, reason) in [
        (&changed[..], "checksum is wrong"),
        (&intact[..9000], "ends after 9000 of"),
        (&intact[..intact.len() - 32], "--skip-hash-check"),
        (b"", "is empty"),
        (b"\x1f\x8b\x08", "gunzip"),
    ] {
        fs::write(&bad, bytes).unwrap();
        assert_refused(ours.restore(&bad, &[]), reason);
    }
    // A wrong checksum is known only after the records are written.
    fs::write(&bad, &changed).unwrap();
    let mut nested = Embedded.file_tool();
    nested.current_dir(ours.dir()).args(["snapshot", "restore", "--data-dir=a/b/data"]).arg(&bad);
    assert_refused(nested.output().unwrap(), "checksum is wrong");
    etcd.run(Etcd, &["user", "add", "root", "--no-password"]);
    etcd.run(Etcd, &["auth", "enable"]);
    let database = etcd.dir().join("data/member/snap/db");
    assert_refused(ours.restore(&database, &["--skip-hash-check"]), "an etcd is using");
    etcd.kill();

    let mut failing = Embedded.tool();
    failing.current_dir(ours.dir()).args(["snapshot", "save", "x.db", "--endpoints", &etcd.client]);
    assert_eq!(failing.output().unwrap().status.code(), Some(1));
    assert_eq!(fs::read_dir(ours.dir()).unwrap().count(), 0);

    succeeded(ours.restore(&database, &["--skip-hash-check", "--drop-auth"]));
    ours.start(&[]).wait_ready().await;
    assert_eq!(ours.run(Etcd, &["get", "k"]), "k\na value\n");
}
