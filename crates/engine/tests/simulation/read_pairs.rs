//! A read on a follower never returns less than one on the leader has returned before it.
//!
//! The follower's disk is slow and the third member is down, so the leader often has a commit that it
//! cannot announce yet. Its threads are preempted while they apply entries and report them.

use std::time::Duration;

use quorate_engine::apply::State;
use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::disk::Crash;
use quorate_engine::platform::simulated::{disk, threads};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use tokio::time::sleep;

use super::cluster::{put, start_three};
use super::run::{simulate, world};
use super::trouble::millis;

const SEEDS_PER_RUN: u64 = 50;

async fn read(node: &RaftNode) -> Option<i64> {
    node.read_barrier().await.ok()?;
    Some(node.read(State::revision))
}

/// Returns the revisions of the first pair of reads that went back in time.
async fn story() -> Option<(i64, i64)> {
    let world = world(None);
    let [(_, leader), (slow, follower), (third, _)] = start_three(&world).await;
    world.crash(third, Crash::Killed);
    disk::set_sync_duration(&world.seats.lock()[slow].drive(), millis(40, 60)..millis(60, 120));
    threads::set_preemption(50, Duration::from_millis(40));
    for _ in 0..6 {
        let node = leader.node.clone();
        tokio::spawn(async move {
            loop {
                // With tiny limits, this is too much work for raft's thread.
                put(&node, "k", 12 << 10).await;
                sleep(millis(0, 100)).await;
            }
        });
    }
    let pair = async |pause| {
        sleep(pause).await;
        Some((read(&leader.node).await?, read(&follower.node).await?))
    };
    let pairs = futures_util::future::join_all((0..1000).map(|_| pair(millis(0, 5000)))).await;
    assert!(pairs.iter().flatten().any(|it| it.0 > 5), "hardly anything was written");
    pairs.into_iter().flatten().find(|(first, second)| second < first)
}

fn run(seed: u64, bug: Option<InjectedBug>) -> Option<(i64, i64)> {
    std::thread::spawn(move || simulate(seed, bug, story())).join().expect("the run does not panic")
}

#[test]
fn reads_never_go_back_in_time() {
    for seed in super::seeds(SEEDS_PER_RUN) {
        assert_eq!(run(seed, None), None, "SEED={seed}");
    }
}

#[test]
fn a_read_index_behind_the_state_is_found() {
    let finds = |seed| run(seed, Some(InjectedBug::ReadIndexBehindState)).is_some();
    assert!((0..super::SEEDS / SEEDS_PER_RUN).any(finds));
}
