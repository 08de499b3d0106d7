//! The connections between members: which members may connect, and how messages travel.
//!
//! ```text
//!   Peers ── Peer ──┬─ calls   many at once, answered in any order      ┐
//!   (one per member)├─ append  pipelined, started and answered in order ├──> serve ──> PeerService
//!                   └─ bulk    long calls                               ┘
//! ```
//!
//! The peer port of a member speaks HTTP/1. A connection begins with a GET of `/quorate/raft` that
//! requests an upgrade ([`handshake`]). Both sides check the cluster, the member and the
//! incarnation of each other. A refusal contains a reason ([`RefusalKind`]), by which a removed
//! member learns of its removal. After the handshake, the TCP connection carries frames
//! ([`frame`]). There is one connection for each of the three lanes `calls`, `append` and `bulk`.
//! On a fourth lane, `reverse`, the calls go to the member that has opened the connection.
//! Other HTTP requests, such as one for `/members`, are answered with a page from the
//! [`PeerService`]. On an `https://` URL, all of this happens inside of TLS.
//!
//! These rules always hold:
//!
//! - Every queue is bounded. If it is full, a call fails immediately, and its error tells that it
//!   was not executed.
//! - A slow, frozen or lost peer delays only the calls to itself.
//! - Invalid frames end only the connection on which they arrived.
//! - A connection on which nothing arrives for [`TransportLimits::silence_timeout`] is closed.
//! - A call that is still arriving is never given up, however slow the link is. The peer reports the
//!   progress, and the time limits of that call and of those behind it begin again with each report.
//!
//! This module does not depend on raft or the replicated state. Raft defines the methods that can
//! be called (`raft/member/methods.rs`).

mod activity;
mod append;
mod backoff;
mod client_connection;
mod dial;
mod error;
pub mod frame;
pub mod handshake;
mod pages;
mod peers;
mod server;
mod server_connection;
mod traffic;

use std::future::Future;
use std::time::Duration;

pub use activity::PeerActivities;
pub use append::{AppendAnswers, AppendSender};
pub use backoff::Jitter;
use bytes::Bytes;
pub use error::{CallError, CallFailure, ConnectionError, DialError};
pub use handshake::{Handshake, Identity, Refusal, RefusalKind};
pub use pages::Page;
pub use peers::{Peer, PeerAddress, Peers};
pub use server::{PeerServer, serve};
pub use traffic::Traffic;

/// The purpose of a connection. A member opens at most one connection to each peer for each lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Independent calls: votes, heartbeats and forwarded requests.
    Calls,
    /// Log entries and chunks of a snapshot: calls that are started and answered in the order in
    /// which they were sent.
    Append,
    /// Other messages of a snapshot and long proposals, which would delay other calls on the same connection.
    Bulk,
    /// Independent calls in the other direction, for a peer that cannot connect by itself.
    Reverse,
}

impl Lane {
    const ALL: [Lane; 4] = [Lane::Calls, Lane::Append, Lane::Bulk, Lane::Reverse];

    fn name(self) -> &'static str {
        match self {
            Lane::Calls => "calls",
            Lane::Append => "append",
            Lane::Bulk => "bulk",
            Lane::Reverse => "reverse",
        }
    }

    fn parse(name: &str) -> Option<Lane> {
        Lane::ALL.into_iter().find(|lane| lane.name() == name)
    }
}

/// The maximum of unanswered calls on one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlightLimit {
    /// The number of calls.
    pub calls: usize,
    /// The total length of their bodies in bytes.
    pub bytes: usize,
}

/// The limits and timeouts of the transport. All members of a cluster should have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransportLimits {
    /// The time limit for connecting to one URL, including TLS. The handshake that follows may
    /// take as long again.
    pub connect_timeout: Duration,
    /// A connection is closed after this time without a received byte. Pings are sent four times as
    /// often.
    pub silence_timeout: Duration,
    /// The shortest and the longest wait between two attempts to connect.
    pub backoff: (Duration, Duration),
    /// A bulk connection is closed after this time without a call.
    pub bulk_idle_timeout: Duration,
    /// The maximum length of a body on the lanes `calls` and `append`, in bytes.
    pub max_body_bytes: usize,
    /// The maximum length of a body on the lane `bulk`, in bytes.
    pub max_bulk_body_bytes: usize,
    /// The maximum of unanswered calls for each lane, in each direction between two members.
    /// The lane `reverse` has the limit of `calls`.
    pub in_flight: [InFlightLimit; 3],
    /// The time limit for the TLS handshake and the HTTP part of a connection to the peer port.
    pub handshake_timeout: Duration,
    /// The maximum number of connections to the peer port without a completed handshake. The oldest
    /// one is closed if there are more.
    pub max_half_open: usize,
    /// The maximum number of connections to the peer port after the handshake. Further ones are
    /// refused with [`RefusalKind::NotReady`].
    pub max_connections: usize,
    /// How long running calls may take to finish when the port closes.
    pub drain_timeout: Duration,
}

impl Default for TransportLimits {
    fn default() -> Self {
        TransportLimits {
            connect_timeout: Duration::from_secs(1),
            silence_timeout: Duration::from_secs(2),
            backoff: (Duration::from_millis(20), Duration::from_millis(500)),
            bulk_idle_timeout: Duration::from_secs(30),
            max_body_bytes: 16 << 20,
            max_bulk_body_bytes: (1 << 20) + (4 << 10),
            in_flight: [
                InFlightLimit { calls: 4096, bytes: 64 << 20 },
                InFlightLimit { calls: 64, bytes: 64 << 20 },
                InFlightLimit { calls: 8, bytes: 16 << 20 },
            ],
            handshake_timeout: Duration::from_secs(5),
            max_half_open: 256,
            max_connections: 256,
            drain_timeout: Duration::from_secs(2),
        }
    }
}

impl TransportLimits {
    /// The maximum of unanswered calls on a connection for this lane.
    pub fn in_flight_limit_for(&self, lane: Lane) -> InFlightLimit {
        let lane = if lane == Lane::Reverse { Lane::Calls } else { lane };
        self.in_flight[lane as usize]
    }

    /// The maximum length of a call's body on a connection for this lane, in bytes.
    pub fn max_body_bytes_for(&self, lane: Lane) -> usize {
        if lane == Lane::Bulk { self.max_bulk_body_bytes } else { self.max_body_bytes }
    }
}

/// Answers the requests that arrive at a peer port.
pub trait PeerService: Send + Sync + 'static {
    /// The identity of this member.
    fn identity(&self) -> Identity;

    /// Decides whether a member may connect. [`Handshake::check_ids`] has already succeeded. This
    /// checks what depends on the replicated state: whether the other member was removed, and
    /// whether its data has the incarnation that the cluster knows. While the connection is open,
    /// this is called again several times in each [`TransportLimits::silence_timeout`]. If the
    /// result is an error, the connection is closed.
    ///
    /// # Errors
    ///
    /// The refusal, which is sent to the other member.
    fn authorize(&self, handshake: &Handshake) -> Result<(), Refusal>;

    /// Executes a call.
    ///
    /// On the lane `append`, the futures of one connection are first polled in the order in which
    /// the calls were sent, and are answered in this order. On the other lanes they run
    /// concurrently. A future is dropped at any of its awaits if its connection ends or the port is
    /// closed.
    ///
    /// # Errors
    ///
    /// A failure, which the caller gets as [`CallError::Failed`].
    fn call(
        &self,
        from: &Handshake,
        method: u8,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, CallFailure>> + Send;

    /// Called before a member of another cluster is refused. `has_seen_data` is whether it knows that
    /// the member which it expects here has had data.
    fn on_other_cluster(&self, _from: &Handshake, _has_seen_data: bool) {}

    /// Called when the other member has closed or reset a connection that it had opened.
    fn on_disconnected(&self, _from: &Handshake) {}

    /// The page for a GET of `path`. `None` is answered with status 404.
    fn http_page(&self, path: &str) -> impl Future<Output = Option<Page>> + Send;
}
