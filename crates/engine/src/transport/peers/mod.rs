//! Calls to the other members. For each peer and lane, a connection is opened when it is first
//! needed, and opened again after it was lost.
//!
//! All waiting callers share one attempt to connect. The wait between attempts grows. A call that
//! comes during this wait is sent after the next attempt, provided that its own time limit allows
//! it.

pub(super) mod reverse;
mod tasks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_io::clock::{Clock, Moment};
use quorate_io::tls::Tls;
use quorate_types::{Incarnation, MemberId};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use self::tasks::{run_connect_attempt, run_connection};
use super::activity::{PeerActivities, PeerActivity};
use super::append::{self, AppendAnswers, AppendSender};
use super::backoff::Jitter;
use super::client_connection::{Connection, ConnectionTask, NotSent, PendingReply};
use super::dial::{self, EstablishedConnection};
use super::error::{CallError, ConnectionError, DialError};
use super::handshake::{Handshake, Identity, Refusal};
use super::{Lane, TransportLimits};
use crate::platform::locks::Mutex;

/// The address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The member.
    pub id: MemberId,
    /// The peer URLs, which are tried in turn.
    pub urls: Vec<String>,
    /// The expected incarnation of the member's data. If it is `None`, the incarnation that the
    /// member has at the first connection is expected from then on. So this process does not
    /// connect to the member again if its disk was emptied meanwhile.
    pub incarnation: Option<Incarnation>,
}

/// All peers of a member. It is cheap to clone. All connections are closed when the last clone is
/// dropped.
#[derive(Clone, Debug)]
pub struct Peers {
    shared: Arc<PeersShared>,
    targets: Arc<Mutex<BTreeMap<MemberId, Arc<PeerTarget>>>>,
}

/// A peer. It is cheap to clone, and can be used as long as the process runs; calls fail after the
/// peer was removed.
#[derive(Clone, Debug)]
pub struct Peer(Arc<PeerTarget>);

/// Shared by all peers.
#[derive(Debug)]
struct PeersShared {
    own: Identity,
    tls: Tls,
    limits: TransportLimits,
    clock: Clock,
    activity: Arc<PeerActivities>,
    jitter: Jitter,
    last_refusal: watch::Sender<Option<(MemberId, Refusal)>>,
    is_closed: AtomicBool,
    /// Runs all connections, so that heartbeats never wait on the thread of a client that dialled.
    runtime: Handle,
}

/// What is known about one peer, and the connections to it.
#[derive(Debug)]
struct PeerTarget {
    id: MemberId,
    shared: Arc<PeersShared>,
    activity: Arc<PeerActivity>,
    state: Mutex<TargetState>,
}

/// The mutable part of [`PeerTarget`].
#[derive(Debug)]
struct TargetState {
    urls: Vec<String>,
    /// The expected incarnation of the peer's data, if it is known.
    incarnation: Option<Incarnation>,
    /// The index of the URL that was reached last.
    preferred_url: usize,
    is_removed: bool,
    lanes: [LaneState; 3],
}

/// The connection to a peer for one lane, and the attempts to open it.
#[derive(Debug, Default)]
struct LaneState {
    connection: Option<Arc<Connection>>,
    attempt: Option<ConnectAttempt>,
    attempt_count: u64,
    failures: u32,
    /// The earliest time of the next attempt.
    next_attempt_at: Moment,
    /// The number of calls that wait for a connection, and the total length of their bodies.
    waiting_calls: (usize, usize),
}

#[derive(Debug)]
struct ConnectAttempt {
    attempt_number: u64,
    result: watch::Receiver<Option<ConnectResult>>,
    task: AbortHandle,
}

type ConnectResult = Result<Arc<Connection>, CallError>;

/// A call that waits for a connection. It is counted in [`LaneState::waiting_calls`] until it is
/// dropped.
struct WaitingCall<'a> {
    target: &'a PeerTarget,
    lane: Lane,
    length: usize,
}

/// An open connection, or the result of the running attempt to open one.
enum ConnectionLookup {
    Open(Arc<Connection>),
    Connecting(watch::Receiver<Option<ConnectResult>>),
}

impl Peers {
    /// Creates the peers of a member. Connections are only opened by calls, on the current runtime.
    pub fn new(own: Identity, limits: TransportLimits, clock: Clock) -> Peers {
        Peers::with_tls(own, limits, clock, Tls::default())
    }

    /// As [`Peers::new`], with these certificates for `https://` URLs.
    pub fn with_tls(own: Identity, limits: TransportLimits, clock: Clock, tls: Tls) -> Peers {
        let shared = PeersShared {
            own,
            tls,
            limits,
            clock,
            activity: Arc::default(),
            jitter: Jitter::default(),
            last_refusal: watch::Sender::new(None),
            is_closed: AtomicBool::new(false),
            runtime: Handle::current(),
        };
        Peers { shared: Arc::new(shared), targets: Arc::default() }
    }

    /// The peer at this address. If the peer has another address so far, the new one replaces it
    /// immediately: connections to a URL that it does not have any more, or to other data, are
    /// closed.
    pub fn peer(&self, address: &PeerAddress) -> Peer {
        let mut targets = self.targets.lock();
        let target = targets
            .entry(address.id)
            .or_insert_with(|| Arc::new(PeerTarget::new(Arc::clone(&self.shared), address)));
        target.update_address(address);
        if self.shared.is_closed.load(Ordering::Relaxed) {
            target.remove();
        }
        Peer(Arc::clone(target))
    }

    /// The peer with this ID, if [`Peers::peer`] was called for it.
    pub fn get(&self, id: MemberId) -> Option<Peer> {
        self.targets.lock().get(&id).cloned().map(Peer)
    }

    /// Finds out which member listens at a URL.
    ///
    /// # Errors
    ///
    /// [`DialError`] if no other member of this cluster answers there.
    pub async fn identify(&self, url: &str) -> Result<MemberId, DialError> {
        Ok(dial::identify(url, self.shared.own, &self.shared.limits, &self.shared.tls)
            .await?
            .member)
    }

    /// Closes all connections to a peer that was removed from the cluster, and removes what is
    /// known about it. Calls through an existing [`Peer`] fail. If its address is passed to
    /// [`Peers::peer`] again, it starts as a new peer.
    pub fn remove(&self, id: MemberId) {
        let target = self.targets.lock().remove(&id);
        if let Some(target) = target {
            target.remove();
        }
        self.shared.activity.remove(id);
    }

    /// Removes all peers, and every peer that is requested later, because this node is stopping.
    pub fn close(&self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        let targets = std::mem::take(&mut *self.targets.lock());
        for target in targets.values() {
            target.remove();
        }
    }

    /// When each peer last sent something, and since when there is a connection to it.
    pub fn activity(&self) -> Arc<PeerActivities> {
        Arc::clone(&self.shared.activity)
    }

    /// The last refusal by any peer, from which a removed member learns of its removal.
    pub fn last_refusal(&self) -> watch::Receiver<Option<(MemberId, Refusal)>> {
        self.shared.last_refusal.subscribe()
    }
}

impl Peer {
    /// The member's ID.
    pub fn id(&self) -> MemberId {
        self.0.id
    }

    /// The incarnation of the peer's data, if it is known.
    pub fn incarnation(&self) -> Option<Incarnation> {
        self.0.state.lock().incarnation
    }

    /// How long a ping to the peer takes at present; zero until one was answered.
    pub fn round_trip(&self) -> Duration {
        self.0.activity.round_trip()
    }

    /// Ends the wait before the next attempt to connect. This is for a caller that expects the peer
    /// to start now.
    pub fn retry_now(&self) {
        self.0.retry_now();
    }

    /// Calls a method of the peer. Other calls can run at the same time, within
    /// [`TransportLimits::in_flight`]. `limit` includes the wait for a connection.
    ///
    /// # Errors
    ///
    /// Any [`CallError`]; [`CallError::may_have_been_executed`] tells whether the peer may have
    /// executed the call. If the future is dropped before it returns, it may have, too.
    pub async fn call(&self, method: u8, body: &[u8], limit: Duration) -> Result<Bytes, CallError> {
        self.await_answer(self.0.send(Lane::Calls, method, body), limit).await
    }

    /// As [`Peer::call`], but on the lane for large calls, with bodies of up to
    /// [`TransportLimits::max_bulk_body_bytes`].
    ///
    /// # Errors
    ///
    /// As [`Peer::call`].
    pub async fn call_bulk(
        &self,
        method: u8,
        body: &[u8],
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        self.await_answer(self.0.send(Lane::Bulk, method, body), limit).await
    }

    /// Begins a series of ordered calls, of which at most `depth` are unanswered at a time. `limit`
    /// is the time limit of the wait for a connection.
    ///
    /// # Errors
    ///
    /// [`CallError::Refused`], [`CallError::Unreachable`], [`CallError::Timeout`].
    pub async fn begin_exchange(
        &self,
        depth: usize,
        limit: Duration,
    ) -> Result<(AppendSender, AppendAnswers), CallError> {
        let connection = tokio::time::timeout(limit, self.0.connect(Lane::Append, 0)).await;
        let connection = connection.unwrap_or(Err(self.unsent_error(limit)))?;
        Ok(append::begin_exchange(connection, depth))
    }

    async fn await_answer(
        &self,
        send: impl Future<Output = Result<PendingReply, CallError>>,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let start = self.0.shared.clock.monotonic();
        let reply =
            tokio::time::timeout(limit, send).await.map_err(|_| self.unsent_error(limit))?;
        reply?.within(limit, start).await
    }

    fn unsent_error(&self, limit: Duration) -> CallError {
        CallError::Timeout { member: self.0.id, limit, was_sent: false }
    }
}

impl PeerTarget {
    fn new(shared: Arc<PeersShared>, address: &PeerAddress) -> PeerTarget {
        let state = TargetState {
            urls: address.urls.clone(),
            incarnation: address.incarnation,
            preferred_url: 0,
            is_removed: false,
            lanes: Default::default(),
        };
        let activity = shared.activity.activity_of(address.id);
        PeerTarget { id: address.id, shared, activity, state: Mutex::new(state) }
    }

    fn retry_now(&self) {
        let now = self.shared.clock.monotonic();
        for lane_state in &mut self.state.lock().lanes {
            if lane_state.next_attempt_at <= now {
                continue; // the next call starts an attempt without a wait
            }
            lane_state.failures = 0;
            lane_state.next_attempt_at = Moment::default();
            if let Some(attempt) = lane_state.attempt.take() {
                attempt.task.abort();
            }
        }
    }

    fn update_address(&self, address: &PeerAddress) {
        let mut state = self.state.lock();
        let differs = |expected| address.incarnation.is_some_and(|it| expected != Some(it));
        if state.urls == address.urls && !differs(state.incarnation) {
            return;
        }
        state.urls.clone_from(&address.urls);
        state.incarnation = address.incarnation.or(state.incarnation);
        state.preferred_url = 0;
        for lane_state in &mut state.lanes {
            lane_state.failures = 0;
            lane_state.next_attempt_at = Moment::default();
            // Callers that wait for this attempt start another one.
            if let Some(attempt) = lane_state.attempt.take() {
                attempt.task.abort();
            }
            let must_close = |connection: &Arc<Connection>| {
                !address.urls.contains(&connection.url)
                    || differs(Some(connection.peer.incarnation))
            };
            if lane_state.connection.as_ref().is_some_and(must_close) {
                lane_state
                    .connection
                    .take()
                    .iter()
                    .for_each(|connection| connection.close(ConnectionError::ClosedLocally));
            }
        }
    }

    fn remove(&self) {
        let mut state = self.state.lock();
        state.is_removed = true;
        state.close();
    }

    async fn send(
        self: &Arc<Self>,
        lane: Lane,
        method: u8,
        body: &[u8],
    ) -> Result<PendingReply, CallError> {
        loop {
            let connection = self.connect(lane, body.len()).await?;
            match connection.send(method, body) {
                Ok(reply) => return Ok(reply),
                Err(NotSent::Rejected(error)) => return Err(error),
                // The connection has just ended, so try the next one.
                Err(NotSent::ConnectionEnded) => {}
            }
        }
    }

    /// Returns an open connection for a call with a body of `length` bytes, after waiting for one
    /// if necessary.
    async fn connect(self: &Arc<Self>, lane: Lane, length: usize) -> ConnectResult {
        loop {
            let mut result = match self.find_or_begin_connection(lane)? {
                ConnectionLookup::Open(connection) => return Ok(connection),
                ConnectionLookup::Connecting(result) => result,
            };
            let _waiting_call = self.add_waiting_call(lane, length)?;
            let finished = result.wait_for(Option::is_some).await.map(|it| it.clone());
            // If there is no result, the attempt was aborted because the address has changed, and
            // another one is needed.
            if let Ok(Some(result)) = finished {
                return result;
            }
        }
    }

    fn find_or_begin_connection(
        self: &Arc<Self>,
        lane: Lane,
    ) -> Result<ConnectionLookup, CallError> {
        let mut state = self.state.lock();
        if state.is_removed {
            return Err(self.unreachable_error(DialError::PeerRemoved));
        }
        let lane_state = &mut state.lanes[lane as usize];
        if let Some(connection) =
            lane_state.connection.as_ref().filter(|connection| connection.is_open())
        {
            return Ok(ConnectionLookup::Open(Arc::clone(connection)));
        }
        if let Some(attempt) = &lane_state.attempt {
            return Ok(ConnectionLookup::Connecting(attempt.result.clone()));
        }
        lane_state.attempt_count += 1;
        let attempt_number = lane_state.attempt_count;
        let wait = lane_state.next_attempt_at.since(self.shared.clock.monotonic());
        let (result_sender, result) = watch::channel(None);
        let task = self.shared.runtime.spawn(run_connect_attempt(
            Arc::downgrade(self),
            lane,
            attempt_number,
            wait,
            result_sender,
        ));
        let task = task.abort_handle();
        lane_state.attempt = Some(ConnectAttempt { attempt_number, result: result.clone(), task });
        Ok(ConnectionLookup::Connecting(result))
    }

    fn add_waiting_call(&self, lane: Lane, length: usize) -> Result<WaitingCall<'_>, CallError> {
        let in_flight_limit = self.shared.limits.in_flight_limit_for(lane);
        let waiting_calls = &mut self.state.lock().lanes[lane as usize].waiting_calls;
        if waiting_calls.0 >= in_flight_limit.calls
            || waiting_calls.1 + length > in_flight_limit.bytes
        {
            return Err(CallError::Busy { member: self.id });
        }
        waiting_calls.0 += 1;
        waiting_calls.1 += length;
        Ok(WaitingCall { target: self, lane, length })
    }

    /// Opens a connection. The future does not keep this target alive.
    fn dial(
        &self,
        lane: Lane,
    ) -> impl Future<Output = Result<EstablishedConnection, DialError>> + use<> {
        let (shared, state) = (&self.shared, self.state.lock());
        let TransportLimits { connect_timeout: limit, silence_timeout, .. } = shared.limits;
        let handshake = Handshake { from: shared.own, to: self.id, lane, silence_timeout };
        let TargetState { preferred_url, incarnation, .. } = *state;
        let (urls, tls) = (state.urls.clone(), shared.tls.clone());
        async move { dial::connect(&urls, preferred_url, &handshake, incarnation, limit, &tls).await }
    }

    /// Processes the result of an attempt. `None` if the attempt was replaced by another one.
    fn finish_attempt(
        self: &Arc<Self>,
        lane: Lane,
        attempt_number: u64,
        dial_result: Result<EstablishedConnection, DialError>,
    ) -> Option<ConnectResult> {
        let (shared, mut state) = (&self.shared, self.state.lock());
        let lane_state = &mut state.lanes[lane as usize];
        lane_state.attempt.take_if(|it| it.attempt_number == attempt_number)?;
        let established = match dial_result {
            Ok(established) => established,
            Err(error) => {
                lane_state.delay_next_attempt(shared);
                drop(state);
                self.activity.traffic.add_failed_sends(1);
                tracing::debug!(member = %self.id, lane = lane.name(), %error, "not connected");
                return Some(Err(self.connect_error(error)));
            }
        };
        let connection =
            Arc::new(Connection::new(established.peer, established.url, lane, &shared.limits));
        lane_state.connection = Some(Arc::clone(&connection));
        state.preferred_url = state.urls.iter().position(|url| *url == connection.url).unwrap_or(0);
        state.incarnation.get_or_insert(connection.peer.incarnation);
        let task = ConnectionTask {
            stream: established.stream,
            received_bytes: established.received_bytes,
            activity: Arc::clone(&self.activity),
            clock: shared.clock,
            silence_timeout: shared.limits.silence_timeout,
            idle_timeout: (lane == Lane::Bulk).then_some(shared.limits.bulk_idle_timeout),
        };
        self.shared.runtime.spawn(run_connection(
            Arc::downgrade(self),
            lane,
            Arc::clone(&connection),
            task,
        ));
        Some(Ok(connection))
    }

    /// Updates the state after a connection has ended.
    fn on_connection_end(&self, lane: Lane, connection: &Arc<Connection>) {
        let mut state = self.state.lock();
        let lane_state = &mut state.lanes[lane as usize];
        if lane_state.connection.take_if(|it| Arc::ptr_eq(it, connection)).is_none() {
            return;
        }
        if connection.has_received() {
            lane_state.failures = 0;
        } else {
            // No frame was received after the handshake, so the next attempt has to wait.
            lane_state.delay_next_attempt(&self.shared);
        }
    }

    fn connect_error(&self, error: DialError) -> CallError {
        match error {
            DialError::Refused { refusal, .. } => {
                self.report_refusal(&refusal);
                CallError::Refused { member: self.id, refusal }
            }
            error => self.unreachable_error(error),
        }
    }

    fn report_refusal(&self, refusal: &Refusal) {
        self.shared.last_refusal.send_replace(Some((self.id, refusal.clone())));
    }

    fn unreachable_error(&self, error: DialError) -> CallError {
        CallError::Unreachable { member: self.id, source: Arc::new(error) }
    }
}

impl TargetState {
    fn close(&mut self) {
        for lane_state in &mut self.lanes {
            lane_state
                .connection
                .take()
                .iter()
                .for_each(|connection| connection.close(ConnectionError::ClosedLocally));
            lane_state.attempt.take().iter().for_each(|attempt| attempt.task.abort());
        }
    }
}

impl LaneState {
    fn delay_next_attempt(&mut self, shared: &PeersShared) {
        self.failures = self.failures.saturating_add(1);
        let wait = shared.jitter.backoff(self.failures, shared.limits.backoff);
        self.next_attempt_at = shared.clock.monotonic().plus(wait);
    }
}

impl Drop for PeerTarget {
    fn drop(&mut self) {
        self.state.get_mut().close();
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        let waiting_calls = &mut self.target.state.lock().lanes[self.lane as usize].waiting_calls;
        waiting_calls.0 -= 1;
        waiting_calls.1 -= self.length;
    }
}
