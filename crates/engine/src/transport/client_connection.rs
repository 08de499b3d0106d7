//! A connection to a peer, on the side that sends the calls.
//!
//! Callers append their frames to a shared buffer and wait for the answers. One task per connection
//! writes the buffer, reads frames, and completes the calls. This way, many calls share one write.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use quorate_io::clock::{Clock, Moment};
use quorate_types::MemberId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, oneshot};

use super::activity::PeerActivity;
use super::error::{CallError, CallFailure, ConnectionError};
use super::frame::{self, Frame, FrameError, FrameKind};
use super::handshake::{Identity, Refusal};
use super::{InFlightLimit, Lane, TransportLimits};
use crate::platform::locks::Mutex;
use crate::platform::net::Stream;
use crate::ticks;

/// When the write buffer is empty and has a greater capacity than this, its memory is released.
const MAX_IDLE_BUFFER_BYTES: usize = 1 << 20;

/// The maximum interval between two pings. A busy connection needs no pings to show that it works,
/// but they also measure its round-trip time.
const MAX_PING_INTERVAL: Duration = Duration::from_secs(5);

/// An open connection, over which calls can be sent.
#[derive(Debug)]
pub(super) struct Connection {
    /// The member at the other end.
    pub(super) peer: Identity,
    /// The URL by which it was reached; empty for a reverse connection.
    pub(super) url: String,
    in_flight_limit: InFlightLimit,
    max_body_bytes: usize,
    state: Mutex<ConnectionState>,
    /// Wakes the task of the connection, because there is something to write, or the connection was
    /// closed.
    wake: Notify,
    has_received: AtomicBool,
}

#[derive(Debug, Default)]
struct ConnectionState {
    send_buffer: BytesMut,
    pending_calls: BTreeMap<u64, PendingCall>,
    /// The total length of the bodies of all pending calls.
    bytes: usize,
    last_id: u64,
    /// Whether the other side accepts no more calls.
    is_draining: bool,
    /// Why the connection has ended, if it has.
    end_error: Option<Arc<ConnectionError>>,
}

#[derive(Debug)]
struct PendingCall {
    answer: oneshot::Sender<Result<Bytes, CallError>>,
    length: usize,
    /// When the peer last reported that this call, or one before it, was still arriving.
    progressed_at: Option<Moment>,
}

/// Why a call was not sent.
#[derive(Debug)]
pub(super) enum NotSent {
    /// This connection has ended or accepts no more calls. Another connection may accept the call.
    ConnectionEnded,
    /// The call is refused, and would be refused on any other connection, too.
    Rejected(CallError),
}

/// A future that returns the result of a call. If it is dropped earlier, the call no longer counts
/// as pending.
#[derive(Debug)]
pub(super) struct PendingReply {
    connection: Arc<Connection>,
    id: u64,
    answer: oneshot::Receiver<Result<Bytes, CallError>>,
    is_answered: bool,
}

impl Connection {
    pub(super) fn new(
        peer: Identity,
        url: String,
        lane: Lane,
        limits: &TransportLimits,
    ) -> Connection {
        Connection {
            peer,
            url,
            in_flight_limit: limits.in_flight_limit_for(lane),
            max_body_bytes: limits.max_body_bytes_for(lane),
            state: Mutex::default(),
            wake: Notify::new(),
            has_received: AtomicBool::new(false),
        }
    }

    /// Whether the connection accepts calls.
    pub(super) fn is_open(&self) -> bool {
        let state = self.state.lock();
        state.end_error.is_none() && !state.is_draining
    }

    /// Whether any frame was received on this connection.
    pub(super) fn has_received(&self) -> bool {
        self.has_received.load(Ordering::Relaxed)
    }

    /// Sends a call. Fails if too many calls are pending, including those that were not written to
    /// the socket yet.
    pub(super) fn send(self: &Arc<Self>, method: u8, body: &[u8]) -> Result<PendingReply, NotSent> {
        let member = self.peer.member;
        let mut state = self.state.lock();
        if state.end_error.is_some() || state.is_draining {
            return Err(NotSent::ConnectionEnded);
        }
        let length = body.len();
        // Calls that were cancelled can still be in the send buffer.
        let bytes = state.bytes.max(state.send_buffer.len()) + length;
        if state.pending_calls.len() >= self.in_flight_limit.calls
            || bytes > self.in_flight_limit.bytes
        {
            return Err(NotSent::Rejected(CallError::Busy { member }));
        }
        let id = state.last_id + 1;
        frame::encode(
            &mut state.send_buffer,
            self.max_body_bytes,
            (FrameKind::Call, method, id),
            body,
        )
        .map_err(|_| {
            NotSent::Rejected(CallError::TooLong { member, length, max_bytes: self.max_body_bytes })
        })?;
        let (answer, receiver) = oneshot::channel();
        state.last_id = id;
        state.bytes += length;
        state.pending_calls.insert(id, PendingCall { answer, length, progressed_at: None });
        drop(state);
        self.wake.notify_one();
        Ok(PendingReply { connection: Arc::clone(self), id, answer: receiver, is_answered: false })
    }

    /// Closes the connection. All pending calls fail with this error.
    pub(super) fn close(&self, error: ConnectionError) {
        let error = Arc::new(error);
        let pending_calls = {
            let mut state = self.state.lock();
            if state.end_error.is_some() {
                return;
            }
            state.end_error = Some(Arc::clone(&error));
            state.send_buffer = BytesMut::new();
            state.bytes = 0;
            std::mem::take(&mut state.pending_calls)
        };
        for (_, it) in pending_calls {
            let lost = CallError::Lost { member: self.peer.member, source: Arc::clone(&error) };
            // Sending fails if the caller was cancelled.
            let _ = it.answer.send(Err(lost));
        }
        self.wake.notify_one();
    }

    fn take_pending_call(&self, id: u64) -> Option<PendingCall> {
        let mut state = self.state.lock();
        let pending_call = state.pending_calls.remove(&id)?;
        state.bytes -= pending_call.length;
        Some(pending_call)
    }

    /// Processes a frame from the other side.
    fn handle_frame(
        &self,
        frame: Frame,
        send_buffer: &mut BytesMut,
    ) -> Result<(), ConnectionError> {
        let member = self.peer.member;
        let answer = match frame.kind {
            FrameKind::Answer => Ok(frame.body),
            FrameKind::Failed => {
                Err(CallError::Failed { member, failure: decode_failure(&frame.body) })
            }
            FrameKind::Declined => Err(CallError::Declined { member }),
            FrameKind::Pong if frame.id == 0 => return Ok(()),
            FrameKind::Pong => {
                let now = Clock.monotonic();
                for (_, call) in self.state.lock().pending_calls.range_mut(frame.id..) {
                    call.progressed_at = Some(now);
                }
                return Ok(());
            }
            FrameKind::Ping => {
                frame::encode(
                    send_buffer,
                    self.max_body_bytes,
                    (FrameKind::Pong, 0, frame.id),
                    b"",
                )?;
                return Ok(());
            }
            FrameKind::Goodbye => {
                if let Some(refusal) = Refusal::from_json(&frame.body) {
                    return Err(ConnectionError::Refused(refusal));
                }
                self.state.lock().is_draining = true;
                return Ok(());
            }
            FrameKind::Call => return Err(FrameError::UnexpectedKind { kind: frame.kind }.into()),
        };
        // If there is no pending call with this ID, it was cancelled.
        if let Some(pending_call) = self.take_pending_call(frame.id) {
            let _ = pending_call.answer.send(answer);
        }
        Ok(())
    }

    /// If `send_buffer` is empty, fills it with the frames that were appended meanwhile. Returns
    /// true if the connection can be closed, because no more calls are accepted and all are
    /// answered.
    fn refill_or_end(&self, send_buffer: &mut BytesMut) -> bool {
        let mut state = self.state.lock();
        if state.end_error.is_some() {
            return true;
        }
        if send_buffer.is_empty() {
            if send_buffer.capacity() > MAX_IDLE_BUFFER_BYTES {
                *send_buffer = BytesMut::new();
            }
            std::mem::swap(send_buffer, &mut state.send_buffer);
        }
        state.is_draining && state.pending_calls.is_empty() && send_buffer.is_empty()
    }

    fn is_idle(&self) -> bool {
        self.unanswered_calls() == 0
    }

    /// The number of calls without an answer.
    pub(super) fn unanswered_calls(&self) -> usize {
        self.state.lock().pending_calls.len()
    }
}

impl PendingReply {
    /// Waits for the result until `limit` has passed since `start`, and since the call's last progress.
    pub(super) async fn within(
        &mut self,
        limit: Duration,
        mut start: Moment,
    ) -> Result<Bytes, CallError> {
        loop {
            let left = start.plus(limit).since(Clock.monotonic());
            if let Ok(result) = tokio::time::timeout(left, &mut *self).await {
                return result;
            }
            let (member, state) = (self.connection.peer.member, self.connection.state.lock());
            let progress = state.pending_calls.get(&self.id).and_then(|it| it.progressed_at);
            let timeout = CallError::Timeout { member, limit, was_sent: true };
            start = progress.filter(|it| *it > start).ok_or(timeout)?;
        }
    }
}

impl Future for PendingReply {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answer).poll(context));
        self.is_answered = true;
        Poll::Ready(answer.unwrap_or_else(|_| {
            let (member, source) =
                (self.connection.peer.member, Arc::new(ConnectionError::ClosedLocally));
            Err(CallError::Lost { member, source })
        }))
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if !self.is_answered {
            self.connection.take_pending_call(self.id);
        }
    }
}

/// What the task of a connection needs.
#[derive(Debug)]
pub(super) struct ConnectionTask {
    pub(super) stream: Stream,
    /// The first bytes after the handshake, which were received together with it.
    pub(super) received_bytes: Bytes,
    pub(super) activity: Arc<PeerActivity>,
    pub(super) clock: Clock,
    pub(super) silence_timeout: Duration,
    /// The connection is closed after this time without a call.
    pub(super) idle_timeout: Option<Duration>,
}

/// Exchanges frames until the connection ends, and returns the reason. The pending calls are not
/// completed here, but by [`Connection::close`].
pub(super) async fn run(connection: &Connection, task: ConnectionTask) -> ConnectionError {
    let activity = Arc::clone(&task.activity);
    let error =
        exchange_frames(connection, task).await.err().unwrap_or(ConnectionError::ClosedLocally);
    activity.traffic.record_connection_end(&error);
    error
}

async fn exchange_frames(
    connection: &Connection,
    mut task: ConnectionTask,
) -> Result<(), ConnectionError> {
    let (mut reader, mut writer) = task.stream.split();
    let (mut buffer, mut send_buffer) = (BytesMut::from(&task.received_bytes[..]), BytesMut::new());
    let ping_interval = ping_interval(task.silence_timeout);
    let mut timer = ticks::every(ping_interval);
    let mut last_received = task.clock.monotonic();
    let mut last_used = last_received;
    // The time of the unanswered ping, if any, and when the next one is due even if the connection
    // is not silent.
    let (mut ping_sent, mut ping_due) =
        (Some(last_received), last_received.plus(MAX_PING_INTERVAL));
    frame::encode(&mut send_buffer, connection.max_body_bytes, (FrameKind::Ping, 0, 0), b"")?;
    loop {
        while let Some(frame) = frame::decode(&mut buffer, connection.max_body_bytes)? {
            connection.has_received.store(true, Ordering::Relaxed);
            if (frame.kind, frame.id) == (FrameKind::Pong, 0)
                && let Some(ping_sent) = ping_sent.take()
            {
                task.activity.record_round_trip(task.clock.monotonic().since(ping_sent));
            }
            // A call that is still arriving uses the connection, even if its caller has given up.
            if frame.id != 0 {
                last_used = last_received;
            }
            connection.handle_frame(frame, &mut send_buffer)?;
        }
        if connection.refill_or_end(&mut send_buffer) {
            return Ok(());
        }
        frame::reserve_for_read(&mut buffer);
        tokio::select! {
            biased;
            written = writer.write(&send_buffer), if !send_buffer.is_empty() => match written? {
                0 => return Err(ConnectionError::ClosedByPeer),
                n => {
                    task.activity.traffic.add_sent(n);
                    send_buffer.advance(n);
                }
            },
            read = reader.read_buf(&mut buffer) => {
                let read = read?;
                if read == 0 {
                    frame::check_no_partial_frame(&buffer)?;
                    return Err(ConnectionError::ClosedByPeer);
                }
                task.activity.traffic.add_received(read);
                last_received = task.clock.monotonic();
                task.activity.record_received(last_received);
            }
            // Wakes up the loop, which then writes the buffer or ends.
            () = connection.wake.notified() => {}
            _ = timer.tick() => {
                let now = task.clock.monotonic();
                let silent_for = now.since(last_received);
                if silent_for >= task.silence_timeout {
                    return Err(ConnectionError::Silent(task.silence_timeout));
                }
                if !connection.is_idle() {
                    last_used = now;
                }
                if task.idle_timeout.is_some_and(|timeout| now.since(last_used) >= timeout) {
                    return Ok(());
                }
                // This compares with half of the interval, because a tick can come a little early,
                // and would not send a ping otherwise. While a long answer arrives, the peer hears only pings.
                if silent_for >= ping_interval / 2 || now >= ping_due || !buffer.is_empty() {
                    let head = (FrameKind::Ping, 0, 0);
                    frame::encode(&mut send_buffer, connection.max_body_bytes, head, b"")?;
                    ping_sent.get_or_insert(now);
                    ping_due = now.plus(MAX_PING_INTERVAL);
                }
            }
        }
    }
}

/// The interval of pings on a silent connection.
pub(super) fn ping_interval(silence_timeout: Duration) -> Duration {
    (silence_timeout / 4).max(Duration::from_millis(1))
}

/// Encodes a failure for the body of its frame: the code, then the text.
pub(super) fn encode_failure(failure: &CallFailure, max_body_bytes: usize) -> Vec<u8> {
    let mut body = failure.code.to_le_bytes().to_vec();
    let end =
        failure.detail.floor_char_boundary(max_body_bytes.saturating_sub(body.len()).min(4096));
    body.extend_from_slice(&failure.detail.as_bytes()[..end]);
    body
}

fn decode_failure(body: &[u8]) -> CallFailure {
    let (code, text) = body.split_first_chunk().unwrap_or((&[0, 0], body));
    CallFailure {
        code: u16::from_le_bytes(*code),
        detail: String::from_utf8_lossy(text).into_owned(),
    }
}

impl NotSent {
    /// Converts to the error of a call that must not be sent on any other connection.
    pub(super) fn into_call_error(self, member: MemberId) -> CallError {
        match self {
            NotSent::Rejected(error) => error,
            NotSent::ConnectionEnded => {
                CallError::Lost { member, source: Arc::new(ConnectionError::ClosedByPeer) }
            }
        }
    }
}
