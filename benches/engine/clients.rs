//! Measures what many watchers and many connections cost.

use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::process::Process;

use crate::engine::leader_url;
use crate::load::{Load, Report};
use crate::measure::{largest_mib, members};
use crate::parts::Trial;
use crate::table::Goal::{Linear, SteadyRate};

/// Measures how long an event takes to reach the last watcher of its key. Each watcher has a stream
/// of its own.
pub(crate) fn watchers(trial: &mut Trial) {
    let (watchers, connections) = (trial.size, trial.size.div_ceil(1000));
    for (row, flag) in [("all on one key", ""), ("each on its own key", "--distinct-keys")] {
        // A process often keeps memory that it no longer needs, so each load gets a new cluster.
        let cluster = trial.engine.large_cluster(trial.options.members);
        let load = format!("watch --watchers {watchers} --connections {connections} {flag}");
        let (report, memory) = run_with_memory(trial, &cluster, &load);
        trial.record(&format!("{row}: p50"), report.latency_ms("p50"), "ms", Linear);
        trial.record(&format!("{row}: p99"), report.latency_ms("p99"), "ms", Linear);
        trial.record(&format!("{row}: peak RSS"), memory, "MiB", Linear);
    }
}

pub(crate) fn connections(trial: &mut Trial) {
    let cluster = trial.engine.large_cluster(trial.options.members);
    Load::fill(&leader_url(&cluster), 10_000);
    let clients = format!("--key-space 10000 --clients {0} --connections {0}", trial.size);

    let (gets, memory) = run_with_memory(trial, &cluster, &format!("range {clients}"));
    trial.record("linearizable get", gets.rate(), "/s", SteadyRate);
    trial.record("linearizable get: p99", gets.latency_ms("p99"), "ms", Linear);
    trial.record("linearizable get: peak RSS", memory, "MiB", Linear);

    // The memory during the puts would include that of the new data.
    let (puts, _) = run_with_memory(trial, &cluster, &format!("put {clients}"));
    trial.record("put 256 B", puts.rate(), "/s", SteadyRate);
    trial.record("put 256 B: p99", puts.latency_ms("p99"), "ms", Linear);
}

/// Runs a load on the leader. Returns its report, and the most MiB that a member held meanwhile.
fn run_with_memory(trial: &Trial, cluster: &Cluster, load: &str) -> (Report, f64) {
    let (url, members) = (leader_url(cluster), members(cluster));
    let load = format!("{load} --warm-up 1s --duration {}s --timeout 2m", trial.options.seconds);
    let mut load = Load::start(&url, &load);
    let mut peak_mib = largest_mib(&members, Process::resident_kib);
    while load.is_running() {
        peak_mib = peak_mib.max(largest_mib(&members, Process::resident_kib));
        std::thread::sleep(Duration::from_millis(100));
    }
    (load.wait(), peak_mib)
}
