//! Measures how fast clusters start, restart and are repaired, and what they cost while idle.

use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::{Process, Signal, all_of};
use quorate_testkit::wait::{SOON, now};
use quorate_testkit::wire::local_keys;
use quorate_testkit::writer::Writer;

use crate::engine::leader_url;
use crate::load::Load;
use crate::measure::{
    as_f64, can_write, cpu_seconds, kib_to_mib, largest_mib, members, restart_seconds, seconds,
    settle, stop_seconds, time_of_first_success,
};
use crate::parts::Trial;
use crate::table::Goal::{AlwaysBelow, Below, RatioAtMost, Unchecked};

pub(crate) fn start(trial: &mut Trial) {
    for (nodes, repeats, goal) in [(3, 6, Below(1.5)), (7, 1, Below(3.0))] {
        for _ in 0..repeats {
            let ready = trial.engine.start(&trial.engine.declare(nodes, &[]));
            trial.record(&format!("up to {nodes} ready voters"), ready, "s", goal);
        }
    }
}

/// Measures the memory of a cluster with many keys, its restart, and the repair of a lost disk.
pub(crate) fn full(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    Load::fill(&leader_url(&cluster), trial.size);
    settle();
    let memory = largest_mib(&members(&cluster), Process::resident_kib);
    trial.record("RSS, largest member", memory, "MiB", RatioAtMost(0.5, 0.6));

    trial.record("restart of all", restart(&cluster), "s", RatioAtMost(0.3, 0.5));
    cluster.healed();

    for node in [cluster.follower(), cluster.leader()] {
        let old_member = cluster.member_id(&node);
        let repair = seconds(|| {
            std::fs::remove_dir_all(cluster.data(&node)).expect("the data dir is there");
            cluster.replaced(&node, old_member);
        });
        trial.record("deleted data dir to three voters", repair, "s", Below(6.0));
    }
    let keys = local_keys(&cluster.endpoints()[0], "bench/").expect("the member answers");
    assert_eq!(keys.len() as u64, trial.size, "keys were lost");
}

/// Measures a restart after three times as many random puts as there are keys.
pub(crate) fn history(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let (url, keys) = (leader_url(&cluster), trial.size);
    Load::fill(&url, keys);
    Load::run(&url, &format!("put --clients 1000 --total {} --key-space {keys}", 3 * keys));
    trial.record("restart of all", restart(&cluster), "s", RatioAtMost(0.25, 0.25));
}

fn restart(cluster: &Cluster) -> f64 {
    stop_seconds(cluster);
    restart_seconds(cluster, SOON)
}

/// Measures the time from killing the leader until another member acknowledges a put that was sent
/// afterwards. The election timeout is the default one.
pub(crate) fn failover(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    for _ in 0..trial.options.leader_losses.div_ceil(trial.options.rounds) {
        let leader = cluster.leader();
        let url = cluster.spec.client_url(&leader);
        let others: Vec<_> = cluster.endpoints().into_iter().filter(|it| *it != url).collect();
        let processes = cluster.running(&leader);
        let killed = now();
        processes.all().for_each(|process| process.signal(Signal::KILL));
        let outage = time_of_first_success(&others, SOON, can_write) - killed;
        trial.record("leader kill -9 to the next write", outage.as_secs_f64(), "s", Below(0.5));
        // The next leader is killed only when all members follow it.
        cluster.healed();
        leader_url(&cluster);
    }
}

/// Measures what a client notices of `quorate replace`.
pub(crate) fn replace(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    // The leader comes first, because clients are most likely to notice its replacement.
    let (mut nodes, leader) = (cluster.spec.names(), cluster.leader());
    nodes.sort_by_key(|node| *node != leader);
    for node in nodes {
        let old_member = cluster.member_id(&node);
        let writer = Writer::start(&cluster.endpoints(), 200);
        writer.goes_on(200);
        let replacement = seconds(|| {
            cluster.quorate(&["replace", &node, "-y", "--no-wait"]).ok();
            cluster.replaced(&node, old_member);
        });
        writer.goes_on(200);
        let written = cluster.verify(writer);
        trial.record("failed writes", as_f64(written.failed.len() as u64), "", AlwaysBelow(1.0));
        trial.record("slowest write", written.slowest().as_secs_f64(), "s", AlwaysBelow(2.0));
        trial.record("until three ready voters", replacement, "s", Unchecked);
    }
}

pub(crate) fn idle(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    settle();
    let cpu = cpu_percent(&all_of(cluster.home.dir()), Duration::from_secs(20));
    trial.record("CPU of all processes, of one core", cpu, "%", Below(3.0));
}

pub(crate) fn reconciler(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let up = cluster.up_process();
    trial.record("CPU, of one core", cpu_percent(&[up], Duration::from_secs(30)), "%", Below(0.5));
    trial.record("RSS", kib_to_mib(up.resident_kib()), "MiB", Below(20.0));
}

/// Waits for `period`, and returns how much of one core these processes have used meanwhile.
fn cpu_percent(processes: &[Process], period: Duration) -> f64 {
    let before = cpu_seconds(processes);
    let waited = seconds(|| std::thread::sleep(period));
    let used = cpu_seconds(processes) - before;
    assert!(processes.iter().all(|it| it.is_alive()), "a process ended while nothing happened");
    100.0 * used / waited
}
