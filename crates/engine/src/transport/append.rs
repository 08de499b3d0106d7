//! Ordered calls, which carry log entries or a snapshot to a follower. Several can be unanswered.
//! The peer starts them in the order in which they were sent, and answers them in the same order.
//! Such a series of calls is an *exchange*.
//!
//! An exchange uses a single connection and ends with it. Unanswered calls are not sent again then.
//! The caller has to begin a new exchange with the first call that was not answered.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_io::clock::Clock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::client_connection::{Connection, PendingReply};
use super::error::{CallError, ConnectionError};

/// Sends the calls of an exchange.
#[derive(Debug)]
pub struct AppendSender {
    connection: Arc<Connection>,
    permits: Arc<Semaphore>,
    reply_sender: mpsc::Sender<(PendingReply, OwnedSemaphorePermit)>,
}

/// Receives the answers of an exchange.
#[derive(Debug)]
pub struct AppendAnswers {
    replies: mpsc::Receiver<(PendingReply, OwnedSemaphorePermit)>,
    /// The reply that [`AppendAnswers::recv`] waits for. It is stored here, so that it is not lost
    /// if the caller cancels the wait.
    current_reply: Option<(PendingReply, OwnedSemaphorePermit)>,
}

/// Begins an exchange with at most `depth` unanswered calls; 0 counts as 1.
pub(super) fn begin_exchange(
    connection: Arc<Connection>,
    depth: usize,
) -> (AppendSender, AppendAnswers) {
    let depth = depth.max(1);
    let (reply_sender, replies) = mpsc::channel(depth);
    let permits = Arc::new(Semaphore::new(depth));
    (
        AppendSender { connection, permits, reply_sender },
        AppendAnswers { replies, current_reply: None },
    )
}

impl AppendSender {
    /// Sends a call, after waiting until fewer than the maximum number are unanswered. If the
    /// future is dropped before it returns, nothing was sent.
    ///
    /// # Errors
    ///
    /// [`CallError::Lost`] if the exchange has ended. After [`CallError::Busy`] and
    /// [`CallError::TooLong`] it continues.
    pub async fn send(&mut self, method: u8, body: &[u8]) -> Result<(), CallError> {
        let member = self.connection.peer.member;
        let ended = || CallError::Lost { member, source: Arc::new(ConnectionError::ClosedLocally) };
        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.permits).acquire_owned() => permit.map_err(|_| ended())?,
            () = self.reply_sender.closed() => return Err(ended()),
        };
        let reply =
            self.connection.send(method, body).map_err(|error| error.into_call_error(member))?;
        // The channel is never full, because it has as many slots as there are permits. So an error
        // means that the receiver was dropped.
        self.reply_sender.try_send((reply, permit)).map_err(|_| ended())
    }
}

impl AppendAnswers {
    /// Waits for the next answer, in the order of the calls; `None` if the sender is dropped and
    /// all calls are answered. `limit` is the longest wait without progress. If the future is dropped
    /// before it returns, the next call returns the answer.
    ///
    /// # Errors
    ///
    /// [`CallError::Failed`] and [`CallError::Declined`] concern only this call. After any other
    /// error the exchange has ended: drop both ends and begin another one.
    pub async fn recv(&mut self, limit: Duration) -> Option<Result<Bytes, CallError>> {
        if self.current_reply.is_none() {
            self.current_reply = self.replies.recv().await;
        }
        let (reply, _) = self.current_reply.as_mut()?;
        let answer = reply.within(limit, Clock.monotonic()).await;
        self.current_reply = None;
        Some(answer)
    }
}
