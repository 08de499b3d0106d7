//! A member removed, and what its node may become after that.

use std::fs;

use quorate_cluster::{ExitKind, MemberId};
use quorate_home::aside;
use quorate_testkit::files::{copy_dir, delete_dir};
use quorate_testkit::small_disk::{SmallDisk, fill};

use super::support::{Cluster, Engine, eventually, log_dir, on_both_engines, quorate};

on_both_engines![
    a_removed_member_is_replaced_and_every_wrong_way_has_its_typed_reason,
    data_of_a_living_member_is_never_set_aside,
    a_learner_whose_first_start_failed_starts_again_and_one_that_ran_does_not,
    one_member_grows_to_two_by_member_add_and_the_second_never_comes_back_without_its_data,
];
quorate_testkit::on_embedded_and_seldom_on_etcd![
    without_room_for_the_clusters_data_nothing_moves_and_the_oldest_set_aside_goes_first
];

fn a_removed_member_is_replaced_and_every_wrong_way_has_its_typed_reason(engine: Engine) {
    let cluster = Cluster::running(engine, 3);
    let (a, c) = (&cluster.nodes[0], &cluster.nodes[2]);
    a.ask(&["put", "k", "v"]);
    let old = Cluster::founder(c);
    let start = || cluster.start(c);

    // Removed while running.
    Cluster::remove(a, old);
    c.ended().is(ExitKind::Removed).says("permanently removed");
    let state = c.state().unwrap();
    assert_eq!(state.exit.map(|exit| exit.kind), Some(ExitKind::Removed));
    assert_eq!(state.member, Some(old));

    // Its stale data dir, whichever state is asked for.
    c.refuses(start()).is(ExitKind::Removed);
    c.refuses(start().existing()).is(ExitKind::Removed);

    // Wiped.
    let kept = cluster.dir().join("kept");
    copy_dir(c.home.dir(), &kept);
    fs::remove_dir_all(c.home.dir()).unwrap();
    c.refuses(start()).is(ExitKind::AlreadyBootstrapped);
    let other_token = start().set("ETCD_INITIAL_CLUSTER_TOKEN", "other");
    c.refuses(other_token).is(ExitKind::ClusterIdMismatch);
    c.refuses(start().existing()).is(ExitKind::MemberCountUnequal).says(&c.peer);
    let alone = format!("{}={}", c.name, c.peer);
    let lonely = start().existing().set("ETCD_INITIAL_CLUSTER", alone);
    c.refuses(lonely).is(ExitKind::NoPeers);
    let nameless = format!("{}={}", a.name, a.peer);
    c.refuses(start().set("ETCD_INITIAL_CLUSTER", nameless)).is(ExitKind::NameNotInCluster);
    assert!(!c.home.data_dir().exists() && c.home.read_stamp().unwrap().is_none());

    // Added again; started for the member that was expected before: an old plan, refused.
    let new = Cluster::add_learner(a, c);
    c.refuses(start().existing().arg("--expect-member", old)).is(ExitKind::StaleData);
    // With its old data back, and nobody said that it may go aside.
    fs::remove_dir_all(c.home.dir()).unwrap();
    copy_dir(&kept, c.home.dir());
    c.refuses(start().existing().arg("--expect-member", new)).is(ExitKind::Removed);
    assert!(aside::list(&c.home).unwrap().is_empty());

    // RIGHT: the old data goes aside under its fence, the list is rendered from the live one.
    let bogus = format!("{}={},gone=http://127.9.3.1:1", a.name, a.peer);
    let right = start()
        .existing()
        .set("ETCD_INITIAL_CLUSTER", bogus)
        .arg("--expect-member", new)
        .arg("--replaces", old);
    c.run(right);
    Cluster::promote(a, new);
    c.serves();
    assert_eq!(c.ask(&["get", "k", "--print-value-only"]), "v\n");
    let stamp = c.home.read_stamp().unwrap().unwrap();
    assert_eq!((stamp.member, c.home.read_stamp_in_data_dir().unwrap()), (new, Some(stamp)));

    // The old data is kept, can be looked at, and can be brought back while the node is stopped.
    let asides = aside::list(&c.home).unwrap();
    assert_eq!(asides.iter().map(|it| it.member).collect::<Vec<_>>(), [old]);
    let dir = c.home.dir().display().to_string();
    let (code, said) = quorate(&["aside", "restore", &dir]);
    assert_eq!(code, 2, "{said}");
    assert!(said.contains("is running"), "{said}");
    c.stop();
    // Data that is set aside later counts as newer, even if the clock was a year ahead before.
    let next_year = asides[0].at.0 + 365 * 86_400_000;
    let misdated = asides[0].path.with_file_name(format!("{old}-{next_year}"));
    fs::rename(&asides[0].path, misdated).unwrap();
    let (code, said) = quorate(&["aside", "restore", &dir]);
    assert_eq!(code, 0, "{said}");
    assert_eq!(c.home.read_stamp().unwrap().unwrap().member, old);
    let now: Vec<_> =
        aside::list(&c.home).unwrap().iter().map(|set_aside| set_aside.member).collect();
    assert_eq!(now, [new]);
    assert!(aside::list(&c.home).unwrap()[0].at.0 > next_year);
    c.refuses(start()).is(ExitKind::Removed);
    let (code, said) = quorate(&["inspect", &dir, "-o", "json"]);
    let seen: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((code, &seen[0]["log"]["member"]), (0, &old.to_string().into()), "{said}");

    // And back again; then nothing is kept.
    assert_eq!(quorate(&["aside", "restore", &dir]).0, 0);
    c.run(start());
    c.serves();
    let (code, said) = quorate(&["aside", "prune", &dir, "--keep", "0"]);
    assert_eq!((code, aside::list(&c.home).unwrap().len()), (0, 0), "{said}");
}

fn data_of_a_living_member_is_never_set_aside(engine: Engine) {
    let cluster = Cluster::running(engine, 2);
    let [a, b] = [&cluster.nodes[0], &cluster.nodes[1]];
    let place = Cluster::spare(engine);
    let (old, new) = (Cluster::founder(b), Cluster::add_learner(a, &place.nodes[0]));
    b.stop();
    // A step planned on an old observation: the list still has the member, or cannot be had.
    let replace = cluster.start(b).existing().arg("--expect-member", new).arg("--replaces", old);
    b.run(replace);
    b.serves();
    assert_eq!(b.state().unwrap().member, Some(old));
    assert!(aside::list(&b.home).unwrap().is_empty());
}

fn a_learner_whose_first_start_failed_starts_again_and_one_that_ran_does_not(engine: Engine) {
    let cluster = Cluster::running(engine, 1);
    let a = &cluster.nodes[0];
    let place = Cluster::spare(engine);
    let b = &place.nodes[0];
    let new = Cluster::add_learner(a, b);
    let seed = format!("{}={},{}={}", a.name, a.peer, b.name, b.peer);
    let join = place.start(b).existing().set("ETCD_INITIAL_CLUSTER", seed);
    let join = join.arg("--expect-member", new);

    // An upstream engine refuses its options after the place was stamped for it and before it ran;
    // the embedded one before anything is touched.
    let broken = join.clone().set("ETCD_ELECTION_TIMEOUT", "60");
    b.refuses(broken).is(ExitKind::BadConfig).says("election");
    let stamped = b.home.read_stamp().unwrap().map(|it| it.member);
    assert_eq!(stamped, (engine == Engine::Etcd).then_some(new));
    b.run(join.clone());
    eventually("the learner is started", || {
        a.ask(&["member", "list"]).contains(", started, spare, ").then_some(())
    });
    b.stop();
    delete_dir(b.home.data_dir());
    b.refuses(join).is(ExitKind::DataLost).says("has run before");
}

fn without_room_for_the_clusters_data_nothing_moves_and_the_oldest_set_aside_goes_first(
    engine: Engine,
) {
    let mut cluster = Cluster::of(engine, 3);
    cluster.disk = SmallDisk::mount(cluster.nodes[2].home.dir().to_owned(), 600);
    if cluster.disk.is_none() {
        return;
    }
    let (a, c) = (&cluster.nodes[0], &cluster.nodes[2]);
    for node in &cluster.nodes {
        node.run(cluster.start(node));
    }
    for node in &cluster.nodes {
        node.serves();
    }
    // What no store can make smaller.
    let value = |key: u64| {
        let mut chance = key;
        let mut digit = || {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'a' + u8::try_from(chance >> 60).unwrap())
        };
        (0..100_000).map(|_| digit()).collect::<String>()
    };
    for key in 0..100 {
        a.put(&format!("k{key}"), &value(key));
    }
    // The member of c is removed and another one is added; how its node is to be started.
    let replacement = |old| {
        Cluster::remove(a, old);
        c.ended().is(ExitKind::Removed);
        // It may have led. And an ID is made of the URL and the second: that of this one is taken.
        a.serves();
        std::thread::sleep(std::time::Duration::from_secs(1));
        let new = Cluster::add_learner(a, c);
        let start = cluster.start(c).existing().arg("--expect-member", new);
        (new, start.arg("--replaces", old))
    };
    let votes = |member: MemberId| {
        eventually("the learner has caught up and votes", || {
            assert!(!c.has_ended(), "{}", c.said());
            Cluster::is_promoted(a, member)
        });
        c.serves();
    };
    // Leaves less than the others' data and a log take.
    let filler = c.home.dir().join("filler");
    let crowd = || {
        fill(&filler);
        let file = fs::OpenOptions::new().write(true).open(&filler).unwrap();
        file.set_len(file.metadata().unwrap().len() - (60 << 20)).unwrap();
    };
    let asides = || {
        aside::list(&c.home).unwrap().iter().map(|set_aside| set_aside.member).collect::<Vec<_>>()
    };

    let first = Cluster::founder(c);
    let (second, start) = replacement(first);
    crowd();
    let stamp = c.home.read_stamp().unwrap();
    let full_dir = format!("{} has ", c.home.data_dir().display());
    c.refuses(start.clone()).is(ExitKind::DiskFull).says(full_dir).says("nothing was moved");
    assert_eq!((c.home.read_stamp().unwrap(), asides()), (stamp, vec![]), "nothing was moved");
    assert!(log_dir(engine, &c.home.data_dir()).exists());
    fs::remove_file(&filler).unwrap();
    c.run(start);
    votes(second);
    assert_eq!(asides(), [first]);
    // Worth deleting.
    let ballast = aside::list(&c.home).unwrap()[0].path.join("data/ballast");
    fs::write(&ballast, vec![1; 150 << 20]).unwrap();

    let (third, start) = replacement(second);
    // While the room is taken by another cluster's data, nothing is deleted, not even in vain.
    let foreign = aside::list(&c.home).unwrap()[0].path.with_file_name("1-1");
    let mut other = stamp.unwrap();
    other.cluster.0 ^= 1;
    fs::create_dir_all(foreign.join("data")).unwrap();
    fs::write(foreign.join("member.json"), serde_json::to_vec(&other).unwrap()).unwrap();
    fs::rename(&ballast, foreign.join("ballast")).unwrap();
    let own = aside::list(&c.home).unwrap()[1].path.join("data");
    fs::rename(&own, foreign.join("more")).unwrap();
    fs::create_dir(&own).unwrap();
    crowd();
    c.refuses(start.clone()).is(ExitKind::DiskFull).says("data of another cluster");
    assert_eq!(asides(), [MemberId(1), first]);
    fs::rename(foreign.join("more"), &own).unwrap();
    fs::rename(foreign.join("ballast"), &ballast).unwrap();
    c.run(start);
    votes(third);
    assert_eq!(asides(), [MemberId(1), second], "only the removed member's data made room");
    assert_eq!(c.ask(&["get", "k99", "--print-value-only"]).trim_end(), value(99));
}

fn one_member_grows_to_two_by_member_add_and_the_second_never_comes_back_without_its_data(
    engine: Engine,
) {
    let cluster = Cluster::running(engine, 1);
    let a = &cluster.nodes[0];
    a.ask(&["put", "k", "v"]);
    let place = Cluster::spare(engine);
    let b = &place.nodes[0];
    let member = Cluster::add(a, b, &[]);
    // As `member add` prints it.
    let list = format!("{}={},{}={}", a.name, a.peer, b.name, b.peer);
    let join = place.start(b).existing().set("ETCD_INITIAL_CLUSTER", list);
    b.run(join.clone());
    b.serves();
    assert_eq!(b.home.read_stamp().unwrap().unwrap().member, member);
    eventually("both have started", || {
        (a.ask(&["member", "list"]).matches(", started, ").count() == 2).then_some(())
    });
    assert_eq!(b.ask(&["get", "k", "--print-value-only"]), "v\n");
    // Now it has voted, and the first one alone cannot say any more who may join.
    b.stop();
    fs::remove_dir_all(b.home.dir()).unwrap();
    b.refuses(join).is(ExitKind::NoPeers);
}

#[test]
fn members_join_although_the_advertised_client_url_leads_to_another_cluster() {
    let other = Cluster::running(Engine::Embedded, 1);
    let (cluster, spare) = (Cluster::of(Engine::Embedded, 1), Cluster::spare(Engine::Embedded));
    let (a, b) = (&cluster.nodes[0], &spare.nodes[0]);
    a.run(cluster.start(a).set("ETCD_ADVERTISE_CLIENT_URLS", &other.nodes[0].client));
    a.serves();
    a.ask(&["put", "k", "v"]);

    let member = Cluster::add_learner(a, b);
    let list = [a, b].map(|it| format!("{}={}", it.name, it.peer)).join(",");
    b.run(spare.start(b).existing().set("ETCD_INITIAL_CLUSTER", list));
    Cluster::promote(a, member);
    b.serves();
    assert_eq!(b.ask(&["get", "k", "--print-value-only"]), "v\n");
}
