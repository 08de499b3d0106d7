//! One run: founds a cluster, lets clients and trouble at it, heals it and looks at what was said.

use std::cell::RefCell;
use std::collections::hash_map::DefaultHasher;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::{Arc, Once};
use std::time::Duration;

use quorate_engine::api::Metrics;
use quorate_engine::limits::{Limits, take_uses};
use quorate_engine::platform::InjectedBug;
use quorate_engine::platform::simulated::{begin_run, disk, random_below, threads};
use quorate_engine::raft::RaftOptions;
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::RangeRequest;
use tokio::sync::watch;

use super::clients::{client, last_word};
use super::cluster::{Shared, World, leader, power_on};
use super::lease_holder::hold_lease;
use super::slow_reader::read_slowly;
use super::trouble::trouble;
use super::watching::{self, watcher};

/// After everything is healed, the cluster has to be whole within this time.
const WHOLE: Duration = Duration::from_secs(120);
/// One in so many runs has slow disks throughout.
const SLOW_EVERY: u64 = 40;
/// How long an fsync takes on them.
pub const SLOW: Range<Duration> = Duration::from_millis(300)..Duration::from_millis(900);
const CLIENTS: usize = 4;
const WATCHERS: usize = 2;

/// What is wrong on purpose.
#[derive(Clone, Copy, Debug)]
pub enum Flaw {
    /// Drives say that they have synced.
    NoFsync,
    /// Clients read what the member has.
    ReadWithoutBarrier,
    Node(InjectedBug),
}

pub struct Plan {
    pub seed: u64,
    pub flaw: Option<Flaw>,
}

pub struct Outcome {
    pub seed: u64,
    pub violations: Vec<String>,
    pub acknowledged: u64,
    /// The same for the same run.
    pub trace: u64,
    /// How often the run was on each side of each limit.
    pub uses: Vec<[u64; 2]>,
    journal: Vec<String>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.journal {
            writeln!(f, "  {line}")?;
        }
        for line in self.violations.iter().take(10) {
            writeln!(f, "{line}")?;
        }
        Ok(())
    }
}

pub fn run(plan: &Plan) -> Outcome {
    let fault = match plan.flaw {
        Some(Flaw::Node(fault)) => Some(fault),
        _ => None,
    };
    record_panics();
    let mut outcome = simulate(plan.seed, fault, go(plan));
    outcome.violations.extend(PANICS.take());
    outcome
}

thread_local! {
    /// The panics in the run of this thread. tokio catches those of tasks, so the run continues.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|it| it.push(panic.to_string()));
            print(panic);
        }));
    });
}

/// Has something happen on a simulated platform of its own.
pub fn simulate<T>(seed: u64, fault: Option<InjectedBug>, what: impl Future<Output = T>) -> T {
    begin_run(seed, fault);
    Limits::draw(seed).with_throughput().put_in_force();
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true);
    // Who waits for a tokio::sync::watch is woken in an order that tokio draws.
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    runtime.build().expect("a runtime").block_on(what)
}

pub fn world(slow: Option<Range<Duration>>) -> Shared {
    let options = RaftOptions {
        snapshot_count: 10 + random_below(100),
        catch_up_entries: random_below(60),
        // The member that answers gives up some responses, and its state must not differ for that.
        response_bytes: if random_below(4) == 0 { 32 } else { usize::MAX },
        ..RaftOptions::default()
    };
    Arc::new(World {
        seats: parking_lot::Mutex::default(),
        history: parking_lot::Mutex::default(),
        changes: parking_lot::Mutex::default(),
        times: parking_lot::Mutex::default(),
        violations: parking_lot::Mutex::default(),
        journal: parking_lot::Mutex::default(),
        options,
        metrics: Arc::new(Metrics::new().expect("valid names")),
        slow,
        is_over: watch::Sender::new(false),
    })
}

async fn go(plan: &Plan) -> Outcome {
    let is_slow = plan.flaw.is_none() && plan.seed % SLOW_EVERY == SLOW_EVERY - 1;
    let world = world(is_slow.then_some(SLOW));
    // Slow disks need the limits that `simulate` has chosen for its throughput.
    if !is_slow {
        let limits = Limits::draw(plan.seed);
        limits.put_in_force();
        world.note(format!("{limits:?}"));
    }
    // Threads lose the processor often and briefly, or seldom and for long.
    let longest = 1 << random_below(8);
    threads::set_preemption(random_below(4 + 64 / longest), Duration::from_millis(longest));
    let count = if random_below(3) == 0 { 5 } else { 3 };
    world.found(count);
    for seat in 0..usize::from(count) {
        if matches!(plan.flaw, Some(Flaw::NoFsync)) {
            disk::ignore_log_syncs(&world.seats.lock()[seat].drive());
        }
        power_on(&world, seat);
    }
    let reads_locally = matches!(plan.flaw, Some(Flaw::ReadWithoutBarrier));
    let clients: Vec<_> =
        (0..CLIENTS).map(|n| tokio::spawn(client(Arc::clone(&world), n, reads_locally))).collect();
    let watchers: Vec<_> =
        (0..WATCHERS).map(|_| tokio::spawn(watcher(Arc::clone(&world)))).collect();
    tokio::spawn(hold_lease(Arc::clone(&world)));
    tokio::spawn(read_slowly(Arc::clone(&world)));
    let time = if is_slow { 30 } else { 4 };
    trouble(&world, Duration::from_secs(time + random_below(6))).await;
    if is_slow && world.history.lock().acknowledged() == 0 {
        world.violated("nothing was written while the disks were slow".to_owned());
    }
    if tokio::time::timeout(WHOLE, whole(&world)).await.is_err() {
        let running: Vec<_> =
            world.running().into_iter().map(|(n, it)| (n, it.node.raft_status())).collect();
        world.violated(format!("the cluster is not whole again: {running:?}"));
    }
    world.is_over.send_replace(true);
    for it in clients {
        it.await.expect("a client is right");
    }
    settle(&world).await;
    let changes = world.changes.lock().clone();
    for it in watchers {
        let heard = it.await.expect("a watcher is right");
        let wrong = watching::check(&heard, &changes, &world.history.lock());
        world.violations.lock().extend(wrong);
    }
    let wrong = {
        let history = world.history.lock();
        let mut wrong = history.check(&changes);
        wrong.extend(history.check_compactions());
        wrong.extend(history.check_leases(&changes, &world.times.lock()));
        wrong
    };
    world.violations.lock().extend(wrong);
    let trace = {
        let mut hasher = DefaultHasher::new();
        format!("{:?} {:?}", world.history.lock().all, world.journal.lock()).hash(&mut hasher);
        hasher.finish()
    };
    let violations = std::mem::take(&mut *world.violations.lock());
    let acknowledged = world.history.lock().acknowledged();
    let journal = std::mem::take(&mut *world.journal.lock());
    Outcome { seed: plan.seed, violations, acknowledged, trace, uses: take_uses(), journal }
}

/// Waits until all hold the same, and no lease is left: nobody keeps one alive any more.
async fn settle(world: &Shared) {
    type Holds = fn(&World) -> bool;
    let waits: [(Holds, &str); 2] =
        [(has_no_lease, "a lease does not end"), (is_one, "not all members hold the same")];
    for (holds, otherwise) in waits {
        let wait = async {
            while !holds(world) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        if tokio::time::timeout(WHOLE, wait).await.is_err() {
            world.violated(otherwise.to_owned());
        }
    }
}

/// Returns once every member that was not removed runs, is ready, and takes a write.
async fn whole(world: &Shared) {
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        if is_whole(world).await {
            return;
        }
    }
}

async fn is_whole(world: &Shared) -> bool {
    let running = world.running();
    let there = world.seats.lock().iter().filter(|it| !it.is_removed).count();
    if running.len() < there || leader(world).is_none() {
        world.note(format!("{} of {there} run", running.len()));
        return false;
    }
    for (_, life) in &running {
        let ready = tokio::time::timeout(Duration::from_secs(10), life.node.wait_ready()).await;
        if !matches!(ready, Ok(Ok(()))) {
            world.note(format!("not ready: {ready:?}"));
            return false;
        }
        if life.node.raft_status().is_disk_stalled {
            world.note("a member is still stalled".to_owned());
            return false;
        }
    }
    if !last_word(world).await {
        world.note("the last word is not taken".to_owned());
        return false;
    }
    true
}

/// Whether no member has a lease, or a key of one.
fn has_no_lease(world: &World) -> bool {
    // The next after a digit.
    let keys = RangeRequest { key: "l".into(), range_end: "l:".into(), ..RangeRequest::default() };
    world.running().iter().all(|(_, life)| {
        life.node.read(|it| {
            it.leases().next().is_none() && it.range(&keys).is_ok_and(|it| it.count == 0)
        })
    })
}

/// Whether all members that run hold the same; nobody writes any more.
fn is_one(world: &World) -> bool {
    let running = world.running();
    let mut looks = running.iter().map(|(_, life)| {
        life.node.read(|it| {
            let hash = it.kv.hash(0).map(|it| it.hash).ok();
            (it.revision(), it.kv.compacted(), hash, it.member_list())
        })
    });
    let first = looks.next();
    looks.all(|it| Some(it) == first)
}
