//! Measures the rate, the latency and the processor time of puts, gets and watches.

use crate::engine::leader_url;
use crate::load::{Load, Report};
use crate::measure::{cpu_seconds, members, settle};
use crate::parts::Trial;
use crate::table::ANY;
use crate::table::Goal::{RatioAtLeast, RatioAtMost, Unchecked};

pub(crate) fn put(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let url = leader_url(&cluster);
    for (row, clients, rate_goal, p99_goal) in [
        ("1 client", 1, RatioAtLeast(1.2, 1.2), Unchecked),
        ("100 clients", 100, RatioAtLeast(2.0, 2.0), RatioAtMost(0.5, 0.5)),
        ("1,000 clients", 1000, RatioAtLeast(1.8, 1.8), Unchecked),
    ] {
        let report = run_clients(trial, &url, "put", clients);
        trial.record(row, report.rate(), "/s", rate_goal);
        trial.record(&format!("{row}: p99"), report.latency_ms("p99"), "ms", p99_goal);
    }
}

pub(crate) fn get(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let url = leader_url(&cluster);
    Load::fill(&url, 10_000);
    for (row, clients, flag, goal) in [
        ("linearizable, 1 client", 1, "", RatioAtLeast(1.2, 1.5)),
        ("linearizable, 100 clients", 100, "", RatioAtLeast(2.5, 1.5)),
        ("serializable, 100 clients", 100, "--serializable", RatioAtLeast(3.0, 1.5)),
    ] {
        let report = run_clients(trial, &url, &format!("range --key-space 10000 {flag}"), clients);
        trial.record(row, report.rate(), "/s", goal);
        trial.record(&format!("{row}: p99"), report.latency_ms("p99"), "ms", Unchecked);
    }
}

/// Measures how long an event takes to reach the last watcher. Each has a stream of its own.
pub(crate) fn watch(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let load = format!("watch --watchers 1000 --connections {}", trial.options.connections);
    let report = run_warm(trial, &leader_url(&cluster), &load);
    trial.record("put to the last: p50", report.latency_ms("p50"), "ms", RatioAtMost(1.0, ANY));
    trial.record("put to the last: p99", report.latency_ms("p99"), "ms", Unchecked);
}

/// Measures the processor time that all members together spend on one operation.
pub(crate) fn cost(trial: &mut Trial) {
    let cluster = trial.engine.cluster();
    let url = leader_url(&cluster);
    Load::fill(&url, trial.size);
    settle();
    let members = members(&cluster);
    for (row, operation, connections, keys, max_ratio) in [
        ("get out of 10,000 keys, 10 connections", "range", 10, 10_000, 0.3),
        ("get out of all keys, 10 connections", "range", 10, trial.size, 0.3),
        ("put, 1 connection", "put", 1, trial.size, 0.3),
        ("put, 100 connections", "put", 100, trial.size, 0.35),
    ] {
        let load = format!(
            "{operation} --clients 100 --connections {connections} --key-space {keys} \
             --duration {}s",
            trial.options.seconds
        );
        let before = cpu_seconds(&members);
        let operations = Load::run(&url, &load).number("/operations");
        let microseconds = 1e6 * (cpu_seconds(&members) - before) / operations;
        trial.record(row, microseconds, "µs", RatioAtMost(ANY, max_ratio));
    }
}

fn run_clients(trial: &Trial, url: &str, load: &str, clients: u64) -> Report {
    let connections = trial.options.connections.min(clients);
    run_warm(trial, url, &format!("{load} --clients {clients} --connections {connections}"))
}

fn run_warm(trial: &Trial, url: &str, load: &str) -> Report {
    Load::run(url, &format!("{load} --warm-up 1s --duration {}s", trial.options.seconds))
}
