//! Clusters of three to five members in one thread, on a simulated platform: the real raft adapter,
//! log, checkpoint, transport and apply, a clock that jumps, and everything that is up to chance
//! from one seed.
//!
//! A run founds a cluster, lets clients and watchers at it, and does to it what the seed says:
//! kills, power losses of one or of all, partitions in both directions or one, broken and slow
//! connections, slow, hung and full disks, changes of the members. In some runs all disks are slow from
//! beginning to end, and writes have to succeed all the same. Then all is healed, and what every
//! client was told has to have one order that explains it. What was compacted is told to be so and
//! to nobody else, and a lease lives for its time after whoever keeps it alive was last told so.
//! `liveness.rs` has the runs in which a fault of the network is never healed, and
//! `hung_disks.rs` those in which disks hang for minutes.
//!
//! Each run draws the engine's limits from its seed, so that these small loads take the paths for
//! large ones. `SEEDS=n` runs so many seeds, from `FIRST_SEED` on. `SEED=n` runs that one, and says what
//! happened.

#![allow(unreachable_pub, missing_docs, reason = "a test's own modules have no outside")]

mod clients;
mod cluster;
mod distance;
mod history;
mod hung_disks;
mod interrupted_snapshot;
mod lease_holder;
mod liveness;
mod narrow_links;
mod promises;
mod read_pairs;
mod run;
mod slow;
mod slow_reader;
mod trouble;
mod watching;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_engine::limits::Limit;
use quorate_engine::platform::InjectedBug;
use run::{Flaw, Outcome, Plan, run};

/// Runs of `make verify`. The release check adds 1,000, and `make simulate SEEDS=n` asks for any number.
const SEEDS: u64 = 250;
/// Seeds within which each flaw has to be found.
const FOUND_WITHIN: u64 = 400;

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")))
}

/// The seeds of a test that gets one run for so many runs with random faults.
fn seeds(seeds_per_run: u64) -> Range<u64> {
    let (first, count) = (number("FIRST_SEED").unwrap_or(0), number("SEEDS").unwrap_or(SEEDS));
    number("SEED").map_or(first..first + count.div_ceil(seeds_per_run), |it| it..it + 1)
}

/// What one run says, on a thread of its own.
fn alone(seed: u64, flaw: Option<Flaw>) -> Outcome {
    let thread = std::thread::spawn(move || run(&Plan { seed, flaw }));
    thread.join().unwrap_or_else(|_| panic!("SEED={seed} has panicked"))
}

/// The sum of many runs.
struct Tally {
    runs: u32,
    writes: u64,
    uses: [[u64; 2]; Limit::ALL.len()],
    failed: Vec<Outcome>,
}

/// Runs seeds on all cores until so many have failed.
fn search(seeds: Range<u64>, flaw: Option<Flaw>, max_failures: usize) -> Tally {
    let next = AtomicU64::new(seeds.start);
    let tally = Mutex::new(Tally { runs: 0, writes: 0, uses: [[0; 2]; _], failed: Vec::new() });
    let work = || loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        if seed >= seeds.end || tally.lock().failed.len() >= max_failures {
            return;
        }
        let outcome = alone(seed, flaw);
        let mut tally = tally.lock();
        tally.runs += 1;
        tally.writes += outcome.acknowledged;
        for (sum, uses) in tally.uses.iter_mut().flatten().zip(outcome.uses.iter().flatten()) {
            *sum += uses;
        }
        if let Some(violation) = outcome.violations.first() {
            if flaw.is_none() {
                println!("SEED={seed} fails: {violation}");
            }
            tally.failed.push(outcome);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    tally.into_inner()
}

/// The machine's own time: runs a second are.
#[allow(clippy::disallowed_methods, reason = "the simulation's clock is none")]
fn machine_time() -> std::time::Instant {
    std::time::Instant::now()
}

#[test]
fn every_history_has_an_order_that_explains_it() {
    println!("the seeds are {:?}", seeds(1));
    let begun = machine_time();
    let Tally { runs, writes, uses, failed } = search(seeds(1), None, 10);
    let took = begun.elapsed();
    if let Some(failed) = failed.first() {
        panic!("SEED={} fails:\n{failed}", failed.seed);
    }
    let rate = f64::from(runs) / took.max(Duration::from_millis(1)).as_secs_f64();
    println!("{runs} runs, {writes} writes acknowledged, 0 lost; {rate:.1} runs a second");
    let mut one_sided: Vec<_> = Limit::ALL.iter().zip(uses).collect();
    // A few seeds cannot take every path.
    one_sided.retain(|(_, uses)| uses.contains(&0) && u64::from(runs) >= SEEDS);
    assert!(
        one_sided.is_empty(),
        "a path was never taken; the uses within and beyond: {one_sided:?}"
    );
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in 1000..1004 {
        let (one, two) = (alone(seed, None), alone(seed, None));
        assert_eq!(one.trace, two.trace, "seed {seed}");
        assert_ne!(one.trace, alone(seed + 100, None).trace);
    }
}

#[test]
fn flaws_that_are_put_in_are_found() {
    for flaw in [
        Flaw::NoFsync,
        Flaw::Node(InjectedBug::VoteNotSaved),
        Flaw::ReadWithoutBarrier,
        Flaw::Node(InjectedBug::MembershipNotSaved),
        Flaw::Node(InjectedBug::TxnOrderDiffers),
        Flaw::Node(InjectedBug::LeasesNotExtended),
        Flaw::Node(InjectedBug::LeadershipNotConfirmed),
    ] {
        let Tally { runs, failed, .. } = search(0..FOUND_WITHIN, Some(flaw), 1);
        let failed =
            failed.first().unwrap_or_else(|| panic!("{flaw:?} is not found in {runs} runs"));
        println!("{flaw:?} is found in {runs} runs: {}", failed.violations[0]);
    }
}
