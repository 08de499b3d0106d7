//! Limits how many proposals of each connection are in raft's queues. Raft serves them in order, so
//! every write waits for all that are there. Further ones wait here, where connections take turns.

use std::time::Duration;

use super::fair_share::{FairShare, Limits, Share};
use crate::api::connection::Connection;
use crate::api_error::ApiError;

/// The size of the operations that may be proposed and not applied yet. More of them would take
/// memory, but not be committed any earlier.
const MAX_PENDING_BYTES: usize = 256 << 20;
/// Their number. It is enough for 40,000 writes a second at a latency of 50 ms.
const MAX_PENDING: usize = 2048;
/// The same for one connection, which also gets this fraction of the bytes. It fills raft's batches,
/// and is committed in some tens of milliseconds on a slow machine.
const MAX_PENDING_PER_CONNECTION: usize = 512;
/// What a waiting call counts as, besides its operation.
const CALL_BYTES: usize = 2 << 10;

/// The way of clients' proposals into raft.
#[derive(Debug)]
pub(in crate::api) struct ProposalQueue {
    /// The bytes of the pending proposals.
    pending: FairShare,
    /// A proposal counts as at least this large, so that the limit of bytes also limits the number.
    min_bytes: usize,
    /// The bytes of the proposals that wait to become pending.
    waiting: FairShare,
}

impl ProposalQueue {
    pub(in crate::api) fn new(memory_limit: usize) -> ProposalQueue {
        let capacity = MAX_PENDING_BYTES.min(memory_limit / 8);
        let min_bytes = capacity / MAX_PENDING;
        let ceiling = min_bytes * MAX_PENDING_PER_CONNECTION;
        ProposalQueue {
            pending: FairShare::new(Limits { ceiling, ..Limits::of(capacity) }),
            min_bytes,
            waiting: FairShare::new(Limits::of(memory_limit / 8)),
        }
    }

    /// Waits until the current connection may propose an operation of this size, which reads
    /// so much from the store. Refuses it if the connection has no memory left for waiting.
    pub(in crate::api) async fn enter(
        &self,
        bytes: usize,
        stored_bytes: usize,
        timeout: Duration,
    ) -> Result<Share, ApiError> {
        let amount = (bytes + stored_bytes).max(self.min_bytes);
        if let Some(share) = self.pending.try_take(Connection::current(), amount) {
            return Ok(share);
        }

        let waiting = self.waiting.try_take(Connection::current(), bytes + CALL_BYTES);
        let _waiting = waiting.ok_or(ApiError::TooManyRequests)?;
        let share = self.pending.take(Connection::current(), amount);
        // The box keeps the timer out of the future of every write.
        Box::pin(tokio::time::timeout(timeout, share)).await.map_err(|_| ApiError::Timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::FutureExt;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(7);

    /// Begins `count` proposals on one connection, and then one on another. Returns how many of the
    /// former are pending, wait and are refused.
    fn flood(count: usize, bytes: usize) -> [usize; 3] {
        let queue = ProposalQueue::new(256 << 20);
        let connection = Connection::new();
        let enter = |on: &Connection| {
            Box::pin(tokio::task::coop::unconstrained(
                on.clone().scope(queue.enter(bytes, 0, TIMEOUT)),
            ))
        };

        let mut calls: Vec<_> = (0..count).map(|_| enter(&connection)).collect();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let results: Vec<_> = calls.iter_mut().map(|call| call.poll_unpin(&mut context)).collect();
        assert!(matches!(enter(&Connection::new()).now_or_never(), Some(Ok(_))));

        let mut counts = [0; 3];
        for result in &results {
            match result {
                Poll::Ready(Ok(_)) => counts[0] += 1,
                Poll::Pending => counts[1] += 1,
                Poll::Ready(Err(error)) => {
                    assert_eq!(*error, ApiError::TooManyRequests);
                    counts[2] += 1;
                }
            }
        }
        counts
    }

    #[tokio::test]
    async fn a_flood_waits_outside_of_raft_and_is_refused_only_when_its_memory_is_used_up() {
        assert_eq!(flood(10_000, 300), [512, 9488, 0]);
        assert_eq!(flood(100, 1 << 20), [8, 27, 65]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_proposal_follows_an_applied_one_or_times_out() {
        let queue = ProposalQueue::new(256 << 20);
        let first = queue.enter(8 << 20, 0, TIMEOUT).await.unwrap();
        assert_eq!(queue.enter(1, 0, TIMEOUT).await.err(), Some(ApiError::Timeout));
        let (second, ()) = tokio::join!(queue.enter(1, 0, TIMEOUT), async { drop(first) });
        assert!(second.is_ok());
    }
}
