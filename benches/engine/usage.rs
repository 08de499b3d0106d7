//! Measures what `quorate top` costs a member: the sums of its keys, and the counters of its clients.

use std::hint::black_box;

use quorate_engine::api::clients::{Client, Clients, Origin};
use quorate_io::proto::quoratepb::KeyUsageRequest;
use quorate_io::proto::quoratepb::usage_client::UsageClient;
use quorate_testkit::wire::{block_on, channel};

use crate::load::Load;
use crate::measure::{as_f64, cpu_seconds, members, seconds, settle};
use crate::parts::Trial;
use crate::table::Goal::{AlwaysBelow, Below, Unchecked};

/// The sums are repeated this often, without a pause.
const REPETITIONS: usize = 5;
const COUNTED_CALLS: u64 = 1_000_000;

pub(crate) fn usage(trial: &mut Trial) {
    if !trial.engine.is_embedded() {
        return;
    }
    let cluster = trial.engine.large_cluster(1);
    let url = &cluster.endpoints()[0];
    Load::fill(url, trial.size);
    settle();

    // The puts change keys all over the index, so they have to copy what the sums share.
    let puts = format!("put --clients 1 --key-space {}", trial.size);
    let alone = Load::run(url, &format!("{puts} --duration {}s", trial.options.seconds));
    trial.record("slowest put without sums", alone.latency_ms("max"), "ms", Unchecked);
    let (load, mut client) =
        (Load::start(url, &format!("{puts} --duration 10m")), UsageClient::new(channel(url)));
    settle();
    for _ in 0..REPETITIONS {
        let took = seconds(|| {
            let request = KeyUsageRequest { writes_after: 1, ..KeyUsageRequest::default() };
            let usage = block_on(client.keys(request)).expect("the member sums its keys");
            assert_eq!(usage.into_inner().total.map(|it| it.keys), Some(trial.size));
        });
        let goal = AlwaysBelow(2.0 * as_f64(trial.size.max(1_000_000)) / 1e6);
        trial.record("sums of all keys", took, "s", goal);
    }
    trial.record("slowest put during sums", load.stop().latency_ms("max"), "ms", Below(50.0));

    // The counters cannot be turned off, so they are timed alone, and compared with the cheapest call.
    let (member, duration) = (members(&cluster), trial.options.seconds);
    let gets =
        format!("range --serializable --clients 100 --key-space 1000 --duration {duration}s");
    let before = cpu_seconds(&member);
    let operations = Load::run(url, &gets).number("/operations");
    let get_seconds = (cpu_seconds(&member) - before) / operations;
    let counter_seconds = seconds(count_calls) / as_f64(COUNTED_CALLS);
    trial.record("counters of one call", 1e9 * counter_seconds, "ns", Unchecked);
    trial.record(
        "counters, of the CPU of a get",
        100.0 * counter_seconds / get_seconds,
        "%",
        Below(2.0),
    );
}

/// Does what a member does to count a call with one request and one response.
fn count_calls() {
    let (clients, origin) = (Clients::default(), Origin::new("127.0.0.1".to_owned()));
    for _ in 0..COUNTED_CALLS {
        let client = clients.count_call(&origin, black_box("apiserver"));
        client.sync_scope(|| Client::current().count_received(100));
        client.sync_scope(|| Client::current().count_sent(100));
    }
}
