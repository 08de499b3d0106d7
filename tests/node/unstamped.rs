//! Data without its home: containers made anew on their volumes, data that was moved or copied, an
//! etcd that ran by itself and is taken over, and what an earlier release has left.

use std::fs;

use quorate_cluster::{ExitKind, NodePhase};
use quorate_home::NodeHome;
use quorate_testkit::files::copy_dir;

use super::support::{Cluster, Engine, Node, bare, eventually, log_dir, on_both_engines, stop_all};

on_both_engines![
    containers_made_anew_on_their_volumes_serve_again_all_at_once,
    data_without_its_home_starts_where_its_member_is_listed_and_a_copy_never,
    data_that_was_moved_starts_on_a_persons_word_and_two_never_run_on_one_volume,
    a_copy_with_its_home_never_runs_beside_its_member,
];

/// All that is in a node's home but its data, as with a container that was deleted.
fn lose_home(node: &Node) {
    for entry in fs::read_dir(node.home.dir()).expect("a home") {
        let path = entry.expect("an entry").path();
        if path != node.home.data_dir() {
            let lost = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            lost.expect("it is lost");
        }
    }
}

fn value(node: &Node) -> String {
    node.ask(&["get", "k", "--print-value-only"])
}

fn containers_made_anew_on_their_volumes_serve_again_all_at_once(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    cluster.nodes[0].ask(&["put", "k", "v"]);
    stop_all(&cluster.nodes);
    cluster.nodes.iter().for_each(lose_home);
    for node in &cluster.nodes {
        node.run(cluster.start(node));
    }
    for node in &cluster.nodes {
        node.serves();
        let stamp = node.home.read_stamp().unwrap();
        assert!(stamp.is_some() && stamp == node.home.read_stamp_in_data_dir().unwrap());
    }
    assert_eq!(value(&cluster.nodes[2]), "v\n");
    // A volume that has lost the log, and nobody to ask: no reason to found once more.
    stop_all(&cluster.nodes);
    let node = &cluster.nodes[2];
    lose_home(node);
    fs::remove_dir_all(log_dir(engine, &node.home.data_dir())).unwrap();
    node.refuses(cluster.start(node)).is(ExitKind::DataLost);
}

fn data_without_its_home_starts_where_its_member_is_listed_and_a_copy_never(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    let [a, b, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    let place = Cluster::spare(engine);
    let d = &place.nodes[0];
    let member = Cluster::founder(c);
    c.stop();
    lose_home(c);
    fs::create_dir(d.home.dir()).unwrap();
    copy_dir(&c.home.data_dir(), &d.home.data_dir());
    // The copy is somewhere else than the member is listed.
    let peers = format!("n1={},n2={},spare={}", a.peer, b.peer, d.peer);
    let copy = place.start(d).set("ETCD_INITIAL_CLUSTER", peers);
    let next = format!("etcdctl member update {member} --peer-urls={}", d.peer);
    let word = copy.clone().arg("--trust-data", member);
    d.refuses(word.clone()).is(ExitKind::StaleData).says(&c.peer).says(next);
    c.run(cluster.start(c));
    c.serves();
    // The copy claims to be where the member is, which answers there.
    let claims = word.set("ETCD_INITIAL_ADVERTISE_PEER_URLS", &c.peer);
    d.refuses(claims).is(ExitKind::StaleData).says(format!("answers at {}", c.peer));
    assert!(d.home.read_stamp().unwrap().is_none());

    Cluster::remove(a, member);
    c.ended().is(ExitKind::Removed);
    lose_home(c);
    c.refuses(cluster.start(c)).is(ExitKind::Removed);
}

fn a_copy_with_its_home_never_runs_beside_its_member(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    let [a, b, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    let place = Cluster::spare(engine);
    let d = &place.nodes[0];
    c.stop();
    copy_dir(c.home.dir(), d.home.dir());
    // The settings were copied as well, and only the own address was changed.
    let own = ["DATA_DIR", "LISTEN_PEER_URLS", "LISTEN_CLIENT_URLS", "ADVERTISE_CLIENT_URLS"];
    let own = own.into_iter().chain(["INITIAL_ADVERTISE_PEER_URLS"]);
    let copy =
        || own.clone().fold(cluster.start(c), |start, name| place.start(d).lend(start, name));
    d.refuses(copy()).is(ExitKind::StaleData).says("etcdctl member update");
    stop_all([a, b]);
    d.refuses(copy()).is(ExitKind::StaleData).says("no quorum answers");
    // Without its home, the initial cluster that still names the old address is no evidence.
    lose_home(d);
    d.refuses(copy()).is(ExitKind::StaleData).says(&c.peer);
    for node in &cluster.nodes {
        node.run(cluster.start(node));
    }
    for node in &cluster.nodes {
        node.serves();
    }
}

fn data_that_was_moved_starts_on_a_persons_word_and_two_never_run_on_one_volume(engine: Engine) {
    let cluster = Cluster::running(engine, 1);
    let a = &cluster.nodes[0];
    a.ask(&["put", "k", "v"]);
    a.stop();
    let place = Cluster::spare(engine);
    let b = &place.nodes[0];
    fs::create_dir(b.home.dir()).unwrap();
    fs::rename(a.home.data_dir(), b.home.data_dir()).unwrap();
    let flag = format!("--trust-data={}", Cluster::founder(a));
    if engine == Engine::Embedded {
        // Its own log says that the member is the only one, so it may have any address.
        b.run(place.start(b));
    } else {
        b.refuses(place.start(b)).is(ExitKind::StaleData).says(&flag).says(&a.peer);
        b.run(place.start(b).arg("--trust-data", Cluster::founder(a)));
    }
    b.serves();
    assert_eq!(value(b), "v\n");

    // Another container on the same volume has a home of its own.
    let other = Cluster::spare(engine);
    let c = &other.nodes[0];
    let shared = other.start(c).set("ETCD_DATA_DIR", b.home.data_dir().display().to_string());
    c.refuses(shared).is(ExitKind::Locked).says("stop it first");
    b.stop();
    // Where it runs by now is kept with the data.
    lose_home(b);
    b.run(place.start(b));
    b.serves();
}

#[test]
fn an_etcd_that_ran_by_itself_is_taken_over_and_left_alone_by_the_embedded_engine() {
    let cluster = Cluster::of(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    let flags = cluster.start(node).into_flags();
    fs::create_dir_all(node.home.data_dir()).unwrap();
    node.spawn(bare(Engine::Etcd.program()), flags);
    node.serves();
    node.ask(&["put", "k", "v"]);
    let other = Cluster::spare(Engine::Etcd);
    let second = &other.nodes[0];
    let shared =
        other.start(second).set("ETCD_DATA_DIR", node.home.data_dir().display().to_string());
    second.refuses(shared).is(ExitKind::Locked).says("an etcd that runs by itself");
    node.signal(rustix::process::Signal::TERM);
    eventually("etcd ends", || node.has_ended().then_some(()));

    node.run_on(Engine::Embedded, cluster.start(node));
    let member = Cluster::founder(node).to_string();
    node.ended().is(ExitKind::Foreign).says(member).says("--exec").says("--import-etcd");
    node.run(cluster.start(node));
    node.serves();
    assert_eq!(value(node), "v\n");
    node.stop();
    lose_home(node);
    node.run(cluster.start(node));
    node.reaches(NodePhase::Running);
}

/// Two members as release fe5edd1 left them, with their homes beside their data: n1 founded the
/// cluster with the token `old`, n2 was added to it, and that only its list says.
fn of_the_first_release() -> Cluster {
    let mut cluster = Cluster::of(Engine::Embedded, 2);
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/node/fe5edd1.tar.gz");
    let dir = cluster.dir().to_owned();
    let unpacked = bare("tar").args(["-xzf", archive, "-C"]).arg(&dir).status();
    assert!(unpacked.unwrap().success());
    for (node, host) in cluster.nodes.iter_mut().zip(["127.51.7.1", "127.51.7.2"]) {
        node.peer = format!("http://{host}:12380");
        node.client = format!("http://{host}:12379");
        node.home = NodeHome::of_data_dir(&dir.join(&node.name));
        assert_eq!(
            node.home.dir(),
            dir.canonicalize().unwrap().join(format!("{}.quorate", node.name))
        );
    }
    cluster
}

#[test]
fn homes_and_data_of_the_first_release_open_whole_and_the_data_also_without_the_homes() {
    for has_home in [true, false] {
        let cluster = of_the_first_release();
        for node in &cluster.nodes {
            if !has_home {
                fs::remove_dir_all(node.home.dir()).unwrap();
            }
            node.run_exactly(cluster.start(node).set("ETCD_INITIAL_CLUSTER_TOKEN", "old"));
        }
        for node in &cluster.nodes {
            node.serves();
            assert_eq!(value(node), "older\n");
            let kept = node.home.read_stamp_copy().unwrap().unwrap().peer_urls;
            assert!(has_home || kept == [node.peer.clone()], "{kept:?}");
        }
    }
}
