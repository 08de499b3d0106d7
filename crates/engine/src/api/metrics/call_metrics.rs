//! Counts each gRPC call with its status code and duration, and the bytes of its messages. A
//! streaming call has its status code in the trailers of the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use prometheus::IntCounter;
use quorate_io::clock::{Clock, Moment};
use tonic::{Code, Status};

use super::Metrics;
use crate::api::clients::Client;
use crate::api::grpc::MESSAGE_HEADER_BYTES;

/// Measures the duration of a call, and counts its end once. If it is dropped before
/// [`CallTimer::finish`], the call counts as cancelled, because the client has gone away.
pub(in crate::api) struct CallTimer {
    metrics: Arc<Metrics>,
    /// The position of the method in `methods::ALL`.
    method: usize,
    /// `None` for a call that is only counted.
    begun: Option<Moment>,
    is_counted: bool,
}

impl CallTimer {
    /// Begins to measure a call. Its duration is recorded only if `is_timed`.
    pub(in crate::api) fn new(metrics: Arc<Metrics>, method: usize, is_timed: bool) -> CallTimer {
        CallTimer { metrics, method, begun: is_timed.then(|| Clock.monotonic()), is_counted: false }
    }

    /// Counts the end of the call with this status code. After the first time, this has no effect.
    pub(in crate::api) fn finish(&mut self, code: Code) {
        if !self.is_counted {
            self.is_counted = true;
            let took = self.begun.map(|begun| Clock.monotonic().since(begun));
            self.metrics.count_call_end(self.method, code, took);
        }
    }
}

impl Drop for CallTimer {
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}

/// Counts the bytes of the gRPC messages in a body, without their headers. The body may arrive in
/// pieces of any size.
#[derive(Debug, Default)]
struct MessageByteCounter {
    header: [u8; MESSAGE_HEADER_BYTES],
    /// The number of bytes of the current header that have arrived.
    header_read: usize,
    /// The number of bytes of the current message that are still to come.
    message_left: usize,
}

impl MessageByteCounter {
    /// How many bytes of this piece belong to messages.
    fn count(&mut self, mut piece: &[u8]) -> u64 {
        let mut bytes = 0;
        while !piece.is_empty() {
            if self.message_left > 0 {
                let read = self.message_left.min(piece.len());
                self.message_left -= read;
                bytes += read as u64;
                piece = &piece[read..];
                continue;
            }

            let missing = MESSAGE_HEADER_BYTES - self.header_read;
            let (read, rest) = piece.split_at(piece.len().min(missing));
            self.header[self.header_read..][..read.len()].copy_from_slice(read);
            self.header_read += read.len();
            piece = rest;

            if self.header_read == MESSAGE_HEADER_BYTES {
                let [_, length @ ..] = self.header;
                self.message_left =
                    usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.header_read = 0;
            }
        }
        bytes
    }
}

/// A body that counts the bytes of its gRPC messages while it is read, in the metrics and for the
/// client that was [current](Client::current) when it was made.
pub(in crate::api) struct MessageCountingBody<B> {
    body: B,
    counter: MessageByteCounter,
    bytes: IntCounter,
    client: Client,
    count_for_client: fn(&Client, u64),
}

impl<B> MessageCountingBody<B> {
    pub(in crate::api) fn of_request(body: B, metrics: &Metrics) -> MessageCountingBody<B> {
        MessageCountingBody::new(body, &metrics.received_bytes, Client::count_received)
    }

    pub(in crate::api) fn of_response(body: B, metrics: &Metrics) -> MessageCountingBody<B> {
        MessageCountingBody::new(body, &metrics.sent_bytes, Client::count_sent)
    }

    fn new(body: B, bytes: &IntCounter, count_for_client: fn(&Client, u64)) -> Self {
        let counter = MessageByteCounter::default();
        let client = Client::current();
        MessageCountingBody { body, counter, bytes: bytes.clone(), client, count_for_client }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MessageCountingBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let bytes = self.counter.count(data);
            self.bytes.inc_by(bytes);
            (self.count_for_client)(&self.client, bytes);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a streaming response. When it ends, the call is counted with the status code in its
/// trailers.
pub(in crate::api) struct CallCountingBody {
    body: MessageCountingBody<tonic::body::Body>,
    call: CallTimer,
}

impl CallCountingBody {
    pub(in crate::api) fn new(body: tonic::body::Body, call: CallTimer) -> CallCountingBody {
        CallCountingBody { body: MessageCountingBody::of_response(body, &call.metrics), call }
    }
}

impl Body for CallCountingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // A stream does its work while its body is read.
        let client = self.body.client.clone();
        let frame = ready!(client.sync_scope(|| Pin::new(&mut self.body).poll_frame(context)));

        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    let status = Status::from_header_map(trailers);
                    self.call.finish(status.map_or(Code::Ok, |status| status.code()));
                }
            }
            Some(Err(status)) => self.call.finish(status.code()),
            None => self.call.finish(Code::Ok),
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_bytes_are_counted_without_headers_in_pieces_of_any_size() {
        let stream = b"\0\0\0\0\x03abc\0\0\0\0\0\x01\0\0\x01\0";
        let stream = [&stream[..], &[7; 256]].concat();
        for size in 1..stream.len() {
            let mut counter = MessageByteCounter::default();
            let bytes: u64 = stream.chunks(size).map(|piece| counter.count(piece)).sum();
            assert_eq!(bytes, 3 + 256, "in pieces of {size}");
        }
    }
}
