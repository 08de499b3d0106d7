//! A rollback starts etcd on the data of the embedded engine (safety 12).

use std::fs;

use quorate_cluster::{Disk, ExitKind};
use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Member;

use super::support::{Cluster, Engine, Node, quorate};

/// Starts an etcd in the place of a node, without `quorate node`.
fn start_etcd(cluster: &Cluster, node: &Node) -> Member {
    let mut etcd = Member::new(Engine::Etcd, &node.name);
    etcd.client.clone_from(&node.client);
    etcd.spawn(etcd.command().args(cluster.start(node).flags()));
    etcd
}

#[test]
fn etcd_does_not_start_on_our_data_and_what_it_has_left_there_is_no_damage() {
    let cluster = Cluster::running(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    let (data, home) = (node.home.data_dir(), node.home.dir().display().to_string());
    let is_guarded = || assert!(!start_etcd(&cluster, node).wait().success());
    let has_its_key = || {
        node.run(cluster.start(node));
        node.serves();
        assert_eq!(node.ask(&["get", "k", "--print-value-only"]), "v\n");
        assert!(!node.home.data_volume().unwrap().has_etcd_file);
        node.stop();
    };
    node.ask(&["put", "k", "v"]);
    node.stop();
    is_guarded();
    has_its_key();

    // Without the guard, the data is as version 0.2 leaves it.
    let run_etcd = |args: &[&str]| {
        delete_dir(data.join("member"));
        let etcd = start_etcd(&cluster, node);
        etcd.serves();
        node.ask(args)
    };
    assert_eq!(run_etcd(&["get", "k"]), "");
    assert!(matches!(node.home.disk(), Disk::Holds(_)), "{:?}", node.home.disk());
    assert_eq!(quorate(&["inspect", &home]).0, 0);
    has_its_key();
    assert!(data.join("member.unused/wal").is_dir());
    is_guarded();

    run_etcd(&["put", "k", "written to etcd"]);
    node.refuses(cluster.start(node)).is(ExitKind::BadConfig).says("clients may have written");
    fs::rename(data.join("member"), cluster.dir().join("of-etcd")).unwrap();
    has_its_key();
}
