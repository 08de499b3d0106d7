//! Founding: together or not at all, and only once.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_cluster::{ExitKind, FoundingId, NodePhase, founding_cluster_id};
use quorate_home::data;
use quorate_home::first_start;
use quorate_node::start::barrier::{self, FoundingAnswer};
use quorate_testkit::files::delete_dir;
use rustix::process::Signal;

use super::support::{
    Cluster, Engine, HOST, Node, eventually, free_port, on_both_engines, segments, stop_all,
};

on_both_engines![
    founders_that_come_late_are_waited_for_and_each_gets_the_id_etcd_would_give_it,
    a_founder_that_lost_its_disk_never_founds_again,
    founders_of_different_foundings_refuse_each_other_by_name,
    a_founder_whose_ports_are_taken_names_their_holder_and_is_not_stamped,
    without_a_founding_id_the_same_list_and_token_are_the_same_founding,
    founders_have_two_addresses_files_of_others_and_settings_that_have_to_be_corrected,
];
quorate_testkit::on_embedded_and_seldom_on_etcd![
    a_founder_killed_after_it_agreed_still_takes_its_part
];

/// Distributions keep etcd's config file in its data directory, members are reached by two
/// networks, and a first start often fails by a typo.
fn founders_have_two_addresses_files_of_others_and_settings_that_have_to_be_corrected(
    engine: Engine,
) {
    let cluster = Cluster::of(engine, 3);
    let urls = |node: &Node, second: &str| format!("{},{second}", node.peer);
    let seconds = [0; 3].map(|_| format!("http://{HOST}:{}", free_port()));
    let listed = cluster.nodes.iter().zip(&seconds);
    let listed = listed.map(|(it, second)| format!("{0}={1},{0}={second}", it.name, it.peer));
    let listed = listed.collect::<Vec<_>>().join(",");
    let start = |node: &Node, second: &str| {
        let start = cluster.start(node).set("ETCD_INITIAL_CLUSTER", &listed);
        let start = start.set("ETCD_LISTEN_PEER_URLS", urls(node, second));
        start.set("ETCD_INITIAL_ADVERTISE_PEER_URLS", urls(node, second))
    };
    for (node, second) in cluster.nodes.iter().zip(&seconds) {
        fs::create_dir_all(node.home.data_dir()).unwrap();
        fs::write(node.home.data_dir().join("config"), "name: x").unwrap();
        let typo = node.name == "n3";
        let start = start(node, second);
        node.run(if typo { start.set("ETCD_AUTO_COMPACTION_RETENTION", "1d") } else { start });
    }
    let c = &cluster.nodes[2];
    assert_ne!(c.ended().code, 0);
    c.run(start(c, &seconds[2]));
    for node in &cluster.nodes {
        node.serves();
        assert!(node.home.data_dir().join("config").exists());
        assert!(!first_start::has_started_without_log(&node.home));
    }
    let list = c.ask(&["member", "list"]);
    assert!(seconds.iter().all(|second| list.contains(second)), "{list}");
    // One level too high is no empty place.
    c.stop();
    let above = cluster.dir().join("above");
    fs::create_dir(&above).unwrap();
    fs::rename(c.home.data_dir(), above.join("default.etcd")).unwrap();
    c.run_exactly(cluster.start(c).set("ETCD_DATA_DIR", above.display().to_string()));
    c.ended().is(ExitKind::Foreign).says("the data of a member lies in");
}

fn founders_that_come_late_are_waited_for_and_each_gets_the_id_etcd_would_give_it(engine: Engine) {
    let cluster = Cluster::of(engine, 3);
    let [a, b, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    let start = |node: &Node| cluster.start(node).arg("--founding-id", FoundingId(0xf1));

    a.run(start(a));
    a.reaches(NodePhase::Barrier);
    b.run(start(b));
    b.reaches(NodePhase::Barrier);
    // One of them is stopped while it waits: an end as asked, and nothing was founded.
    a.stop();
    assert!(a.home.read_stamp().unwrap().is_none() && !a.home.data_dir().exists());
    a.run(start(a));
    a.reaches(NodePhase::Barrier);
    c.run(start(c));

    for node in [a, b, c] {
        node.serves();
        let stamp = node.home.read_stamp().unwrap().expect("a stamp");
        assert_eq!(stamp.member, Cluster::founder(node));
        assert_eq!(stamp.founding, Some(FoundingId(0xf1)));
        let ids = data::read_ids(&node.home.data_dir()).unwrap().expect("a log");
        assert_eq!((ids.member, ids.cluster), (stamp.member, stamp.cluster));
    }
    let founded = founding_cluster_id([a, b, c].map(Cluster::founder));
    assert_eq!(c.home.read_stamp().unwrap().unwrap().cluster, founded);
    let list = a.ask(&["member", "list"]);
    for node in [a, b, c] {
        assert!(list.contains(&format!("{}, started, {}", Cluster::founder(node), node.name)));
    }
    stop_all([a, b, c]);
}

fn a_founder_that_lost_its_disk_never_founds_again(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    let [a, b, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    a.ask(&["put", "k", "acknowledged"]);
    c.stop();
    delete_dir(c.home.data_dir());

    // The others serve: the list says that its member has run, whatever state it is started in.
    c.refuses(cluster.start(c)).is(ExitKind::DataLost);
    c.refuses(cluster.start(c).existing()).is(ExitKind::DataLost).says("has run before");
    // Nobody answers: its own stamp says so.
    stop_all([a, b]);
    c.refuses(cluster.start(c)).is(ExitKind::DataLost).says("never bootstrapped twice");
    // Even without its home: one of the others back, and without a quorum, is enough to know.
    a.run(cluster.start(a));
    a.reaches(NodePhase::Running);
    a.remembers(3);
    fs::remove_dir_all(c.home.dir()).unwrap();
    c.refuses(cluster.start(c)).is(ExitKind::DataLost).says("ran in it");
    // The two that kept their data go on from it, on the same command.
    b.run(cluster.start(b));
    b.serves();
    assert_eq!(b.ask(&["get", "k", "--print-value-only"]), "acknowledged\n");
}

fn founders_of_different_foundings_refuse_each_other_by_name(engine: Engine) {
    let cluster = Cluster::of(engine, 2);
    let [a, b] = [&cluster.nodes[0], &cluster.nodes[1]];
    a.run(cluster.start(a).arg("--founding-id", FoundingId(0xaaa)));
    a.reaches(NodePhase::Barrier);
    b.run(cluster.start(b).arg("--founding-id", FoundingId(0xbbb)));
    // Whoever hears of the other first; nobody is there then for the other one to hear of.
    let first = eventually("one of them ends", || [a, b].into_iter().find(|it| it.has_ended()));
    first.ended().is(ExitKind::ClusterIdMismatch).says("aaa").says("bbb");
    for node in [a, b] {
        assert!(node.home.read_stamp().unwrap().is_none());
    }
}

fn a_founder_whose_ports_are_taken_names_their_holder_and_is_not_stamped(engine: Engine) {
    let cluster = Cluster::of(engine, 1);
    let node = &cluster.nodes[0];
    for url in [&node.peer, &node.client] {
        let address = url.trim_start_matches("http://");
        let stranger = std::net::TcpListener::bind(address).unwrap();
        let ended = node.refuses(cluster.start(node));
        ended.is(ExitKind::AddressInUse).says(address).says(format!("pid {}", std::process::id()));
        drop(stranger);
    }

    // RFC 5737 reserves this address for documentation. Binding it sends nothing.
    let elsewhere = cluster.start(node).set("ETCD_LISTEN_PEER_URLS", "http://192.0.2.1:2380");
    node.refuses(elsewhere).is(ExitKind::AddressMissing).says("no network interface");

    // Had it been stamped, it would now count as having lost its data.
    node.run(cluster.start(node));
    node.serves();
}

fn without_a_founding_id_the_same_list_and_token_are_the_same_founding(engine: Engine) {
    let cluster = Cluster::running(engine, 1);
    let node = &cluster.nodes[0];
    node.stop();
    // Like etcd, a member that has data ignores the initial cluster and the token.
    let bogus = cluster
        .start(node)
        .set("ETCD_INITIAL_CLUSTER", "other=http://127.9.3.1:1")
        .set("ETCD_INITIAL_CLUSTER_TOKEN", "bogus");
    node.run(bogus);
    node.serves();
    node.stop();
    // An emptied disk under another token is not a reason to found either.
    delete_dir(node.home.data_dir());
    node.refuses(cluster.start(node)).is(ExitKind::DataLost);
}

/// The state of a node at the barrier that the test stands in for.
#[derive(Default)]
struct StandIn {
    has_agreed: AtomicBool,
    /// Each other founder asks once in each of its rounds.
    questions: AtomicUsize,
}

/// Answers at the barrier for a node that is not there: that it is empty, until it has agreed.
fn answers_for(node: &Node, founding: FoundingId) -> Arc<StandIn> {
    let address = node.peer.trim_start_matches("http://");
    let listener = TcpListener::bind(address).unwrap();
    let (name, stand_in) = (node.name.clone(), Arc::new(StandIn::default()));
    let state = Arc::clone(&stand_in);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 1024];
            let length = stream.read(&mut request).unwrap_or(0);
            let is_asked = request[..length].starts_with(b"GET /quorate/founding ");
            state.questions.fetch_add(usize::from(is_asked), Ordering::SeqCst);
            let is_agreed = state.has_agreed.load(Ordering::SeqCst);
            let phase = if is_agreed {
                barrier::FoundingPhase::Agreed
            } else {
                barrier::FoundingPhase::Empty
            };
            let word = FoundingAnswer { etcd: None, founding, node: name.clone(), phase };
            let body = serde_json::to_string(&word).unwrap();
            let status = if is_asked { "200 OK" } else { "503 Service Unavailable" };
            let length = body.len();
            // Whoever has hung up asks again.
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
        }
    });
    stand_in
}

fn a_founder_killed_after_it_agreed_still_takes_its_part(engine: Engine) {
    let cluster = Cluster::of(engine, 3);
    let [a, b, c] = [&cluster.nodes[0], &cluster.nodes[1], &cluster.nodes[2]];
    let founding = FoundingId(0xf1);
    let start = |node: &Node| cluster.start(node).arg("--founding-id", founding);
    let stand_in = answers_for(c, founding);
    a.run(start(a));
    b.run(start(b));
    for node in [a, b] {
        eventually("it agrees", || node.home.read_promise().unwrap().filter(|it| *it == founding));
    }
    // Each has to hear that the other has agreed, for which one round would be enough.
    stand_in.questions.store(0, Ordering::SeqCst);
    eventually("thirty rounds of both", || {
        (stand_in.questions.load(Ordering::SeqCst) >= 60).then_some(())
    });
    a.signal(Signal::KILL);
    eventually("it is gone", || a.has_ended().then_some(()));
    // The other one has all it waited for, and runs alone, without a quorum.
    stand_in.has_agreed.store(true, Ordering::SeqCst);
    b.reaches(NodePhase::Running);
    assert_eq!(b.home.read_promise().unwrap(), None, "kept");
    // Without the promise it might be one that ran and lost its disk.
    let promise = a.home.dir().join("promise.json");
    let aside = promise.with_extension("aside");
    fs::rename(&promise, &aside).unwrap();
    a.refuses(start(a)).is(ExitKind::AlreadyBootstrapped);
    fs::rename(&aside, &promise).unwrap();
    // Nor does it wait for one that has lost its disk meanwhile, and with it what it promised.
    stand_in.has_agreed.store(false, Ordering::SeqCst);
    a.run(start(a));
    a.serves();
    b.serves();
    assert_eq!(a.home.read_promise().unwrap(), None, "kept");
    // From now on an empty disk is lost data.
    a.stop();
    delete_dir(a.home.data_dir());
    a.refuses(start(a)).is(ExitKind::DataLost);
    b.stop();
}

#[test]
fn founders_whose_etcd_was_killed_before_its_first_entry_still_found_the_cluster() {
    let cluster = Cluster::running(Engine::Etcd, 3);
    stop_all(&cluster.nodes);
    for node in &cluster.nodes {
        let member = node.home.data_dir().join("member");
        let segment = segments(&member.join("wal"), "wal").remove(0);
        let log = fs::read(&segment).unwrap();
        // etcd creates a log with three records: a checksum, the IDs, and an empty snapshot.
        let end = (0..3).fold(0, |at, _| at + 8 + usize::from(log[at]).next_multiple_of(8));
        fs::write(segment, &log[..end]).unwrap();
        delete_dir(member.join("snap"));
        fs::write(member.join("first-start"), "").unwrap();
    }
    for node in &cluster.nodes {
        node.run(cluster.start(node));
    }
    cluster.nodes[0].serves();
    cluster.nodes[0].ask(&["put", "k", "v"]);
}
