//! `--force-new-cluster` on a node that a person runs (safety 35).

use std::fs;

use quorate_cluster::{ClusterId, ExitKind, FoundingId};
use quorate_home::aside;
use quorate_node::recovery::write_draft;
use quorate_testkit::files::delete_dir;
use rustix::process::Signal;

use super::support::{Cluster, Engine, Node, Start, eventually, on_both_engines};

on_both_engines!(an_interrupted_switch_is_completed_by_the_next_start,);
quorate_testkit::on_embedded_and_seldom_on_etcd![
    a_survivor_keeps_its_writes_fences_the_others_and_grows_with_the_flag_still_set
];

fn forced(cluster: &Cluster, node: &Node) -> Start {
    cluster.start(node).set("ETCD_FORCE_NEW_CLUSTER", "true")
}

fn cluster_id(node: &Node) -> ClusterId {
    ClusterId(eventually("a status", || node.status()?["header"]["cluster_id"].as_u64()))
}

fn member_count(node: &Node) -> usize {
    node.ask(&["member", "list"]).lines().count()
}

fn kill(node: &Node) {
    let engine = eventually("an engine", || node.state()?.engine);
    engine.signal(Signal::KILL).unwrap();
    eventually("it ends", || node.has_ended().then_some(()));
}

fn a_survivor_keeps_its_writes_fences_the_others_and_grows_with_the_flag_still_set(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    let [survivor, second, third] = &cluster.nodes[..] else { unreachable!() };
    let old_id = cluster_id(survivor);
    survivor.stop();
    second.serves();
    survivor.refuses(forced(&cluster, survivor)).is(ExitKind::BadConfig).says("have a quorum");

    // Without the third member, the survivor has every acknowledged write.
    survivor.run(cluster.start(survivor));
    survivor.serves();
    kill(third);
    // etcd's own flag keeps a learner, or panics (etcd#12285, etcd#20893).
    Cluster::add_learner(second, &Cluster::spare(engine).nodes[0]);
    second.ask(&["put", "k", "last"]);
    kill(survivor);
    kill(second);
    survivor.run(forced(&cluster, survivor));
    survivor.serves();
    let new_id = cluster_id(survivor);
    assert_ne!(new_id, old_id);
    assert_eq!((member_count(survivor), survivor.ask(&["get", "k"]).as_str()), (1, "k\nlast\n"));
    second.refuses(cluster.start(second)).is(ExitKind::ClusterIdMismatch);
    third.refuses(forced(&cluster, third)).is(ExitKind::ClusterIdMismatch);

    delete_dir(second.home.data_dir());
    let added = Cluster::add_learner(survivor, second);
    second.run(forced(&cluster, second).existing());
    Cluster::promote(survivor, added);
    second.serves();
    kill(survivor);
    kill(second);
    for node in [survivor, second] {
        node.run(forced(&cluster, node));
    }
    for node in [survivor, second] {
        node.serves();
        assert_eq!((cluster_id(node), member_count(node)), (new_id, 2));
        assert!(node.said().contains("force-new-cluster is ignored"));
    }
}

fn an_interrupted_switch_is_completed_by_the_next_start(engine: Engine) {
    let cluster = Cluster::of(engine, 1);
    let node = &cluster.nodes[0];
    node.refuses(forced(&cluster, node)).is(ExitKind::BadConfig).says("has no data");
    node.run(cluster.start(node));
    node.serves();
    node.ask(&["put", "k", "v"]);
    node.stop();
    let managed = forced(&cluster, node).arg("--expect-member", Cluster::founder(node));
    node.refuses(managed).is(ExitKind::BadConfig).says("quorate recover");

    // This is what a crash leaves after the first file of the old data has been moved.
    let lock = eventually("the lock", || node.home.try_lock().unwrap());
    let draft = write_draft(&node.home, &lock, ClusterId(7), FoundingId(1));
    tokio::runtime::Runtime::new().unwrap().block_on(draft).unwrap();
    drop(lock);
    let data = node.home.data_dir();
    let record = data.join(".quorate-forced.json");
    fs::write(&record, r#"{"format": 2, "record": {}}"#).unwrap();
    node.refuses(forced(&cluster, node)).says("it has format 2");
    fs::write(&record, r#"{"format": 1, "record": {"switchingTo": "7"}}"#).unwrap();
    fs::remove_file(data.join("quorate-stamp.json")).unwrap();
    node.run(cluster.start(node));
    node.serves();
    assert_eq!(cluster_id(node), ClusterId(7));

    // After that start without the flag, it takes effect again.
    node.stop();
    node.run(forced(&cluster, node));
    node.serves();
    assert_ne!(cluster_id(node), ClusterId(7));
    assert_eq!(node.ask(&["get", "k"]), "k\nv\n");
    assert_eq!(aside::list(&node.home).unwrap().len(), 2);
}

#[test]
fn a_member_that_has_applied_its_removal_ends_as_removed() {
    // Only a leader that commits its own removal is sure to apply it. With two members, the other
    // one may take over first, because it is the only voter once it has the entry. With three, only
    // an election on a busy machine can interfere, and then the test begins again.
    eventually("a leader commits its own removal", || {
        let cluster = Cluster::running(Engine::Embedded, 3);
        let leader = eventually("a leader", || cluster.nodes.iter().find(|node| node.leads()));
        let id = Cluster::founder(leader);
        eventually("the removal", || {
            Cluster::is_removed(leader, id).or_else(|| leader.has_ended().then_some(()))
        });
        leader.ended().is(ExitKind::Removed);
        cluster.nodes.iter().filter(|it| it.name != leader.name).for_each(kill);
        let log = leader.said();
        let (before_removal, _) = log.split_once("the members have changed")?;
        let (_, as_leader) = before_removal.rsplit_once("this member leads now")?;
        (!as_leader.contains("another member leads now")).then(|| {
            let refusal = leader.refuses(forced(&cluster, leader));
            refusal.is(ExitKind::Removed).says("use another member");
        })
    });
}
