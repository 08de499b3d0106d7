//! Disks hang for minutes. If the others are a working quorum, clients that follow a member's word
//! fail for five seconds at most. If they are not, or all disks are slow, nobody is sent away.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_engine::api::simulated::call_kv;
use quorate_engine::apply::Operation;
use quorate_engine::limits::{Limit, Limits};
use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::{disk, net, random_bool, random_u64};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_types::quorum;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Life, Shared, leader, power_on};
use super::lease_holder::hold_lease;
use super::run::{simulate, world};
use super::trouble::{millis, pairs};

/// Each fault gets one run for so many runs with random faults.
const SEEDS_PER_RUN: u64 = 2000;
const HANG: Duration = Duration::from_secs(150);
/// How often an intermittent disk hangs in that time.
const HANGS: usize = 15;
const MAX_OUTAGE: Duration = Duration::from_secs(5);
/// A call that takes longer has failed.
const PATIENCE: Duration = Duration::from_secs(5);
/// Within this time after the disks are back, every member serves again.
const RECOVERY: Duration = Duration::from_secs(15);
const CLIENTS_FAIL: &str = "clients still fail";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Follower,
    Leader,
    /// The values are so large that the queue of the leader's log is full before it can hand over.
    BusyLeader,
    /// The leader's disk hangs a minute before anybody writes.
    IdleLeader,
    /// A round trip takes a fifth of the election timeout.
    DistantFollower,
    /// The leader and one follower of five.
    Minority,
    /// A follower's disk hangs for four seconds in every ten.
    Intermittent,
    Majority,
    /// All disks hang, and return within half a second of each other.
    All,
    /// Each fdatasync on each disk takes one to four seconds.
    AllSlow,
    OnlyMember,
    /// Only reads hang, and only clients make any.
    ReadsOfFollower,
    ReadsOfLeader,
    ReadsOfAll,
}

impl Fault {
    const ALL: [Fault; 14] = [
        Fault::Follower,
        Fault::Leader,
        Fault::BusyLeader,
        Fault::IdleLeader,
        Fault::DistantFollower,
        Fault::Minority,
        Fault::Intermittent,
        Fault::Majority,
        Fault::All,
        Fault::AllSlow,
        Fault::OnlyMember,
        Fault::ReadsOfFollower,
        Fault::ReadsOfLeader,
        Fault::ReadsOfAll,
    ];

    /// Which disks are affected, in a list of the members that begins with the leader.
    fn positions(self, count: usize) -> Range<usize> {
        match self {
            Fault::Follower
            | Fault::DistantFollower
            | Fault::Intermittent
            | Fault::ReadsOfFollower => 1..2,
            Fault::Leader
            | Fault::BusyLeader
            | Fault::IdleLeader
            | Fault::OnlyMember
            | Fault::ReadsOfLeader => 0..1,
            Fault::Minority => 0..2,
            Fault::Majority if random_bool(50) => 0..quorum(count),
            Fault::Majority => 1..1 + quorum(count),
            Fault::All | Fault::AllSlow | Fault::ReadsOfAll => 0..count,
        }
    }

    fn leaves_a_quorum(self) -> bool {
        !matches!(
            self,
            Fault::Majority | Fault::All | Fault::AllSlow | Fault::OnlyMember | Fault::ReadsOfAll
        )
    }

    /// Returns when the disks work again.
    async fn inflict(self, world: &Shared, seats: &[usize]) {
        let drives: Vec<_> = seats.iter().map(|it| world.seats.lock()[*it].drive()).collect();
        let set_hung = |is_hung| drives.iter().for_each(|it| disk::set_hung(it, is_hung));
        match self {
            Fault::AllSlow => {
                // If they all became fast at once, one in its last long sync would rightly be stalled.
                for (from, to, lasts) in
                    [(1000, 4000, HANG), (1000, 1500, PATIENCE), (0, 3, Duration::ZERO)]
                {
                    let range = Duration::from_millis(from)..Duration::from_millis(to);
                    for drive in &drives {
                        disk::set_sync_duration(drive, range.clone());
                    }
                    sleep(lasts).await;
                }
            }
            Fault::ReadsOfFollower | Fault::ReadsOfLeader | Fault::ReadsOfAll => {
                for (is_hung, lasts) in [(true, HANG / 5), (false, Duration::ZERO)] {
                    for drive in &drives {
                        disk::set_reads_hung(drive, is_hung);
                    }
                    sleep(lasts).await;
                }
            }
            Fault::Intermittent => {
                for _ in 0..HANGS {
                    set_hung(true);
                    sleep(Duration::from_secs(4)).await;
                    set_hung(false);
                    sleep(Duration::from_secs(6)).await;
                }
            }
            _ => {
                set_hung(true);
                sleep(HANG).await;
                for drive in &drives {
                    disk::set_hung(drive, false);
                    sleep(millis(0, 100)).await;
                }
            }
        }
    }
}

#[derive(Default)]
struct Observed {
    last_failure: Option<Instant>,
    /// The seat of a member, for each time that it began to send its clients away.
    stalls: Vec<usize>,
}

/// Writes and reads on each member that does not send its clients away, as etcd's clientv3 does.
async fn use_all_members(world: Shared, value_bytes: usize, observed: Arc<Mutex<Observed>>) {
    while !*world.is_over.borrow() {
        for (_, life) in world.running() {
            if !life.node.raft_status().is_disk_stalled {
                tokio::spawn(write_and_read(life, value_bytes, Arc::clone(&observed)));
            }
        }
        sleep(millis(200, 400)).await;
    }
}

async fn write_and_read(
    Life { node, api, .. }: Life,
    value_bytes: usize,
    observed: Arc<Mutex<Observed>>,
) {
    let value = vec![0; value_bytes].into();
    let put = PutRequest { key: "k".into(), value, ..PutRequest::default() };
    let calls = async {
        node.propose(Operation::Put(put)).await.ok()?;
        node.read_barrier().await.ok()?;
        let cold = RangeRequest {
            key: "cold".into(),
            range_end: "cole".into(),
            serializable: true,
            ..RangeRequest::default()
        };
        call_kv(&api, Request::RequestRange(cold), Duration::ZERO).await.ok()
    };
    let mut status = node.raft_status_changes();
    let is_served = tokio::select! {
        biased;
        result = timeout(PATIENCE, calls) => matches!(result, Ok(Some(_))),
        _ = status.wait_for(|it| it.is_disk_stalled) => false,
    };
    if !is_served {
        observed.lock().last_failure = Some(Instant::now());
    }
}

async fn count_stalls(seat: usize, node: RaftNode, observed: Arc<Mutex<Observed>>) {
    let mut status = node.raft_status_changes();
    while status.wait_for(|it| it.is_disk_stalled).await.is_ok() {
        observed.lock().stalls.push(seat);
        let _ = status.wait_for(|it| !it.is_disk_stalled).await;
    }
}

/// Returns for how long clients failed, and the violations.
async fn story(seed: u64, fault: Fault) -> (Duration, Vec<String>) {
    // A few large values fill the log's queue, and raft reads no entry from the disk.
    let limits = Limits::draw(seed).with_throughput();
    limits.with(Limit::LogQueueBytes, 1 << 20).with(Limit::LogCacheBytes, 4 << 20).put_in_force();
    let world = world(None);
    world.found(match fault {
        Fault::OnlyMember => 1,
        _ if fault == Fault::Minority || random_bool(30) => 5,
        _ => 3,
    });
    let mut seats: Vec<_> = (0..world.seats.lock().len()).collect();
    if fault == Fault::DistantFollower {
        let ids: Vec<_> = seats.iter().map(|it| world.member(*it)).collect();
        pairs(&ids, &ids).for_each(|(a, b)| net::set_round_trip(a, b, millis(190, 210)));
    }
    for seat in &seats {
        power_on(&world, *seat);
    }
    sleep(millis(8000, 9000)).await;
    // A list of these nearly always misses the page cache.
    for number in 0..8 {
        let (key, value) = (format!("cold{number}").into(), vec![0; 600].into());
        let put = Operation::Put(PutRequest { key, value, ..PutRequest::default() });
        world.running()[0].1.node.propose(put).await.expect("a healthy cluster writes");
    }
    let observed = Arc::<Mutex<Observed>>::default();
    for (seat, life) in world.running() {
        tokio::spawn(count_stalls(seat, life.node, Arc::clone(&observed)));
    }
    let holder = tokio::spawn(hold_lease(Arc::clone(&world)));
    sleep(millis(1100, 1600)).await;

    let (first_leader, _) = leader(&world).expect("a healthy cluster has a leader");
    seats.sort_by_cached_key(|it| (*it != first_leader, random_u64()));
    let affected = &seats[fault.positions(seats.len())];
    world.note(format!("{fault:?} on seats {affected:?}"));
    let idle = Duration::from_secs(if fault == Fault::IdleLeader { 60 } else { 0 });
    let first_write = Instant::now() + idle;
    let (clients_world, clients_observed) = (Arc::clone(&world), Arc::clone(&observed));
    tokio::spawn(async move {
        sleep(idle).await;
        if fault == Fault::BusyLeader {
            for (_, life) in clients_world.running() {
                tokio::spawn(write_and_read(life, 500 << 10, Arc::clone(&clients_observed)));
            }
        }
        use_all_members(clients_world, 10, clients_observed).await;
    });
    fault.inflict(&world, affected).await;

    let outage = observed.lock().last_failure.map_or(Duration::ZERO, |it| it - first_write);
    let is_intermittent = fault == Fault::Intermittent;
    if fault.leaves_a_quorum() && !is_intermittent && outage > MAX_OUTAGE {
        world.violated(format!("{CLIENTS_FAIL} {outage:?} after the disk has hung"));
    }
    sleep(RECOVERY).await;
    let recovered_at = Instant::now();
    sleep(2 * PATIENCE).await;
    check_end(&world, fault, affected, &observed.lock(), recovered_at);
    world.is_over.send_replace(true);
    assert!(holder.await.expect("the holder does not panic"), "no lease was granted");
    (outage, world.violations.lock().clone())
}

fn check_end(
    world: &Shared,
    fault: Fault,
    affected: &[usize],
    observed: &Observed,
    recovered_at: Instant,
) {
    for (seat, life) in world.running() {
        let expected = match fault {
            _ if !affected.contains(&seat) || !fault.leaves_a_quorum() => 0..=0,
            Fault::Intermittent => HANGS..=HANGS,
            _ => 1..=1,
        };
        let stalls = observed.stalls.iter().filter(|it| **it == seat).count();
        if !expected.contains(&stalls) {
            world.violated(format!("seat {seat} has sent its clients away {stalls} times"));
        }
        if life.node.raft_status().is_disk_stalled {
            world.violated(format!("seat {seat} stays stalled although its disk works"));
        }
    }
    if observed.last_failure.is_some_and(|it| it > recovered_at) {
        world.violated("clients fail although all disks work".to_owned());
    }
}

fn run(seed: u64, fault: Fault, bug: Option<InjectedBug>) -> (Duration, Vec<String>) {
    let run = move || simulate(seed, bug, story(seed, fault));
    std::thread::spawn(run).join().expect("the run does not panic")
}

#[test]
fn clients_are_sent_away_from_a_hung_disk_if_and_only_if_the_others_can_serve() {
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
        println!("{fault:?}: the last call fails after {longest:.1?}");
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_member_that_ignores_its_hung_disk_is_found() {
    for fault in [Fault::Follower, Fault::BusyLeader] {
        let (_, violations) = run(0, fault, Some(InjectedBug::StallIgnored));
        println!("{fault:?}: {violations:?}");
        assert!(violations.iter().any(|it| it.starts_with(CLIENTS_FAIL)), "{fault:?} is not found");
    }
}
