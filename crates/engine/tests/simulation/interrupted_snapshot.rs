//! A follower loses its power after it has installed a snapshot, and before it has purged its log. If that log ends with
//! an entry of a later term than the snapshot's, openraft takes it for the newer of the two, and keeps the gap.
//!
//! The story adds that entry itself. A cluster leaves one only if a leader sends a snapshot of an earlier term than a
//! former leader's, and as openraft applies all that is committed first, that takes several more crashes.

use std::time::Duration;

use quorate_engine::apply::State;
use quorate_engine::log::{Entry, Log, LogOptions};
use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::disk::{self, Crash};
use quorate_engine::platform::simulated::net;
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use quorate_types::MemberId;
use tokio::time::{sleep, timeout};

use super::cluster::{Shared, power_on, put, start_three};
use super::run::{simulate, world};

const SEEDS_PER_RUN: u64 = 50;
const PATIENCE: Duration = Duration::from_secs(20);

/// Returns whether the condition has come true in time.
async fn until(condition: impl Fn() -> bool) -> bool {
    let polling = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, polling).await.is_ok()
}

fn set_apart(one: MemberId, other: MemberId, is_apart: bool) {
    net::set_blocked(one, other, is_apart);
    net::set_blocked(other, one, is_apart);
    net::break_connections(one, other);
}

fn applied(node: &RaftNode) -> u64 {
    node.read(State::last_applied).map_or(0, |entry| entry.index)
}

/// Repeats the last entry of a stopped member's log in this term, unless the purge has reached the disk.
async fn add_uncommitted_entry(world: &Shared, seat: usize, term: u64) {
    let dir = world.seats.lock()[seat].drive().join("data/log");
    let (log, _) = Log::open(&dir, LogOptions::default()).expect("the log opens");
    let index = log.bounds().next;

    for last in log.read(index - 1..index, usize::MAX).await.expect("the log is read") {
        let entry = Entry { term, index, ..last };
        log.append(vec![entry], Box::new(drop)).await.expect("the log takes the entry");
    }
    log.close().await.expect("the log closes");
}

/// Returns whether the follower has caught up after its restart.
async fn story() -> bool {
    let world = world(None);
    let [(_, leader), (seat, follower), _] = start_three(&world).await;
    let (leader, follower) = (leader.node, follower.node);
    assert!(put(&leader, "k", 1).await && follower.read_barrier().await.is_ok());

    let before = applied(&follower);
    set_apart(leader.member_id(), follower.member_id(), true);
    while leader.first_log_index() < before + 10 {
        assert!(put(&leader, "k", 1).await);
        sleep(Duration::from_millis(20)).await;
    }

    let slow_sync = Duration::from_millis(100);
    disk::set_sync_duration(&world.seats.lock()[seat].drive(), slow_sync..slow_sync);
    set_apart(leader.member_id(), follower.member_id(), false);
    assert!(until(|| applied(&follower) > before).await, "no snapshot is installed");
    world.crash(seat, Crash::PowerLost);
    add_uncommitted_entry(&world, seat, leader.raft_status().term + 1).await;

    power_on(&world, seat);
    assert!(put(&leader, "k", 1).await);
    let has_caught_up = until(|| {
        let life = world.seats.lock()[seat].life.clone();
        life.is_some_and(|life| applied(&life.node) == applied(&leader))
    });
    has_caught_up.await && world.violations.lock().is_empty()
}

fn run(seed: u64, bug: Option<InjectedBug>) -> bool {
    let run = move || simulate(seed, bug, story());
    std::thread::spawn(run).join().unwrap_or_else(|_| panic!("SEED={seed} has panicked"))
}

#[test]
fn a_follower_catches_up_after_a_power_loss_between_a_snapshot_and_its_purge() {
    for seed in super::seeds(SEEDS_PER_RUN) {
        assert!(run(seed, None), "SEED={seed}");
    }
}

#[test]
fn a_start_that_keeps_the_gap_before_the_state_is_found() {
    // The purge may have reached the disk without its sync.
    assert!((0..10).any(|seed| !run(seed, Some(InjectedBug::GapBeforeStateKept))));
}
