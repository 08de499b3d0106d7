//! A rollback starts etcd on the data of the embedded engine (safety 12).

use std::fs;
use std::process::{Child, Stdio};

use quorate_cluster::{Disk, ExitKind};
use quorate_testkit::files::delete_dir;

use super::support::{Cluster, Engine, Node, bare, eventually, quorate};

/// An etcd that runs without a node, and ends with the test.
struct Etcd(Child);

impl Etcd {
    fn start(cluster: &Cluster, node: &Node) -> Etcd {
        let mut etcd = bare("etcd");
        etcd.args(cluster.start(node).flags()).stdout(Stdio::null()).stderr(Stdio::null());
        Etcd(etcd.spawn().unwrap())
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn etcd_does_not_start_on_our_data_and_what_it_has_left_there_is_no_damage() {
    let cluster = Cluster::running(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    let (data, home) = (node.home.data_dir(), node.home.dir().display().to_string());
    let is_guarded = || {
        let mut etcd = Etcd::start(&cluster, node);
        assert!(!eventually("etcd ends", || etcd.0.try_wait().unwrap()).success());
    };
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
        let _etcd = Etcd::start(&cluster, node);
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
