//! Corruption checks, on members whose stores differ although all their checksums are right.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_cluster::ExitKind;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest};

use super::support::{Cluster, Engine, Node, Start, eventually, quorate};

/// Saves a snapshot in which the key `k` has had these values, and returns its path.
fn snapshot_with(dir: &Path, values: &[&str]) -> String {
    let source = Cluster::running(Engine::Embedded, 1);
    for value in values {
        source.nodes[0].ask(&["put", "k", value]);
    }
    let path = dir.join(values.concat() + ".db").display().to_string();
    source.nodes[0].ask(&["snapshot", "save", &path]);
    path
}

/// Three stopped members. On the first two, `k` was `a` and then `b`, and on the third `values`.
fn restored_cluster(values: &[&str]) -> Cluster {
    let cluster = Cluster::of(Engine::Embedded, 3);
    let restore = |file: &str, node: &Node, dir: &Path| {
        let mut flags = cluster.start(node).set("ETCD_DATA_DIR", dir.to_str().unwrap()).flags();
        flags.retain(|it| {
            ["--name", "--data", "--initial"].iter().any(|prefix| it.starts_with(prefix))
                && !it.contains("-state=")
        });
        let mut args = vec!["snapshot", "restore", file, "--bump-revision=0"];
        args.extend(flags.iter().map(String::as_str));
        let (code, output) = quorate(&args);
        assert_eq!(code, 0, "{output}");
    };
    let file = snapshot_with(cluster.dir(), &["a", "b"]);
    for node in &cluster.nodes {
        restore(&file, node, &node.home.data_dir());
    }
    let (third, other) = (&cluster.nodes[2], cluster.dir().join("other"));
    restore(&snapshot_with(cluster.dir(), values), third, &other);
    let store = third.home.data_dir().join("store");
    fs::remove_dir_all(&store).unwrap();
    fs::rename(other.join("store"), store).unwrap();
    cluster
}

fn wait_for_alarm(node: &Node) -> String {
    eventually("an alarm", || Some(node.ask(&["alarm", "list"])).filter(|it| !it.is_empty()))
}

fn alarm_for(node: &Node) -> String {
    format!("memberID:{} alarm:CORRUPT \n", Cluster::founder(node).0)
}

#[test]
fn a_member_that_lost_a_write_stops_all_writes_and_lease_expiry_until_it_is_removed() {
    let cluster = restored_cluster(&["a"]);
    let [first, second, corrupt] = &cluster.nodes[..] else { unreachable!() };
    let run = |node: &Node| node.run(cluster.start(node).arg("--corrupt-check-time", "100ms"));
    run(first);
    run(second);
    first.serves();
    first.ask(&["lease", "grant", "2"]);
    run(corrupt);
    assert_eq!(wait_for_alarm(first), alarm_for(corrupt));
    let refused = first.ctl(&["put", "k", "c"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("etcdserver: corrupt cluster"));
    assert_eq!(first.ask(&["get", "k"]), "k\nb\n");

    // The lease runs out while the alarm forbids its revocation.
    std::thread::sleep(Duration::from_secs(2));
    Cluster::remove(first, Cluster::founder(corrupt));
    eventually("the lease expires", || {
        first.ask(&["alarm", "disarm"]);
        first.ask(&["lease", "list"]).contains("found 0 leases").then_some(())
    });
    first.ask(&["put", "k", "c"]);
}

#[test]
fn after_a_compaction_a_corrupt_leader_raises_the_alarm_for_itself() {
    let cluster = restored_cluster(&["a", "x"]);
    for node in &cluster.nodes {
        let start = cluster.start(node).arg("--feature-gates", "CompactHashCheck=true");
        node.run(start.arg("--compact-hash-check-time", "100ms"));
    }
    cluster.nodes.iter().for_each(Node::serves);
    let corrupt = &cluster.nodes[2];
    let id = Cluster::founder(corrupt).to_string();
    eventually("it leads", || {
        cluster.nodes.iter().find(|it| it.ctl(&["move-leader", &id]).status.success())
    });
    assert_eq!(corrupt.ask(&["alarm", "list"]), "");
    corrupt.ask(&["compact", "3"]);
    assert_eq!(wait_for_alarm(corrupt), alarm_for(corrupt));
}

#[test]
fn the_initial_check_waits_for_a_quorum_that_agrees_and_ends_only_the_corrupt_member() {
    let cluster = restored_cluster(&["a", "x"]);
    let [first, second, corrupt] = &cluster.nodes[..] else { unreachable!() };
    let run = |node: &Node| {
        node.run(cluster.start(node).set("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "true"));
    };
    run(first);
    run(corrupt);
    eventually("it waits", || first.said().contains("no quorum agrees").then_some(()));
    run(second);
    corrupt.ended().is(ExitKind::DataDamaged).says("found data inconsistency with peers");
    assert!(!corrupt.said().contains("ready to serve"));
    first.ask(&["put", "k", "c"]);
}

#[test]
fn two_members_that_differ_raise_an_alarm_without_a_member() {
    let cluster = restored_cluster(&["a", "b", "c"]);
    for node in &cluster.nodes[1..] {
        node.run(cluster.start(node).arg("--experimental-corrupt-check-time", "100ms"));
    }
    assert_eq!(wait_for_alarm(&cluster.nodes[1]), "alarm:CORRUPT \n");
}

#[test]
fn the_store_of_an_earlier_cluster_with_the_same_ids_is_refused() {
    let cluster = Cluster::running(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    let (store, earlier) = (node.home.data_dir().join("store"), cluster.dir().join("earlier"));
    node.stop();
    fs::rename(&store, &earlier).unwrap();
    fs::remove_dir_all(node.home.dir()).unwrap();
    node.run(cluster.start(node));
    node.serves();
    node.stop();
    fs::remove_dir_all(&store).unwrap();
    fs::rename(earlier, store).unwrap();
    node.refuses(cluster.start(node)).is(ExitKind::StaleData).says("own store back");
}

/// Puts and deletes keys, and compacts at deletions. Calls that fail in an election are skipped.
async fn write_and_compact(node: &Node) {
    let mut kv = KvClient::connect(node.client.clone()).await.unwrap();
    for round in 1..=24 {
        let key = |number: u32| format!("k{}", number % 7).into();
        let _ = kv.put(PutRequest { key: key(round), ..PutRequest::default() }).await;
        let delete = DeleteRangeRequest { key: key(round + 3), ..DeleteRangeRequest::default() };
        if let (Ok(response), 0) = (kv.delete_range(delete).await, round % 12) {
            let revision = response.into_inner().header.unwrap().revision;
            let _ = kv.compact(CompactionRequest { revision, physical: false }).await;
        }
    }
}

#[tokio::test]
async fn writes_compactions_and_a_member_that_catches_up_raise_no_alarm() {
    let cluster = restored_cluster(&["a", "b"]);
    let start = |node: &Node| -> Start {
        let start = cluster.start(node).arg("--feature-gates", "AllAlpha=true");
        let start = start.arg("--snapshot-count", 10).arg("--snapshot-catchup-entries", 1);
        start.arg("--corrupt-check-time", "10ms").arg("--compact-hash-check-time", "10ms")
    };
    for node in &cluster.nodes {
        node.run(start(node));
    }
    cluster.nodes.iter().for_each(Node::serves);
    let (first, lagging) = (&cluster.nodes[0], &cluster.nodes[2]);
    write_and_compact(first).await;
    lagging.stop();
    write_and_compact(first).await;
    lagging.run(start(lagging));
    write_and_compact(first).await;
    lagging.serves();
    let logs = || cluster.nodes.iter().map(Node::said).collect::<String>();
    let complete_checks =
        || logs().lines().filter(|it| it.matches("has hash").count() == 3).count();
    let before = complete_checks();
    eventually("further checks", || (complete_checks() > before + 2).then_some(()));
    assert_eq!(first.ask(&["alarm", "list"]), "", "{}", logs());
}
