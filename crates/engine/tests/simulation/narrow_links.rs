//! One value takes longer over the links than any time limit of a call, as an entry or in a snapshot.
//! It arrives all the same, and the members know meanwhile that the cluster cannot commit.

use std::time::Duration;

use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::disk::Crash;
use quorate_engine::platform::simulated::{net, random_bool};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use tokio::time::{sleep, timeout};

use super::cluster::{Shared, power_on, put, start_three};
use super::run::{simulate, world};
use super::trouble::pairs;

const SEEDS_PER_RUN: u64 = 250;
const BYTES_PER_SECOND: usize = 10_000;
const VALUE_BYTES: usize = 40 * BYTES_PER_SECOND;
/// The time for the value to cross one link, with a margin.
const TRANSFER: Duration = Duration::from_secs(60);
const WRITES_STOP: &str = "writes do not resume";

#[derive(Clone, Copy, Debug)]
enum Route {
    Entry,
    ForwardedEntry,
    Snapshot,
}

fn narrow_all(world: &Shared) {
    let ids = [0, 1, 2].map(|it| world.member(it));
    pairs(&ids, &ids).for_each(|(from, to)| net::set_bandwidth(from, to, Some(BYTES_PER_SECOND)));
}

async fn is_commit_overdue(node: &RaftNode) -> bool {
    node.read_barrier().await.is_ok() && node.raft_status().is_commit_overdue
}

async fn story(route: Route) -> Result<(), &'static str> {
    let world = world(None);
    let [(_, leader), (seat, follower), _] = start_three(&world).await;
    let (leader, follower) = (&leader.node, &follower.node);
    match route {
        Route::Entry => {
            narrow_all(&world);
            let observed = if random_bool(30) { leader } else { follower };
            let verdicts = async {
                sleep(Duration::from_secs(6)).await;
                let early = is_commit_overdue(observed).await;
                sleep(Duration::from_secs(2)).await;
                (early, is_commit_overdue(observed).await)
            };
            if tokio::join!(put(leader, "large", VALUE_BYTES), verdicts).1 != (false, true) {
                return Err("commits are not overdue exactly after a request's timeout");
            }
        }
        Route::ForwardedEntry => {
            narrow_all(&world);
            put(follower, "large", VALUE_BYTES).await;
            follower.read_barrier().await.map_err(|_| "reads wait behind a forwarded value")?;
            sleep(TRANSFER).await;
        }
        Route::Snapshot => {
            world.crash(seat, Crash::Killed);
            put(leader, "large", VALUE_BYTES).await;
            let index = leader.raft_status().applied;
            while leader.first_log_index() <= index {
                put(leader, "k", 1).await;
                sleep(Duration::from_millis(20)).await;
            }
            narrow_all(&world);
            power_on(&world, seat);
            sleep(Duration::from_secs(1)).await;
        }
    }
    let node = world.seats.lock()[seat].life.clone().ok_or("the follower has ended")?.node;
    let write = async { while !put(&node, "k", 1).await {} };
    timeout(TRANSFER, write).await.map_err(|_| WRITES_STOP)?;
    sleep(Duration::from_secs(1)).await;
    if node.read(|it| it.kv.key_count()) != 2 {
        return Err("the large value has not arrived");
    }
    if is_commit_overdue(&node).await { Err("commits stay overdue") } else { Ok(()) }
}

fn run(seed: u64, route: Route, bug: Option<InjectedBug>) -> Result<(), &'static str> {
    let run = move || simulate(seed, bug, story(route));
    std::thread::spawn(run).join().expect("the run does not panic")
}

#[test]
fn a_large_value_crosses_narrow_links() {
    for seed in super::seeds(SEEDS_PER_RUN) {
        for route in [Route::Entry, Route::ForwardedEntry, Route::Snapshot] {
            assert_eq!(run(seed, route, None), Ok(()), "SEED={seed} {route:?}");
        }
    }
}

#[test]
fn a_transfer_that_is_given_up_while_it_progresses_is_found() {
    for route in [Route::Entry, Route::Snapshot] {
        assert_eq!(run(0, route, Some(InjectedBug::ProgressNotReported)), Err(WRITES_STOP));
    }
}
