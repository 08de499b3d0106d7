//! Measures what a given amount of data costs: in requests, memory and disk space, and in a
//! restart, a repair and a compaction.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorate_io::proto::etcdserverpb::CompactionRequest;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::Process;
use quorate_testkit::wait::{eventually, now};
use quorate_testkit::wire::{block_on, channel, status};

use crate::engine::{LARGE_CLUSTER_TIMEOUT, leader_url};
use crate::load::{Load, Report};
use crate::measure::{
    as_f64, count_keys, largest_mib, members, restart_seconds, seconds, settle, stop_seconds,
};
use crate::parts::Trial;
use crate::table::Goal::{Linear, SteadyRate};

/// A cluster is filled in two steps. The second one writes this many keys at every size, so its
/// rate shows how fast a cluster accepts puts that is almost full.
const LAST_KEYS: u64 = 16 * 1024;
/// The range that stands for all keys in etcd's API.
const ALL_KEYS: [&str; 2] = ["\0", "\0"];

pub(crate) fn data(trial: &mut Trial) {
    let cluster = trial.engine.large_cluster(trial.options.members);
    let memory = |kind| largest_mib(&members(&cluster), kind);
    let keys = trial.size * 1024;
    let last_keys = LAST_KEYS.min(keys / 2);
    let first_keys = keys - last_keys;

    let url = leader_url(&cluster);
    let first = run_puts(&url, "bench/", first_keys, first_keys);
    let last = run_puts(&url, "last/", last_keys, last_keys);
    let fill_rate = as_f64(keys) / (first.number("/seconds") + last.number("/seconds"));
    trial.record("put of all keys, 100 clients", fill_rate, "/s", SteadyRate);
    trial.record("put of the last 16 MiB", last.rate(), "/s", SteadyRate);
    trial.record("put of the last 16 MiB: p99", last.latency_ms("p99"), "ms", Linear);

    let gets = run_gets(trial, &cluster, first_keys);
    trial.record("linearizable get, 100 clients", gets.rate(), "/s", SteadyRate);
    trial.record("linearizable get, 100 clients: p99", gets.latency_ms("p99"), "ms", Linear);

    trial.record("data dir, largest", wait_for_stable_disk(&cluster), "MiB", Linear);
    trial.record("RSS, largest member", memory(Process::resident_kib), "MiB", Linear);
    trial.record("peak RSS so far", memory(Process::peak_kib), "MiB", Linear);

    trial.record("stop of all", stop_seconds(&cluster), "s", Linear);
    let restart = restart_seconds(&cluster, LARGE_CLUSTER_TIMEOUT);
    trial.record("start of all to a read by each", restart, "s", Linear);
    cluster.healed();

    if trial.options.members >= 3 {
        lose_disk(trial, &cluster);
    }
    compact(trial, &cluster, first_keys);
    // The followers may still delete compacted data, although the leader has already answered.
    wait_for_stable_disk(&cluster);
    let gets = run_gets(trial, &cluster, first_keys);
    trial.record("compaction: gets afterwards", gets.rate(), "/s", SteadyRate);
    trial.record("compaction: RSS afterwards", memory(Process::resident_kib), "MiB", Linear);

    let found_keys = count_keys(&channel(&cluster.endpoints()[0]), ALL_KEYS);
    assert!(found_keys >= keys, "{found_keys} keys are left of {keys}");
}

/// Makes `total` puts of 1 KiB to `keys` keys with this prefix.
fn run_puts(url: &str, prefix: &str, total: u64, keys: u64) -> Report {
    let load = format!(
        "put --sequential --value-size 1KiB --prefix {prefix} --total {total} --key-space {keys} \
         --clients 100 --timeout 2m"
    );
    Load::run(url, &load)
}

/// Reads random ones of the `keys` keys below `bench/`.
fn run_gets(trial: &Trial, cluster: &Cluster, keys: u64) -> Report {
    let load = format!(
        "range --key-space {keys} --clients 100 --warm-up 1s --duration {}s --timeout 2m",
        trial.options.seconds
    );
    let report = Load::run(&leader_url(cluster), &load);
    assert!(report.number("/keysRead") >= report.number("/operations"), "keys were lost");
    report
}

/// Removes the data directory of a follower, and measures the time until a new member has all data.
///
/// The directory is only renamed at first, because deleting much data slows down every fsync on the
/// same file system. A real disk failure does not slow down the other members.
fn lose_disk(trial: &mut Trial, cluster: &Cluster) {
    let (url, node) = (leader_url(cluster), cluster.follower());
    let removed_data = cluster.home.path().with_extension("away");
    let old_member = cluster.member_id(&node);
    let (repair, worst_put) = time_beside_puts(&url, || {
        std::fs::rename(cluster.data(&node), &removed_data).expect("the data dir is there");
        cluster.replaced(&node, old_member);
        let leader_revision = status(&url).expect("the leader answers").revision;
        eventually("the new member to catch up", LARGE_CLUSTER_TIMEOUT, || {
            match status(&cluster.spec.client_url(&node))?.revision {
                revision if revision >= leader_revision => Ok(()),
                revision => Err(format!("{revision} of {leader_revision}")),
            }
        });
    });
    let peak = largest_mib(&members(cluster), Process::peak_kib);
    trial.record("lost disk: to a voter in sync", repair, "s", Linear);
    trial.record("lost disk: worst put, 100/s of 1 client", worst_put, "ms", Linear);
    trial.record("lost disk: peak RSS", peak, "MiB", Linear);
    std::fs::remove_dir_all(&removed_data).expect("it was moved there");
    wait_for_stable_disk(cluster);
}

/// Overwrites a tenth of the `keys` keys below `bench/`, and measures the compaction of their old
/// revisions.
fn compact(trial: &mut Trial, cluster: &Cluster, keys: u64) {
    let url = leader_url(cluster);
    let overwrites = run_puts(&url, "bench/", keys / 10, keys);
    trial.record("put over a tenth, 100 clients", overwrites.rate(), "/s", SteadyRate);
    wait_for_stable_disk(cluster);
    let (_, worst_put) = time_beside_puts(&url, || std::thread::sleep(Duration::from_secs(5)));
    trial.record("quiet 5 s: worst put, 100/s of 1 client", worst_put, "ms", Linear);

    let revision = status(&url).expect("the leader answers").revision;
    let mut client = KvClient::new(channel(&url));
    let (compaction, worst_put) = time_beside_puts(&url, || {
        let request = CompactionRequest { revision, physical: true };
        block_on(client.compact(request)).expect("the leader compacts");
    });
    trial.record("compaction: until it has answered", compaction, "s", Linear);
    trial.record("compaction: worst put, 100/s of 1 client", worst_put, "ms", Linear);
}

/// Runs an action while a client makes 100 puts a second, from a second before it to a second after
/// it. Returns the seconds of the action, and the milliseconds of the slowest put.
fn time_beside_puts(url: &str, action: impl FnOnce()) -> (f64, f64) {
    const MARGIN: Duration = Duration::from_secs(1);
    let load = "put --rate 100 --prefix beside/ --key-space 100 --duration 2h --timeout 2m";
    let puts = Load::start(url, load);
    std::thread::sleep(MARGIN);
    let action_seconds = seconds(action);
    std::thread::sleep(MARGIN);
    (action_seconds, puts.stop().latency_ms("max"))
}

/// Waits until no data directory changes its size any more, for at most a minute. Returns the size
/// of the largest one in MiB.
fn wait_for_stable_disk(cluster: &Cluster) -> f64 {
    let sizes = || cluster.spec.names().iter().map(|it| disk_bytes(&cluster.data(it))).collect();
    let begun = now();
    let mut before: Vec<u64> = sizes();
    loop {
        settle();
        let after = sizes();
        if after == before || begun.elapsed() > Duration::from_mins(1) {
            return as_f64(after.into_iter().max().unwrap_or(0)) / as_f64(1 << 20);
        }
        before = after;
    }
}

/// The disk space that a directory uses, in bytes. Files that are deleted while this function runs
/// do not count.
fn disk_bytes(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(it) if it.is_dir() => disk_bytes(&entry.path()),
        Ok(it) => it.blocks() * 512,
        Err(_) => 0,
    };
    entries.filter_map(Result::ok).map(size).sum()
}
