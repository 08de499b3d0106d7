//! Processes that die.

use std::fs;
use std::io::Read;
use std::path::Path;
use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::disks::slow_reads::SlowReads;
use quorate_testkit::member::Engine;
use quorate_testkit::process::{Process, Ran, Signal, kill_all_of};
use quorate_testkit::wait::{SOON, eventually, now};
use quorate_testkit::wire::Member;
use quorate_testkit::{on_both_engines, on_embedded, on_etcd, quorate_binary};

on_both_engines![
    a_short_freeze_and_a_killed_follower_or_leader_cost_no_member_and_no_write,
    all_members_killed_at_once_are_started_from_their_data_also_by_the_next_up,
    a_frozen_engine_is_replaced_after_the_delay_and_no_write_is_lost,
    a_founding_interrupted_before_the_first_start_is_finished,
    a_founding_interrupted_after_the_first_start_is_finished,
    a_founding_interrupted_after_the_second_start_is_finished,
    a_founding_interrupted_after_the_last_start_is_finished,
    a_founding_whose_nodes_were_killed_and_emptied_founds_one_cluster,
    #[ignore = "slow, so the release check runs it"]
    founders_that_had_agreed_and_never_ran_still_take_part,
    #[ignore = "slow, so the release check runs it"]
    a_disk_lost_at_any_moment_of_the_founding_leads_to_one_cluster,
];

on_embedded![
    #[ignore = "slow, so the release check runs it"]
    a_start_that_reads_longer_than_the_delay_is_waited_for,
];

on_etcd![
    a_killed_wrapper_leaves_a_good_voter_that_gets_a_new_wrapper,
    #[ignore = "slow, so the release check runs it"]
    a_frozen_wrapper_does_not_cost_its_good_voter,
];

/// A crash is no loss: the same members run again, on the data they had.
#[track_caller]
fn same_members(cluster: &Cluster, before: &std::collections::BTreeMap<String, Member>) {
    assert_eq!(&cluster.healed(), before, "a crash must not cost a member");
    for node in before.keys() {
        assert!(cluster.home.set_asides(node).is_empty(), "data of {node} was set aside");
    }
}

/// Waits until a node runs in a process that was not there before.
#[track_caller]
fn runs_again(cluster: &Cluster, node: &str, former: Process) {
    eventually(&format!("{node} to run again"), SOON, || match cluster.home.processes(node) {
        seen if seen.wrapper.is_none() => Err("no wrapper".to_owned()),
        seen if seen.engine.is_none_or(|engine| engine == former) => Err(format!("{seen:?}")),
        _ => Ok(()),
    });
}

fn a_short_freeze_and_a_killed_follower_or_leader_cost_no_member_and_no_write(engine: Engine) {
    let mut cluster = Cluster::declared_on(engine, 3);
    cluster.spec.remediation = vec!["unhealthySeconds: 90".to_owned()];
    cluster.write_spec();
    cluster.up();
    let before = cluster.healed();
    let writer = cluster.writer();

    let follower = cluster.follower();
    let process = cluster.engine(&follower);
    process.signal(Signal::STOP);
    eventually("status to say that it is silent", SOON, || {
        let (code, report) = cluster.try_status()?;
        let row = report.row(&follower);
        if row.health == "silent" && code == Some(3) { Ok(()) } else { Err(format!("{report:#?}")) }
    });
    process.signal(Signal::CONT);
    same_members(&cluster, &before);
    assert!(process.is_alive(), "the engine was restarted for a short silence");

    cluster.kill_node(&follower);
    runs_again(&cluster, &follower, process);
    same_members(&cluster, &before);
    let printed = cluster.printed();
    let reports = [format!("{follower} was killed"), format!("{follower} has ended (Killed)")];
    assert!(reports.iter().any(|report| printed.contains(report)), "{printed}");

    // Only the engine is killed, so its wrapper has to notice and to say so.
    let leader = cluster.leader();
    let process = cluster.engine(&leader);
    process.kill_9();
    runs_again(&cluster, &leader, process);
    same_members(&cluster, &before);
    cluster.verify(writer).none_failed();
}

fn all_members_killed_at_once_are_started_from_their_data_also_by_the_next_up(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (before, writer) = (cluster.members(), cluster.writer());
    let names = cluster.spec.names();
    let kill_members = || {
        let running: Vec<_> = names.iter().map(|node| cluster.running(node)).collect();
        for process in running.iter().flat_map(|seen| seen.all()) {
            process.signal(Signal::KILL);
        }
        running
    };

    writer.writes_at_once(20);
    for (node, seen) in names.iter().zip(kill_members()) {
        runs_again(&cluster, node, seen.engine.unwrap());
    }
    same_members(&cluster, &before);

    writer.writes_at_once(20);
    cluster.up_process().signal(Signal::KILL);
    kill_members();
    cluster.kill_up();
    cluster.up();
    same_members(&cluster, &before);

    writer.writes_at_once(10);
    cluster.verify(writer);
}

/// The embedded engine dies with its process, which is the test of a killed leader.
fn a_killed_wrapper_leaves_a_good_voter_that_gets_a_new_wrapper(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (before, writer) = (cluster.members(), cluster.writer());
    let history = cluster.history();
    let leader = cluster.leader();
    let seen = cluster.running(&leader);
    seen.wrapper.unwrap().kill_9();
    assert!(seen.engine.unwrap().is_alive(), "the engine must outlive its wrapper");
    eventually("a new wrapper", SOON, || {
        let now = cluster.home.processes(&leader);
        let supervised = now.wrapper.is_some() && now.engine.is_some();
        if supervised { Ok(()) } else { Err(format!("{now:?}")) }
    });
    same_members(&cluster, &before);
    assert_eq!(history.stop().fewest_voters(), 3);
    cluster.verify(writer).none_failed();
}

fn a_frozen_engine_is_replaced_after_the_delay_and_no_write_is_lost(engine: Engine) {
    let cluster = Cluster::hasty_on(engine, 3);
    let (writer, history) = (cluster.writer(), cluster.history());
    let leader = cluster.leader();
    let old = cluster.member_id(&leader);
    let process = cluster.engine(&leader);
    process.signal(Signal::STOP);
    let new = cluster.replaced(&leader, old);
    assert!(!process.is_alive(), "the frozen engine must be gone before its place is taken");
    history.stop().replaced_in_the_safe_order(old, new);
    let asides = cluster.home.set_asides(&leader);
    let kept = asides.iter().any(|dir| dir.to_string_lossy().contains(&format!("{old:x}")));
    assert!(kept, "a silent member's data is kept: {asides:?}");
    cluster.verify(writer).none_failed();
}

fn a_frozen_wrapper_does_not_cost_its_good_voter(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (before, writer) = (cluster.members(), cluster.writer());
    let history = cluster.history();
    let follower = cluster.follower();
    let seen = cluster.running(&follower);
    assert_ne!(seen.engine, seen.wrapper);
    let wrapper = seen.wrapper.unwrap();
    wrapper.signal(Signal::STOP);
    // It is dealt with, by a restart under another wrapper: the member stays.
    eventually("another wrapper", SOON, || {
        let now = cluster.home.processes(&follower);
        let supervised = now.wrapper.is_some_and(|it| it != wrapper) && now.engine.is_some();
        if supervised { Ok(()) } else { Err(format!("{now:?}")) }
    });
    wrapper.signal(Signal::CONT);
    same_members(&cluster, &before);
    assert_eq!(history.stop().fewest_voters(), 3, "a frozen wrapper is no lost member");
    cluster.verify(writer).none_failed();
}

fn a_start_that_reads_longer_than_the_delay_is_waited_for(engine: Engine) {
    let mut cluster = Cluster::ready_on(engine, 3);
    let before = cluster.members();
    let endpoints = cluster.endpoints().join(",");
    let fill = ["bench", "put", "--sequential", "--clients", "10", "--endpoints", &endpoints];
    let size = ["--total", "2000", "--key-space", "2000", "--value-size", "61440"];
    let filled = Ran::of(quorate_binary(), &[&fill[..], &size].concat());
    assert_eq!(filled.code, Some(0), "{filled:#?}");
    assert_eq!(cluster.interrupt_up(Signal::INT), Some(0));

    // Nothing is to be replaced for a silence that is as short.
    cluster.spec.remediation = vec!["unhealthySeconds: 3".to_owned(), "enabled: false".to_owned()];
    cluster.write_spec();
    // At the pace of these disks, the 117 MiB of a log alone take almost six seconds.
    let (disks, begun) = (SlowReads::new(), now());
    cluster.start_up(&disks.env());
    eventually("a node has read its data", SOON, || {
        let phases: Vec<_> = cluster.spec.names().iter().map(|it| phase(&cluster, it)).collect();
        if phases.iter().any(|it| it == "running") { Ok(()) } else { Err(format!("{phases:?}")) }
    });
    let took = begun.elapsed();
    println!("the shortest start took {took:?}");
    assert!(took > Duration::from_secs(5), "a start that took {took:?} shows nothing");
    cluster.with_up(|up| up.wait_ready(SOON));
    same_members(&cluster, &before);
    let printed = cluster.printed();
    assert!(!printed.contains("by force"), "a start was ended: {printed}");
}

/// The phase in a node's `state.json`, or null while there is no such file.
fn phase(cluster: &Cluster, node: &str) -> serde_json::Value {
    let state = fs::read(cluster.home.node(node).join("state.json")).unwrap_or_default();
    serde_json::from_slice::<serde_json::Value>(&state).unwrap_or_default()["phase"].clone()
}

/// Founding is interrupted right after the first, then after the second node was started, and
/// right before and after the whole step.
#[track_caller]
fn founding_is_interrupted(engine: Engine, at: &str) {
    let cluster = Cluster::declared_on(engine, 3);
    cluster.up_aborts_at(at);
    cluster.up();
    let members = cluster.healed();
    for (node, member) in &members {
        let url = cluster.spec.peer_url(node);
        let id = quorate_cluster::founding_member_id([&*url], &cluster.spec.name);
        assert_eq!(member.hex(), id.to_string(), "{node} is no founding member");
    }
    let writer = cluster.writer();
    writer.writes_at_once(20);
    cluster.verify(writer).none_failed();
}

fn a_founding_interrupted_before_the_first_start_is_finished(engine: Engine) {
    founding_is_interrupted(engine, "found:before");
}

fn a_founding_interrupted_after_the_first_start_is_finished(engine: Engine) {
    founding_is_interrupted(engine, "found:1");
}

fn a_founding_interrupted_after_the_second_start_is_finished(engine: Engine) {
    founding_is_interrupted(engine, "found:2");
}

fn a_founding_interrupted_after_the_last_start_is_finished(engine: Engine) {
    founding_is_interrupted(engine, "found:after");
}

fn a_founding_whose_nodes_were_killed_and_emptied_founds_one_cluster(engine: Engine) {
    let cluster = Cluster::declared_on(engine, 3);
    cluster.up_aborts_at("found:2");
    // No node can have founded anything: the third never answered at the barrier.
    kill_all_of(&cluster.home.path());
    for node in cluster.spec.names() {
        let log = cluster.data(&node).join("member");
        assert!(!log.exists(), "{node} began a cluster although not all of them were there");
    }
    let _ = std::fs::remove_dir_all(cluster.home.node("etcd1"));
    cluster.up();
    cluster.healed();
    let writer = cluster.writer();
    writer.writes_at_once(20);
    cluster.verify(writer).none_failed();
}

fn founders_that_had_agreed_and_never_ran_still_take_part(engine: Engine) {
    // All are killed in the moment in which the first has left the barrier, until that has been one
    // in which another had agreed and had no log yet: the first has no quorum without it.
    let mut caught = 0;
    for _ in 0..60 {
        let cluster = Cluster::declared_on(engine, 3);
        cluster.up_aborts_at("found:after");
        let homes: Vec<_> = cluster.spec.names().iter().map(|it| cluster.home.node(it)).collect();
        let names = cluster.spec.names();
        let nodes: Vec<_> = names.iter().map(|it| cluster.home.processes(it).wrapper).collect();
        let begun = now();
        // An upstream etcd needs a while for its log, so the others are frozen as soon as one node
        // has written its stamp, which it does when it leaves the barrier.
        let first = loop {
            if let Some(first) = homes.iter().position(|it| it.join("member.json").is_file()) {
                break first;
            }
            assert!(begun.elapsed() < SOON, "nobody has written a stamp");
        };
        for node in nodes.iter().filter(|it| **it != nodes[first]).flatten() {
            node.signal(Signal::STOP);
        }
        while !homes.iter().any(|it| has_log(it)) {
            assert!(begun.elapsed() < SOON, "nobody has left the barrier");
        }
        kill_all_of(&cluster.home.path());
        if homes.iter().all(|it| has_log(it)) {
            continue;
        }
        caught += 1;
        cluster.up();
        cluster.healed();
        let writer = cluster.writer();
        writer.writes_at_once(20);
        cluster.verify(writer).none_failed();
        if caught == 2 {
            return;
        }
    }
    assert!(caught > 0, "no founder was ever killed between its word and its engine");
}

/// Whether an engine has begun a log in this home.
fn has_log(home: &Path) -> bool {
    ["data/member/wal", "data/log"].iter().any(|it| home.join(it).is_dir())
}

/// etcd creates its log before it writes the first members into it, and without those it never votes.
fn wal_has_members(data: &Path) -> bool {
    let first = std::fs::File::open(data.join("member/wal/0000000000000000-0000000000000000.wal"));
    let mut start = Vec::new();
    first.and_then(|it| it.take(4096).read_to_end(&mut start)).is_ok()
        && String::from_utf8_lossy(&start).contains("peerURLs")
}

fn a_disk_lost_at_any_moment_of_the_founding_leads_to_one_cluster(engine: Engine) {
    // The hole that was seen: two of three found and acknowledge a write, one of them loses its
    // disk, and the emptied one and the third found a second cluster with the very same IDs.
    for pause in [0, 150, 400, 1000] {
        let cluster = Cluster::declared_on(engine, 3);
        cluster.up_aborts_at("found:after");
        std::thread::sleep(Duration::from_millis(pause));
        kill_all_of(&cluster.home.path());
        let _ = std::fs::remove_dir_all(cluster.data("etcd2"));
        let kept =
            ["etcd1", "etcd3"].iter().filter(|it| wal_has_members(&cluster.data(it))).count();
        let record = cluster.home.path().join("cluster.json");
        let before = std::fs::read_to_string(&record).unwrap();
        cluster.start_up(&[]);
        let mut blocked = None;
        let is_blocked = eventually("one cluster, or word of what is lost", SOON, || {
            let (_, report) = cluster.try_status()?;
            // What `up` says: it has waited long enough to know, which a fresh look has not. On a
            // slow machine it may have to take that back.
            let said = report.operation.as_deref().unwrap_or_default();
            blocked = said.starts_with("blocked").then(|| blocked.unwrap_or_else(now));
            let is_blocked = blocked.is_some_and(|it| it.elapsed() > Duration::from_secs(5));
            let rests = report.verdict == "healthy" || is_blocked;
            if rests { Ok(is_blocked) } else { Err(format!("{report:#?}")) }
        });
        if is_blocked {
            assert!(kept < 2, "a quorum of the logs is there, and yet it is blocked");
            // One had left the barrier and two have nothing: what they acknowledged is gone, and
            // a second founding would hide it.
            let now = std::fs::read_to_string(&record).unwrap();
            assert_eq!(now, before, "something was founded or replaced on a lost quorum");
            continue;
        }
        cluster.healed();
        let writer = cluster.writer();
        writer.writes_at_once(20);
        cluster.verify(writer).none_failed();
    }
}
