//! Divides a resource among client connections: memory, places in raft's queues, or threads.
//!
//! The calls of one connection are served in order. Among connections, the one that holds the least
//! comes first, and those that hold the same take turns.
//!
//! A share cannot be taken back, and a frozen client never returns it. So a connection's limit
//! depends on what is still free: alone it may hold seven times as much as it leaves, and beside
//! others as much as it leaves. Switches divide their packet buffers in this way, which is known as
//! dynamic thresholds. A connection that holds nothing may take whatever is free.
//!
//! A share can turn out larger than its estimate. What one connection then holds beyond seven eighths
//! is not counted, so that it never takes the part that is left for the others.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

use crate::api::connection::Connection;
use crate::platform::locks::Mutex;

/// A lone connection leaves one in this many parts free.
const PARTS: usize = 8;
/// How many waiting connections are considered when something is returned. This keeps that cheap
/// while thousands wait.
const MAX_CANDIDATES: usize = 32;

/// The size of a resource, and what one connection may hold of it.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct Limits {
    pub(in crate::api) capacity: usize,
    /// A connection may always hold this much, even beyond the capacity.
    pub(in crate::api) floor: usize,
    /// A connection may hold more than this only as a single share.
    pub(in crate::api) ceiling: usize,
    /// Whether a part stays free for other connections. Threads need none, because they are
    /// returned soon, whatever the client does.
    pub(in crate::api) keeps_spare: bool,
}

impl Limits {
    pub(in crate::api) fn of(capacity: usize) -> Limits {
        Limits { capacity, floor: 0, ceiling: capacity, keeps_spare: true }
    }

    pub(in crate::api) fn threads(count: usize) -> Limits {
        Limits { keeps_spare: false, ..Limits::of(count) }
    }

    /// How much of what one connection holds counts against the capacity.
    fn counted(self, held: usize) -> usize {
        if self.keeps_spare { held.min(self.capacity - self.capacity / PARTS) } else { held }
    }
}

/// A resource; see [the module](self). An amount above its capacity counts as all of it.
#[derive(Clone, Debug)]
pub(in crate::api) struct FairShare(Arc<Mutex<Ledger>>);

#[derive(Debug)]
struct Ledger {
    limits: Limits,
    /// The sum of [`Limits::counted`] for all holders.
    used: usize,
    /// The connections that hold something or wait, by their IDs.
    holders: BTreeMap<u64, Holder>,
    /// The ID and the next amount of each waiting connection, by what it holds and by its turn.
    queue: BTreeMap<(usize, u64), (u64, usize)>,
    /// The last number that was given to a turn or to a waiting call.
    last_ticket: u64,
    /// When the holders were last searched for stalled ones.
    searched_at: Moment,
}

#[derive(Debug)]
struct Holder {
    connection: Connection,
    held: usize,
    /// The amounts for which its calls wait, by their tickets.
    waiting: BTreeMap<u64, (usize, Waker)>,
    turn: u64,
    /// When it began to hold something, or last returned or used some of it.
    progressed_at: Moment,
}

impl FairShare {
    pub(in crate::api) fn new(limits: Limits) -> FairShare {
        FairShare(Arc::new(Mutex::new(Ledger {
            limits,
            used: 0,
            holders: BTreeMap::new(),
            queue: BTreeMap::new(),
            last_ticket: 0,
            searched_at: Moment::default(),
        })))
    }

    /// A share of nothing, which can be resized.
    pub(in crate::api) fn empty_share(&self, connection: Connection) -> Share {
        Share { resource: self.clone(), connection, amount: AtomicUsize::new(0) }
    }

    /// Takes a share if the connection need not wait for it.
    pub(in crate::api) fn try_take(&self, connection: Connection, amount: usize) -> Option<Share> {
        let mut ledger = self.0.lock();
        let amount = amount.min(ledger.limits.capacity);
        let is_taken = ledger.try_add(&connection, amount);
        drop(ledger);

        is_taken.then(|| Share { resource: self.clone(), connection, amount: amount.into() })
    }

    /// Waits for a share. The caller must have no other share of this resource, or two callers
    /// could wait for each other.
    pub(in crate::api) fn take(&self, connection: Connection, amount: usize) -> Take {
        Take { share: Some(self.empty_share(connection)), amount, ticket: None }
    }

    /// Evicts the connections that have unsent frames, and have made no progress with their shares
    /// for `timeout`. Every waiting call may ask for this, so most calls return at once.
    pub(in crate::api) fn evict_stalled(&self, timeout: Duration) {
        let mut ledger = self.0.lock();
        let now = Clock.monotonic();
        if now.since(ledger.searched_at) < timeout / 32 {
            return;
        }
        ledger.searched_at = now;

        for holder in ledger.holders.values() {
            let is_idle = holder.held > 0 && now.since(holder.progressed_at) >= timeout;
            if is_idle && holder.connection.unsent_bytes() > 0 {
                holder.connection.evict();
            }
        }
    }
}

impl Ledger {
    /// Whether a connection that holds `held` may get `amount` more, if its own calls do not come
    /// first.
    fn allows(&self, id: u64, held: usize, amount: usize) -> bool {
        let Limits { capacity, floor, ceiling, keeps_spare } = self.limits;
        if held + amount <= floor {
            return true;
        }

        let Some(left) = capacity.saturating_sub(self.used).checked_sub(amount) else {
            return false;
        };

        // What is returned is saved up for a waiting connection that holds nothing. If that needs
        // more than a frozen client leaves, the others still get one share at a time.
        if let Some((&(0, _), &(first, needed))) = self.queue.first_key_value()
            && first != id
            && (held > 0 || needed <= capacity / PARTS)
        {
            return false;
        }

        let factor = if self.holders.len() == 1 { PARTS - 1 } else { 1 };
        let limit = if keeps_spare { ceiling.min(left.saturating_mul(factor)) } else { ceiling };
        held == 0 || held + amount <= limit
    }

    fn try_add(&mut self, connection: &Connection, amount: usize) -> bool {
        let holder = self.holders.get(&connection.id());
        let held = holder.map_or(0, |holder| holder.held);
        let is_waiting = holder.is_some_and(|holder| !holder.waiting.is_empty());
        let is_allowed = if is_waiting {
            held + amount <= self.limits.floor
        } else {
            self.allows(connection.id(), held, amount)
        };

        if is_allowed {
            self.update(connection, |holder| holder.held += amount);
        }
        is_allowed
    }

    /// Changes a holder, and keeps the rest of the ledger in step with it.
    fn update(&mut self, connection: &Connection, change: impl FnOnce(&mut Holder)) {
        let holder = self.holders.entry(connection.id()).or_insert_with(|| Holder {
            connection: connection.clone(),
            held: 0,
            waiting: BTreeMap::new(),
            turn: 0,
            progressed_at: Moment::default(),
        });

        let held_before = holder.held;
        let waiting_before = holder.waiting.len();
        if waiting_before > 0 {
            self.queue.remove(&(holder.held, holder.turn));
        }

        change(holder);
        self.used = self.used - self.limits.counted(held_before) + self.limits.counted(holder.held);
        if holder.held > 0 && (held_before == 0 || holder.held < held_before) {
            holder.progressed_at = Clock.monotonic();
        }

        if let Some((amount, _)) = holder.waiting.values().next() {
            if waiting_before == 0 || holder.held > held_before {
                self.last_ticket += 1;
                holder.turn = self.last_ticket;
            }
            self.queue.insert((holder.held, holder.turn), (connection.id(), *amount));
        } else if holder.held == 0 {
            self.holders.remove(&connection.id());
        }
    }

    /// Gives their shares to the waiting calls that may have them now.
    fn serve_waiting(&mut self) {
        while let Some(connection) = self.next_to_serve() {
            self.update(&connection, |holder| {
                if let Some((_, (amount, waker))) = holder.waiting.pop_first() {
                    holder.held += amount;
                    waker.wake();
                }
            });
        }
    }

    fn next_to_serve(&self) -> Option<Connection> {
        let mut candidates = self.queue.iter().take(MAX_CANDIDATES);
        let (_, (id, _)) =
            candidates.find(|((held, _), (id, amount))| self.allows(*id, *held, *amount))?;
        self.holders.get(id).map(|holder| holder.connection.clone())
    }
}

/// A part of a resource, which is returned when this is dropped.
#[derive(Debug)]
pub(in crate::api) struct Share {
    resource: FairShare,
    connection: Connection,
    /// Changes only while the ledger is locked.
    amount: AtomicUsize,
}

impl Share {
    pub(in crate::api) fn amount(&self) -> usize {
        self.amount.load(Ordering::Relaxed)
    }

    /// Sets the amount, even beyond the limits. This is for memory that is in use already.
    pub(in crate::api) fn resize(&self, amount: usize) {
        if amount == self.amount() {
            return;
        }

        let mut ledger = self.resource.0.lock();
        let before = self.amount.swap(amount, Ordering::Relaxed);
        ledger.update(&self.connection, |holder| holder.held = holder.held - before + amount);
        ledger.serve_waiting();
    }

    /// Sets the amount if the connection need not wait for that. Returns whether it did.
    pub(in crate::api) fn try_resize(&self, amount: usize) -> bool {
        if amount <= self.amount() {
            self.resize(amount);
            return true;
        }

        let mut ledger = self.resource.0.lock();
        let more = amount.saturating_sub(self.amount());
        let is_added = ledger.try_add(&self.connection, more);
        if is_added {
            self.amount.fetch_add(more, Ordering::Relaxed);
        }
        is_added
    }

    /// Records that the client still reads the response for which this share is held.
    pub(in crate::api) fn note_progress(&self) {
        if let Some(holder) = self.resource.0.lock().holders.get_mut(&self.connection.id()) {
            holder.progressed_at = Clock.monotonic();
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// The future of [`FairShare::take`].
#[derive(Debug)]
pub(in crate::api) struct Take {
    /// Empty until it is returned.
    share: Option<Share>,
    amount: usize,
    /// Set once the call waits. It has been served if its holder no longer lists the ticket.
    ticket: Option<u64>,
}

impl Future for Take {
    type Output = Share;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Share> {
        let this = self.get_mut();
        let Some(share) = &this.share else { return Poll::Pending };
        let mut ledger = share.resource.0.lock();
        let amount = this.amount.min(ledger.limits.capacity);
        this.amount = amount;

        if let Some(ticket) = this.ticket {
            let holder = ledger.holders.get_mut(&share.connection.id());
            if let Some((_, waker)) = holder.and_then(|holder| holder.waiting.get_mut(&ticket)) {
                waker.clone_from(context.waker());
                return Poll::Pending;
            }
        } else if !ledger.try_add(&share.connection, amount) {
            ledger.last_ticket += 1;
            let ticket = ledger.last_ticket;
            let waker = context.waker().clone();
            ledger.update(&share.connection, |holder| {
                holder.waiting.insert(ticket, (amount, waker));
            });
            this.ticket = Some(ticket);
            return Poll::Pending;
        }

        share.amount.store(amount, Ordering::Relaxed);
        drop(ledger);
        this.share.take().map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Take {
    fn drop(&mut self) {
        let (Some(share), Some(ticket)) = (&self.share, self.ticket) else { return };

        let mut ledger = share.resource.0.lock();
        ledger.update(&share.connection, |holder| {
            if holder.waiting.remove(&ticket).is_none() {
                holder.held -= self.amount;
            }
        });
        ledger.serve_waiting();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn take_all(resource: &FairShare, connection: &Connection) -> Vec<Share> {
        std::iter::from_fn(|| resource.try_take(connection.clone(), 1)).collect()
    }

    fn waiting(resource: &FairShare, connection: &Connection, amount: usize) -> Take {
        let mut take = resource.take(connection.clone(), amount);
        assert!((&mut take).now_or_never().is_none());
        take
    }

    #[test]
    fn a_lone_connection_gets_nearly_all_and_each_further_one_half_of_the_rest() {
        let resource = FairShare::new(Limits::of(64));
        let shares = [(); 5].map(|()| take_all(&resource, &Connection::new()));
        assert_eq!(shares.each_ref().map(Vec::len), [56, 4, 2, 1, 1]);
        assert!(resource.try_take(Connection::new(), 1).is_none());
        drop(shares);
        assert_eq!(resource.try_take(Connection::new(), 100).unwrap().amount(), 64);
    }

    #[test]
    fn the_floor_is_always_granted_and_a_grown_share_leaves_the_spare_part() {
        let resource = FairShare::new(Limits { floor: 2, ceiling: 10, ..Limits::of(64) });
        let first = take_all(&resource, &Connection::new());
        assert_eq!(first.len(), 10);
        first[0].resize(100);
        assert!(!first[1].try_resize(2));
        let others = [(); 4].map(|()| take_all(&resource, &Connection::new()));
        assert_eq!(others.each_ref().map(Vec::len), [4, 2, 2, 2]);
    }

    #[test]
    fn connections_take_turns_however_many_calls_each_has() {
        let threads = FairShare::new(Limits::threads(1));
        let flood = Connection::new();
        let bystander = Connection::new();
        let mut running = threads.try_take(flood.clone(), 1);
        let mut calls: Vec<_> =
            (0..4).map(|number| (number, waiting(&threads, &flood, 1))).collect();
        calls.extend((10..12).map(|number| (number, waiting(&threads, &bystander, 1))));

        let mut order = Vec::new();
        while running.take().is_some() {
            running = calls.iter_mut().find_map(|(number, call)| {
                let share = call.now_or_never()?;
                order.push(*number);
                Some(share)
            });
        }

        assert_eq!(order, [0, 10, 1, 11, 2, 3]);
    }

    #[test]
    fn a_large_share_is_saved_up_for_and_stops_no_other_connection() {
        let resource = FairShare::new(Limits::of(64));
        let flood = Connection::new();
        let held = take_all(&resource, &flood);
        let mut next = waiting(&resource, &flood, 1);
        let mut large = waiting(&resource, &Connection::new(), 60);
        assert_eq!(take_all(&resource, &Connection::new()).len(), 1);

        for (returned, share) in held.into_iter().enumerate().take(52) {
            assert!((&mut next).now_or_never().is_none(), "after {returned}");
            drop(share);
        }
        assert_eq!((&mut large).now_or_never().unwrap().amount(), 60);
    }

    #[test]
    fn small_shares_do_not_overtake_an_ordinary_one_for_ever() {
        let resource = FairShare::new(Limits::of(64));
        let take = || resource.try_take(Connection::new(), 1);
        let mut held: Vec<_> = std::iter::from_fn(take).collect();
        let ordinary = waiting(&resource, &Connection::new(), 8);

        held.truncate(57);
        assert!(take().is_none());
        held.pop();
        assert!(ordinary.now_or_never().is_some());
    }

    #[test]
    fn only_a_connection_that_does_not_read_is_evicted() {
        let resource = FairShare::new(Limits::of(64));
        let connections = [(); 3].map(|()| Connection::new());
        let shares = connections
            .each_ref()
            .map(|connection| resource.try_take(connection.clone(), 1).unwrap());
        // The third one has nothing to read, because its response is still being made.
        connections[..2].iter().for_each(|connection| connection.add_unsent(1));

        let timeout = Duration::from_millis(500);
        std::thread::sleep(timeout);
        shares[1].note_progress();
        resource.evict_stalled(timeout);

        let evicted =
            connections.each_ref().map(|connection| connection.evicted().now_or_never().is_some());
        assert_eq!(evicted, [true, false, false]);
    }

    proptest! {
        #[test]
        fn nothing_is_exceeded_lost_or_left_waiting_in_any_order_of_calls(
            steps in prop::collection::vec((0..5_u8, 0..4_usize, 0..40_usize), 0..200),
        ) {
            let resource = FairShare::new(Limits::of(32));
            let connections = [(); 4].map(|()| Connection::new());
            let mut calls = Vec::new();
            let mut shares = Vec::new();

            for (kind, connection, number) in steps {
                match kind {
                    0 | 1 => {
                        let mut call = resource.take(connections[connection].clone(), number);
                        match (&mut call).now_or_never() {
                            Some(share) => shares.push(share),
                            None => calls.push(call),
                        }
                    }
                    2 if !shares.is_empty() => drop(shares.remove(number % shares.len())),
                    3 if !calls.is_empty() => drop(calls.remove(number % calls.len())),
                    _ => calls.retain_mut(|call| call.now_or_never().map(|share| shares.push(share)).is_none()),
                }
                prop_assert!(resource.0.lock().used <= 32);
            }

            shares.clear();
            while !calls.is_empty() {
                let before = calls.len();
                calls.retain_mut(|call| call.now_or_never().is_none());
                prop_assert!(calls.len() < before);
            }

            let ledger = resource.0.lock();
            prop_assert_eq!((ledger.used, ledger.holders.len(), ledger.queue.len()), (0, 0, 0));
        }
    }
}
