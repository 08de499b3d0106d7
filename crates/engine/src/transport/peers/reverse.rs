//! Reverse connections: a member opens one to a peer so that the peer can call it, even if a
//! firewall drops the connections that the peer opens itself.
//!
//! Only [`Peer::forward`] uses them. Votes and acknowledgements must not, because a copy of a member
//! that runs at another address could open such a connection, and would then count for a quorum.
//!
//! A release without this lane refuses the handshake, which has no other effect.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use super::{ConnectResult, Peer, PeerTarget};
use crate::limits::Limit;
use crate::transport::client_connection::{Connection, NotSent};
use crate::transport::{
    CallError, ConnectionError, DialError, Handshake, Lane, PeerService, client_connection,
    server_connection,
};

/// How long a call waits for a direct connection before it takes a reverse one. The direct one is
/// preferred because a peer that stops waits only for the calls on its own port.
const DIRECT_HEAD_START: Duration = Duration::from_millis(200);

impl Peer {
    /// As [`Peer::call`], but uses the peer's reverse connection if there is no direct one. A long
    /// call takes the bulk lane if that has room.
    ///
    /// # Errors
    ///
    /// As [`Peer::call`].
    pub async fn forward(
        &self,
        method: u8,
        body: &[u8],
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let send = async {
            // The box keeps this rare case from enlarging the future of every call.
            if Limit::ForwardedBytes.is_exceeded_by(body.len())
                && self.0.is_directly_connected()
                && let Ok(reply) = Box::pin(self.0.send(Lane::Bulk, method, body)).await
            {
                return Ok(reply);
            }
            loop {
                match self.0.connect_either_way(body.len()).await?.send(method, body) {
                    Ok(reply) => return Ok(reply),
                    Err(NotSent::Rejected(error)) => return Err(error),
                    Err(NotSent::ConnectionEnded) => {}
                }
            }
        };
        self.await_answer(send, limit).await
    }

    /// Opens a reverse connection, answers the peer's calls on it, and returns why it has ended.
    /// No more calls are accepted once `stopping` is true.
    ///
    /// # Errors
    ///
    /// [`DialError`] if it could not be opened.
    pub async fn serve_reverse(
        &self,
        service: &impl PeerService,
        stopping: watch::Receiver<bool>,
    ) -> Result<ConnectionError, DialError> {
        let PeerTarget { shared, activity, .. } = &*self.0;
        let (lane, limits, clock) = (Lane::Reverse, &shared.limits, shared.clock);
        let opened = self.0.dial(lane).await?;
        let (to, silence_timeout) = (shared.own.member, limits.silence_timeout);
        let handshake = Handshake { from: opened.peer, to, lane, silence_timeout };
        if let Err(refusal) = service.authorize(&handshake) {
            return Ok(ConnectionError::Refused(refusal));
        }
        let task =
            server_connection::ConnectionTask { handshake, limits, clock, activity, stopping };
        Ok(server_connection::run(service, task, opened.stream, opened.received_bytes).await)
    }
}

impl PeerTarget {
    fn is_directly_connected(&self) -> bool {
        self.state.lock().lanes[Lane::Calls as usize]
            .connection
            .as_ref()
            .is_some_and(|it| it.is_open())
    }

    async fn connect_either_way(self: &Arc<Self>, length: usize) -> ConnectResult {
        let reverse = || self.activity.reverse.lock().upgrade().filter(|it| it.is_open());
        let reverse_after_head_start = async {
            if self.state.lock().lanes[Lane::Calls as usize].failures == 0 {
                tokio::time::sleep(DIRECT_HEAD_START).await;
            }
            reverse()
        };
        tokio::select! {
            biased;
            direct = self.connect(Lane::Calls, length) => match direct {
                Err(error @ CallError::Unreachable { .. }) => reverse().ok_or(error),
                direct => direct,
            },
            Some(connection) = reverse_after_head_start => Ok(connection),
        }
    }
}

/// Fails the pending calls of a connection even if its task is aborted.
struct CloseOnDrop(Arc<Connection>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close(ConnectionError::ClosedLocally);
    }
}

/// Offers a reverse connection that a peer has opened to [`Peer::forward`], until it ends.
pub(in crate::transport) async fn run_accepted(
    connection: Connection,
    task: client_connection::ConnectionTask,
    mut stopping: watch::Receiver<bool>,
) -> ConnectionError {
    let connection = CloseOnDrop(Arc::new(connection));
    *task.activity.reverse.lock() = Arc::downgrade(&connection.0);
    tokio::select! {
        biased;
        error = client_connection::run(&connection.0, task) => error,
        _ = stopping.wait_for(|it| *it) => ConnectionError::ClosedLocally,
    }
}
