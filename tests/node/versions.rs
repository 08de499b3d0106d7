//! No upstream etcd starts at a version that its cluster does not admit (safety 42).

use std::fs;

use quorate_cluster::{EtcdRelease, ExitKind, NodePhase};
use quorate_engine::snapshot_file::read_bookkeeping;
use quorate_node::upstream::admission::record_served_version;
use quorate_testkit::changed_etcd::{SKIPS_VERSIONS, install};

use super::support::{Cluster, Engine, Node, Start, eventually};

#[test]
fn an_etcd_that_skips_a_version_neither_founds_nor_restarts_nor_joins() {
    let (cluster, spare) = (Cluster::of(Engine::Etcd, 2), Cluster::spare(Engine::Etcd));
    let (first, second, third) = (&cluster.nodes[0], &cluster.nodes[1], &spare.nodes[0]);
    let newer = cluster.dir().join("etcd");
    install(&newer, SKIPS_VERSIONS);
    let run_newer = |node: &Node, start: Start| {
        let start = start.arg("--node-home", node.home.dir().display());
        node.run_exactly(start.arg("--exec", newer.display()));
        node.ended()
    };

    first.run(cluster.start(first));
    run_newer(second, cluster.start(second)).is(ExitKind::BadConfig).says("the same version");
    assert_eq!(first.state().unwrap().phase, NodePhase::Barrier);
    assert_eq!(first.home.read_promise().unwrap(), None);
    second.run(cluster.start(second));
    second.serves();
    eventually("the cluster has decided on its version", || {
        let database = fs::File::open(second.home.data_dir().join("member/snap/db")).ok()?;
        read_bookkeeping(database).ok()?.cluster_version.filter(|it| it != "3.0.0")
    });

    Cluster::add_learner(first, third);
    let all = [first, second, third].map(|it| format!("{}={}", it.name, it.peer)).join(",");
    let join = spare.start(third).existing().set("ETCD_INITIAL_CLUSTER", all);
    run_newer(third, join).is(ExitKind::BadConfig).says("3.99 skips a version");
    assert!(!third.home.data_dir().exists());

    // Without this file, the node is like one that an earlier release has run.
    let record = second.home.dir().join("etcd-version.json");
    eventually("the version is recorded", || fs::remove_file(&record).ok());
    second.stop();
    run_newer(second, cluster.start(second)).is(ExitKind::BadConfig).says("3.99 skips a version");
    first.stop();
    run_newer(second, cluster.start(second)).is(ExitKind::BadConfig).says("3.99 skips a version");

    let release = EtcdRelease::from_number("3.99.0").unwrap();
    record_served_version(&second.home, Cluster::founder(second), release);
    run_newer(second, cluster.start(second)).is(ExitKind::Unknown).says("the engine ended");
}

#[test]
fn the_file_that_a_defragmentation_leaves_is_synced() {
    let cluster = Cluster::running(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    let is_synced = || node.said().contains("the new file is synced");
    node.ask(&["put", "key", "value"]);
    assert!(!is_synced());

    // The first file that the node sees is synced without a word, and that may already be a new one.
    eventually("the directory to be synced", || {
        node.ask(&["defrag"]);
        is_synced().then_some(())
    });
}
