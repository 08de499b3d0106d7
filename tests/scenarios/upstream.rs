//! What only an upstream etcd needs.

use std::process::Command;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::{on_etcd, wire};

on_etcd![
    #[ignore = "slow, so the release check runs it"]
    a_learner_that_etcd_lists_as_a_voter_is_found_and_joins_again,
    #[ignore = "slow, so the release check runs it"]
    a_leader_hands_over_before_it_hashes_a_large_store,
];

fn a_learner_that_etcd_lists_as_a_voter_is_found_and_joins_again(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let node = cluster.follower();
    let replaced = cluster.member_id(&node);
    cluster.kill_up();
    cluster.kill_node(&node);
    delete_dir(cluster.data(&node));
    cluster.up_aborts_at("promote:before");
    let learner = cluster.member_id(&node);
    assert_ne!(learner, replaced);
    let (id, url) = (format!("{learner:x}"), cluster.spec.peer_url(&node));
    eventually("the update", SOON, || {
        let ran = cluster.etcdctl(3, &["member", "update", &id, "--peer-urls", &url]);
        if ran.code == Some(0) { Ok(()) } else { Err(ran.text()) }
    });
    let version = Command::new(engine.program()).arg("--version").output().expect("etcd").stdout;
    if !String::from_utf8_lossy(&version).contains("Version: 3.4.") {
        return quorate_testkit::skip("only etcd 3.4 has this fault in all its releases");
    }
    eventually("the status to count two voters", SOON, || {
        let text = cluster.quorate(&["status"]).text();
        if text.contains("a learner in raft") { Ok(()) } else { Err(text) }
    });
    cluster.start_up(&[]);
    cluster.replaced(&node, learner);
    cluster.told_in_order(&["a learner in raft", "add learner", "promote"]);

    let (writer, other) = (cluster.writer(), cluster.members().into_keys().find(|it| *it != node));
    cluster.kill_up();
    cluster.kill_node(&other.expect("another node"));
    writer.writes_at_once(10);
    cluster.up();
    cluster.healed();
    cluster.verify(writer);
}

fn a_leader_hands_over_before_it_hashes_a_large_store(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (members, endpoints) = (cluster.healed(), cluster.endpoints());
    for _ in 0..20 {
        eventually("a put", SOON, || wire::put(&endpoints, "ballast", &vec![b'x'; 512 << 10]));
    }
    let (leader, writer) = (cluster.leader(), cluster.writer());
    cluster.declare(&["maintenance: {hashCheckSeconds: 5}"]);
    eventually("another leader", SOON, || {
        if cluster.leader() == leader { Err(cluster.printed()) } else { Ok(()) }
    });
    cluster.write_spec();
    writer.writes_at_once(10);
    cluster.verify(writer);
    assert_eq!(cluster.healed(), members);
}
