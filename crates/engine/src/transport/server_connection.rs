//! A connection from a peer, on the side that answers the calls. A single task reads the calls,
//! runs the futures of the [`PeerService`] and writes their results.
//!
//! The task keeps reading while calls are running, so that pings are answered in time. If too many
//! calls are running, further ones are declined. The task stops reading only if the other side does
//! not read its results.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::FutureExt;
use futures_util::stream::{FuturesOrdered, FuturesUnordered, StreamExt};
use quorate_io::clock::Clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use super::activity::PeerActivity;
use super::error::{CallFailure, ConnectionError};
use super::frame::{self, Frame, FrameError, FrameKind};
use super::handshake::{Handshake, Refusal};
use super::{Lane, PeerService, TransportLimits, client_connection};
use crate::platform::net::Stream;
use crate::platform::{self, InjectedBug};
use crate::ticks;

/// If more bytes than this wait to be read by the other side, no more frames are read.
const MAX_UNSENT_BYTES: usize = 8 << 20;
/// The failure code for a result that is too long to be sent. It is the only code that the
/// transport defines itself.
const ANSWER_TOO_LONG: u16 = u16::MAX;

/// The running calls of a connection.
enum RunningCalls<F: Future> {
    Concurrent(FuturesUnordered<F>),
    InOrder(FuturesOrdered<F>),
}

impl<F: Future> RunningCalls<F> {
    fn push(&mut self, call: F) {
        match self {
            RunningCalls::Concurrent(calls) => calls.push(call),
            RunningCalls::InOrder(calls) => calls.push_back(call),
        }
    }

    fn len(&self) -> usize {
        match self {
            RunningCalls::Concurrent(calls) => calls.len(),
            RunningCalls::InOrder(calls) => calls.len(),
        }
    }

    async fn next(&mut self) -> Option<F::Output> {
        match self {
            RunningCalls::Concurrent(calls) => calls.next().await,
            RunningCalls::InOrder(calls) => calls.next().await,
        }
    }
}

/// A finished call that has not been answered yet.
struct FinishedCall {
    id: u64,
    length: usize,
    result: Result<Bytes, CallFailure>,
}

/// What the task of a connection needs.
pub(super) struct ConnectionTask<'a> {
    pub(super) handshake: Handshake,
    pub(super) limits: &'a TransportLimits,
    pub(super) clock: Clock,
    pub(super) activity: &'a PeerActivity,
    pub(super) stopping: watch::Receiver<bool>,
}

/// Answers calls until the connection ends, and returns the reason.
pub(super) async fn run<D: PeerService>(
    service: &D,
    task: ConnectionTask<'_>,
    stream: Stream,
    received_bytes: Bytes,
) -> ConnectionError {
    let ConnectionTask { handshake, activity, .. } = task;
    let Err(error) = exchange_frames(service, task, stream, received_bytes).await;
    activity.traffic.record_connection_end(&error);
    if matches!(error, ConnectionError::ClosedByPeer | ConnectionError::Io(_)) {
        service.on_disconnected(&handshake);
    }
    error
}

async fn exchange_frames<D: PeerService>(
    service: &D,
    mut task: ConnectionTask<'_>,
    mut stream: Stream,
    received_bytes: Bytes,
) -> Result<Infallible, ConnectionError> {
    let ConnectionTask { handshake, limits, clock, activity, ref mut stopping } = task;
    let (in_flight_limit, max_body) =
        (limits.in_flight_limit_for(handshake.lane), limits.max_body_bytes_for(handshake.lane));
    let silence_timeout =
        handshake.silence_timeout.max(limits.silence_timeout).min(limits.silence_timeout * 16);
    let (mut reader, mut writer) = stream.split();
    let (mut buffer, mut send_buffer) = (BytesMut::from(&received_bytes[..]), BytesMut::new());
    let mut running_calls = match handshake.lane {
        Lane::Append => RunningCalls::InOrder(FuturesOrdered::new()),
        Lane::Calls | Lane::Bulk | Lane::Reverse => {
            RunningCalls::Concurrent(FuturesUnordered::new())
        }
    };
    let call = |method, id, body: Bytes| async move {
        let length = body.len();
        FinishedCall { id, length, result: service.call(&handshake, method, body).await }
    };
    let mut bytes = 0;
    let mut is_stopping = false;
    let mut timer = ticks::every(tick_interval(limits));
    let mut last_received = clock.monotonic();
    let mut last_reported = last_received;
    loop {
        while send_buffer.len() < MAX_UNSENT_BYTES
            && let Some(Frame { kind, method, id, body }) = frame::decode(&mut buffer, max_body)?
        {
            match kind {
                FrameKind::Call
                    if is_stopping
                        || running_calls.len() >= in_flight_limit.calls
                        || bytes + body.len() > in_flight_limit.bytes =>
                {
                    activity.traffic.add_failed_receive();
                    frame::encode(&mut send_buffer, max_body, (FrameKind::Declined, 0, id), b"")?;
                }
                FrameKind::Call => {
                    bytes += body.len();
                    running_calls.push(call(method, id, body));
                }
                FrameKind::Ping => {
                    frame::encode(&mut send_buffer, max_body, (FrameKind::Pong, 0, id), b"")?;
                }
                FrameKind::Pong => {}
                kind => return Err(FrameError::UnexpectedKind { kind }.into()),
            }
        }
        // The results of all calls that have finished by now are sent with one write.
        while send_buffer.len() < MAX_UNSENT_BYTES
            && let Some(Some(finished)) = running_calls.next().now_or_never()
        {
            bytes -= finished.length;
            encode_result(&mut send_buffer, max_body, finished)?;
        }
        frame::reserve_for_read(&mut buffer);
        if send_buffer.is_empty() && send_buffer.capacity() > MAX_UNSENT_BYTES {
            send_buffer = BytesMut::new();
        }
        tokio::select! {
            biased;
            written = writer.write(&send_buffer), if !send_buffer.is_empty() => match written? {
                0 => return Err(ConnectionError::ClosedByPeer),
                n => {
                    activity.traffic.add_sent(n);
                    send_buffer.advance(n);
                }
            },
            read = reader.read_buf(&mut buffer), if send_buffer.len() < MAX_UNSENT_BYTES => {
                let read = read?;
                if read == 0 {
                    frame::check_no_partial_frame(&buffer)?;
                    return Err(ConnectionError::ClosedByPeer);
                }
                activity.traffic.add_received(read);
                last_received = clock.monotonic();
                activity.record_received(last_received);
            }
            Some(finished) = running_calls.next(),
                if running_calls.len() > 0 && send_buffer.len() < MAX_UNSENT_BYTES =>
            {
                bytes -= finished.length;
                encode_result(&mut send_buffer, max_body, finished)?;
            }
            // The other side closes the connection when all its calls are answered.
            () = async { drop(stopping.wait_for(|it| *it).await) }, if !is_stopping => {
                is_stopping = true;
                frame::encode(&mut send_buffer, max_body, (FrameKind::Goodbye, 0, 0), b"")?;
            }
            _ = timer.tick() => {
                if clock.monotonic().since(last_received) >= silence_timeout {
                    return Err(ConnectionError::Silent(silence_timeout));
                }
                if std::mem::replace(&mut last_reported, last_received) < last_received {
                    report_progress(&buffer, &mut send_buffer)?;
                }
                if let Err(refusal) = service.authorize(&handshake) {
                    return Err(send_refusal(&mut writer, refusal, max_body, send_buffer));
                }
            }
        }
    }
}

/// Progress has to be reported well within the time limits of calls, however long the election timeout is.
fn tick_interval(limits: &TransportLimits) -> Duration {
    client_connection::ping_interval(limits.silence_timeout).min(Duration::from_secs(2))
}

/// Tells the other side that a call is still arriving. Its pings wait behind that call, so it would
/// hear nothing otherwise.
fn report_progress(received: &[u8], send_buffer: &mut BytesMut) -> Result<(), FrameError> {
    match frame::partial_frame_id(received) {
        Some(id) if !platform::is_injected(InjectedBug::ProgressNotReported) => {
            frame::encode(send_buffer, 0, (FrameKind::Pong, 0, id), b"")
        }
        _ => Ok(()),
    }
}

fn encode_result(
    send_buffer: &mut BytesMut,
    max_body_bytes: usize,
    finished: FinishedCall,
) -> Result<(), FrameError> {
    let FinishedCall { id, result, .. } = finished;
    let result = result.and_then(|body| {
        frame::encode(send_buffer, max_body_bytes, (FrameKind::Answer, 0, id), &body)
            .map_err(|error| CallFailure { code: ANSWER_TOO_LONG, detail: error.to_string() })
    });
    let Err(failure) = result else { return Ok(()) };
    frame::encode(
        send_buffer,
        max_body_bytes,
        (FrameKind::Failed, 0, id),
        &client_connection::encode_failure(&failure, max_body_bytes),
    )
}

/// Sends the reason for closing the connection, if this is possible without waiting.
fn send_refusal(
    writer: &mut (impl AsyncWriteExt + Unpin),
    refusal: Refusal,
    max_body_bytes: usize,
    mut send_buffer: BytesMut,
) -> ConnectionError {
    if frame::encode(
        &mut send_buffer,
        max_body_bytes,
        (FrameKind::Goodbye, 0, 0),
        &refusal.to_json(),
    )
    .is_ok()
    {
        // If this fails, the other member gets the same refusal when it connects again.
        let _ = writer.write_all(&send_buffer).now_or_never();
        let _ = writer.shutdown().now_or_never();
    }
    ConnectionError::Refused(refusal)
}
