//! If a quorum of the members can talk to each other, a quorum accepts writes within ten election
//! timeouts, whatever is wrong with the other links. Reads and renewals of leases work then, too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::apply::Operation;
use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::disk::Crash;
use quorate_engine::platform::simulated::{net, random_below, random_bool, random_u64};
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::PutRequest;
use quorate_types::{MemberId, quorum};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::cluster::{Shared, leader, power_on};
use super::lease_holder::{EXPIRED, hold_lease};
use super::run::{simulate, world};
use super::trouble::{block_all, millis, pairs};

/// Each fault gets one run for so many runs with random faults.
const SEEDS_PER_RUN: u64 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// One of five members is down, and the leader reaches only one of the other three.
    PartialPartition,
    /// The leader's messages arrive, and those to it do not.
    OneWayPartition,
    /// Nobody can connect to the leader, whose own connections work.
    LeaderPortClosed,
    /// Each round trip takes up to half of the election timeout.
    SlowLinks,
    /// The same, and the leader's machine fails.
    FailoverOnSlowLinks,
    /// Any link may be blocked or firewalled, except within one quorum.
    RandomLinks,
    /// All followers are away for longer than the TTL of the lease, and then return.
    QuorumLoss,
}

impl Fault {
    const ALL: [Fault; 7] = [
        Fault::PartialPartition,
        Fault::OneWayPartition,
        Fault::LeaderPortClosed,
        Fault::SlowLinks,
        Fault::FailoverOnSlowLinks,
        Fault::RandomLinks,
        Fault::QuorumLoss,
    ];

    /// `seats` begins with that of the leader.
    async fn inject(self, world: &Shared, seats: &[usize]) {
        let ids: Vec<_> = seats.iter().map(|it| world.member(*it)).collect();
        let (leader, followers) = ids.split_at(1);
        match self {
            Fault::PartialPartition => {
                world.crash(seats[1], Crash::Killed);
                block_all(leader, &ids[3..], true);
                block_all(&ids[3..], leader, true);
            }
            Fault::OneWayPartition => block_all(followers, leader, true),
            Fault::LeaderPortClosed => {
                pairs(followers, leader).for_each(|(from, to)| net::set_firewalled(from, to, true));
            }
            Fault::SlowLinks | Fault::FailoverOnSlowLinks => {
                pairs(&ids, &ids).for_each(|(a, b)| net::set_round_trip(a, b, millis(420, 500)));
                sleep(millis(1000, 2000)).await;
                if self == Fault::FailoverOnSlowLinks {
                    world.crash(seats[0], Crash::PowerLost);
                }
            }
            Fault::RandomLinks => break_links_outside_quorum(ids),
            Fault::QuorumLoss => {
                block_all(&ids, &ids, true);
                for seat in seats[1..].iter().filter(|_| random_bool(30)) {
                    world.crash(*seat, Crash::Killed);
                }
                sleep(millis(4000, 9000)).await;
                block_all(&ids, &ids, false);
                for seat in seats {
                    power_on(world, *seat);
                }
            }
        }
    }
}

fn break_links_outside_quorum(mut ids: Vec<MemberId>) {
    ids.sort_by_cached_key(|_| random_u64());
    let intact = &ids[..quorum(ids.len())];
    for (from, to) in pairs(&ids, &ids).filter(|(a, b)| !intact.contains(a) || !intact.contains(b))
    {
        match random_below(4) {
            0 => net::set_blocked(from, to, true),
            1 => net::set_firewalled(from, to, true),
            _ => {}
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Request {
    Write,
    Read,
}

/// Sends requests to all members until a quorum has served one, and returns how long that took.
async fn wait_until_quorum_serves(world: &Shared, request: Request) -> Duration {
    let (started_at, needed) = (Instant::now(), quorum(world.seats.lock().len()));
    let (mut calls, mut served) = (JoinSet::new(), BTreeSet::new());
    while served.len() < needed {
        if started_at.elapsed() >= 10 * world.options.election_timeout {
            world.violated(format!("{request:?}: only seats {served:?} serve in time"));
            break;
        }
        for (seat, life) in world.running() {
            calls.spawn(async move {
                let put = PutRequest { key: "k".into(), ..PutRequest::default() };
                let result = match request {
                    Request::Write => life.node.propose(Operation::Put(put)).await.map(drop),
                    Request::Read => life.node.read_barrier().await,
                };
                result.map(|()| seat)
            });
        }
        sleep(Duration::from_millis(500)).await;
        while let Some(call) = calls.try_join_next() {
            served.extend(call.expect("a request does not panic"));
        }
        let statuses = world.running().into_iter().map(|(_, it)| it.node.raft_status());
        let progress: Vec<_> =
            statuses.map(|it| (it.term, it.leader.is_some(), it.applied)).collect();
        world.note(format!("{request:?}: term, has a leader, applied: {progress:?}"));
    }
    started_at.elapsed()
}

/// Returns the time from the fault until writes succeeded, and the violations.
fn run(seed: u64, fault: Fault, bug: Option<InjectedBug>) -> (Duration, Vec<String>) {
    let story = async move {
        let world = world(None);
        let count = if fault == Fault::PartialPartition || random_bool(50) { 5 } else { 3 };
        world.found(count);
        let mut seats: Vec<_> = (0..usize::from(count)).collect();
        for seat in &seats {
            power_on(&world, *seat);
        }
        wait_until_quorum_serves(&world, Request::Write).await;
        let holder = tokio::spawn(hold_lease(Arc::clone(&world)));
        sleep(millis(1100, 1600)).await;

        let (leader, _) = leader(&world).expect("a healthy cluster has a leader");
        seats.sort_by_cached_key(|it| (*it != leader, random_u64()));
        fault.inject(&world, &seats).await;
        world.note(format!("{fault:?} on seats {seats:?}"));
        let outage = wait_until_quorum_serves(&world, Request::Write).await;
        wait_until_quorum_serves(&world, Request::Read).await;
        // The service has to last, and a revocation needs time to show.
        sleep(Duration::from_secs(2)).await;
        wait_until_quorum_serves(&world, Request::Write).await;
        world.is_over.send_replace(true);
        assert!(holder.await.expect("the holder does not panic"), "no lease was granted");
        (outage, world.violations.lock().clone())
    };
    std::thread::spawn(move || simulate(seed, bug, story)).join().expect("the run does not panic")
}

#[test]
fn a_quorum_that_can_talk_serves_and_keeps_its_leases() {
    let seeds = super::seeds(SEEDS_PER_RUN);
    let mut failures = Vec::new();
    for fault in Fault::ALL {
        let mut longest = Duration::ZERO;
        for seed in seeds.clone() {
            let (outage, violations) = run(seed, fault, None);
            longest = longest.max(outage);
            if !violations.is_empty() {
                failures.push(format!("SEED={seed} {fault:?}: {violations:?}"));
            }
        }
        println!("{fault:?}: the longest wait for writes is {longest:.1?}");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn bugs_that_stop_writes_or_drop_leases_are_found() {
    for (bug, fault, expected) in [
        (InjectedBug::QuorumNotChecked, Fault::PartialPartition, "Write"),
        (InjectedBug::OutageCountsForLeases, Fault::QuorumLoss, EXPIRED),
    ] {
        let finds = |seed| run(seed, fault, Some(bug)).1.iter().any(|it| it.starts_with(expected));
        assert!((0..super::FOUND_WITHIN).any(finds), "{bug:?} is not found");
    }
}
