//! Limits the memory of responses, and gives each connection a [fair share](super::fair_share).
//!
//! A call may wait for one budget while it holds a share of another, but only in this order, so
//! that no two calls wait for each other: a watch's read or a place in raft's queues, then unsent
//! responses, then large responses, then JSON. Sending a frame never waits for a budget, so a
//! client that reads always returns its memory. One that does not is evicted once memory is short.
//!
//! Only a writing transaction with large reads reserves its large response first, so that it holds no
//! place in raft's queues while it waits. All of its waits end with its timeout.

use std::time::Duration;

use super::fair_share::{FairShare, Limits, Share};
use crate::api::connection::Connection;
use crate::api_error::ApiError;
use crate::watch::QueueMemory;

/// How long a client may read nothing of a response whose memory others may need.
pub(in crate::api) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a response waits for memory. A stalled client loses its memory sooner than that.
const WAIT_TIMEOUT: Duration = Duration::from_secs(45);
/// How often a waiting call looks for stalled clients.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// What a connection may always hold of the budgets for small things, so that its gets and watches
/// continue whatever others do. Its socket's buffers may take more.
pub(in crate::api) const FLOOR_BYTES: usize = 512 << 10;

/// Memory that returns to its budget when this is dropped.
pub(in crate::api) type Reservation = Share;

/// An amount of memory. Its methods act for the [current](Connection::current) connection.
#[derive(Clone, Debug)]
pub(in crate::api) struct MemoryBudget {
    shares: FairShare,
    total_bytes: usize,
}

impl MemoryBudget {
    pub(in crate::api) fn new(bytes: usize) -> MemoryBudget {
        MemoryBudget { shares: FairShare::new(Limits::of(bytes)), total_bytes: bytes }
    }

    /// A budget of which each connection may always hold [`FLOOR_BYTES`].
    pub(in crate::api) fn with_floor(bytes: usize) -> MemoryBudget {
        let limits = Limits { floor: FLOOR_BYTES, ..Limits::of(bytes) };
        MemoryBudget { shares: FairShare::new(limits), total_bytes: bytes }
    }

    pub(in crate::api) fn total_bytes(&self) -> usize {
        self.total_bytes
    }

    /// Refuses an amount that could never be reserved.
    pub(in crate::api) fn check_fits(&self, bytes: usize) -> Result<(), ApiError> {
        if bytes <= self.total_bytes { Ok(()) } else { Err(ApiError::ResponseTooLarge) }
    }

    /// Accounts for memory that is in use already. Later reservations wait for it.
    pub(in crate::api) fn charge(&self, bytes: usize) -> Reservation {
        let share = self.shares.empty_share(Connection::current());
        share.resize(bytes);
        share
    }

    pub(in crate::api) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        self.shares.try_take(Connection::current(), bytes)
    }

    /// Waits for memory, up to [`WAIT_TIMEOUT`]. The caller must have no other reservation of this
    /// budget, or two callers could wait for each other.
    pub(in crate::api) async fn reserve(&self, bytes: usize) -> Result<Reservation, ApiError> {
        self.check_fits(bytes)?;
        if let Some(reservation) = self.try_reserve(bytes) {
            return Ok(reservation);
        }

        // The box keeps the timers out of the future of every small read.
        let reserved = Box::pin(tokio::time::timeout(WAIT_TIMEOUT, self.clone().wait_for(bytes)));
        reserved.await.map_err(|_| ApiError::TooManyLargeResponses)
    }

    /// Like [`MemoryBudget::reserve`], for a response that cannot be refused. It waits without a
    /// timeout, and for the whole budget if it needs more than that.
    pub(in crate::api) async fn wait_for(self, bytes: usize) -> Reservation {
        let mut share = self.shares.take(Connection::current(), bytes);
        loop {
            match tokio::time::timeout(EVICTION_INTERVAL, &mut share).await {
                Ok(share) => return share,
                Err(_) => self.evict_stalled(),
            }
        }
    }

    /// Closes the connections of clients that hold some of this memory and have stopped reading.
    pub(in crate::api) fn evict_stalled(&self) {
        self.shares.evict_stalled(STALL_TIMEOUT);
    }

    /// The memory for the waiting events of one watch stream.
    pub(in crate::api) fn for_watch_queue(&self) -> Box<dyn QueueMemory> {
        Box::new(WatchQueueMemory { shares: self.shares.clone(), reservation: self.charge(0) })
    }
}

#[derive(Debug)]
struct WatchQueueMemory {
    shares: FairShare,
    reservation: Reservation,
}

impl QueueMemory for WatchQueueMemory {
    fn try_resize(&self, bytes: usize) -> bool {
        let is_resized = self.reservation.try_resize(bytes);
        if !is_resized {
            self.shares.evict_stalled(STALL_TIMEOUT);
        }
        is_resized
    }

    fn note_progress(&self) {
        self.reservation.note_progress();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_its_turn_and_is_refused_if_that_never_comes() {
        let budget = MemoryBudget::new(3 << 20);
        assert_eq!(budget.reserve(4 << 20).await.err(), Some(ApiError::ResponseTooLarge));

        let first = budget.reserve(2 << 20).await.unwrap();
        assert_eq!(budget.reserve(2 << 20).await.err(), Some(ApiError::TooManyLargeResponses));
        let (second, ()) = tokio::join!(budget.reserve(2 << 20), async { drop(first) });
        assert!(second.is_ok());
    }
}
