//! Sends the responses of a watch stream in chunks. tonic would copy each response as a whole, and
//! keep a buffer of the largest size for as long as the stream lasts.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::http::HeaderMap;
use bytes::{BufMut, Bytes};
use futures_util::future::BoxFuture;
use hyper::body::{Body, Frame};
use prost::Message;
use tonic::Status;

use super::memory::StreamMemory;
use super::stream::WatchStream;
use crate::api::connection::Connection;
use crate::api::fairness::memory_budget::FLOOR_BYTES;
use crate::api::grpc::MESSAGE_HEADER_BYTES;
use crate::api_error::ApiError;
use crate::limits::Limit;
use crate::mvcc::ReadError;
use crate::replica::Replica;
use crate::watch::{EncodedEvents, EncodedWatchResponse};

type Events = VecDeque<EncodedEvents>;
/// Completes some events on another thread, and returns them as a chunk, with the remaining ones.
type Completion = BoxFuture<'static, Result<(Vec<u8>, Events), ApiError>>;

pub(super) struct WatchBody<R> {
    stream: WatchStream<R>,
    /// The rest of the response that is being sent.
    events: Events,
    completion: Option<Completion>,
    /// The error with which the stream ends after the current chunk.
    end: Option<Status>,
    has_ended: bool,
    connection: Connection,
    /// The memory for the next chunk, while the connection has much to send.
    chunk_memory: StreamMemory,
}

impl<R: Replica> WatchBody<R> {
    pub(super) fn new(stream: WatchStream<R>) -> WatchBody<R> {
        WatchBody {
            stream,
            events: Events::new(),
            completion: None,
            end: None,
            has_ended: false,
            connection: Connection::current(),
            chunk_memory: StreamMemory::None,
        }
    }

    /// Appends to a chunk until it is full. It may have content even if this is pending or fails.
    fn poll_fill(&mut self, cx: &mut Context<'_>, chunk: &mut Vec<u8>) -> Poll<Result<(), Status>> {
        while !Limit::WatchChunkBytes.is_reached_by(chunk.len()) {
            if let Some(completion) = &mut self.completion {
                let (bytes, events) = ready!(completion.as_mut().poll(cx))?;
                (self.completion, self.events) = (None, events);
                chunk.put_slice(&bytes);
                continue;
            }
            match self.events.front().map(EncodedEvents::complete) {
                Some(Some(bytes)) if Limit::UncopiedEventBytes.is_reached_by(bytes.len()) => break,
                Some(Some(bytes)) => {
                    if chunk.is_empty() {
                        chunk.reserve(Limit::WatchChunkBytes.get() + bytes.len());
                    }
                    chunk.put_slice(bytes);
                    self.events.pop_front();
                }
                Some(None) => self.start_completion(),
                None => {
                    self.events = Events::new();
                    let response = ready!(self.stream.poll_response(cx))?;
                    self.begin_message(response, chunk)?;
                }
            }
        }
        Poll::Ready(Ok(()))
    }

    fn begin_message(
        &mut self,
        response: EncodedWatchResponse,
        chunk: &mut Vec<u8>,
    ) -> Result<(), ApiError> {
        let head = response.without_events(self.stream.api.header(response.revision));
        let length = head.encoded_len()
            + response.events.iter().map(EncodedEvents::field_len).sum::<usize>();
        let prefix = u32::try_from(length).map_err(|_| ApiError::MessageTooLarge)?;
        let begins_long = response
            .events
            .first()
            .is_some_and(|it| it.field_len() >= Limit::UncopiedEventBytes.get());
        if !begins_long {
            chunk.reserve(MESSAGE_HEADER_BYTES + length.min(2 * Limit::WatchChunkBytes.get()));
        }
        chunk.put_u8(0);
        chunk.put_u32(prefix);
        head.encode_raw(chunk);
        self.events = response.events.into();
        Ok(())
    }

    /// The next event if it is so long that it is not copied into a chunk.
    fn take_long_event(&mut self) -> Option<Bytes> {
        let long = self
            .events
            .front()?
            .complete()
            .filter(|it| it.len() >= Limit::UncopiedEventBytes.get())?
            .clone();
        self.events.pop_front();
        Some(long)
    }

    fn start_completion(&mut self) {
        let (replica, mut events) =
            (Arc::clone(self.stream.api.replica()), std::mem::take(&mut self.events));
        let kept_view = self.stream.kept_view.clone();
        self.completion = Some(self.stream.api.watch_threads.run(move |cancellation| {
            let view = kept_view.and_then(|it| it.get(&cancellation));
            let view = view.unwrap_or_else(|| replica.read(|state| state.kv.detach(cancellation)));
            let mut chunk = Vec::new();
            // A larger chunk pays for the view and the change of threads.
            while chunk.len() < Limit::EventPieceBytes.get()
                && let Some(next) = events.front_mut()
            {
                let is_written =
                    next.write_next(&view, &mut chunk).map_err(|error| match error {
                        ReadError::Store(error) => error.into(),
                        ReadError::Compacted | ReadError::Future => ApiError::CompactedWhileSending,
                    })?;
                events.pop_front_if(|_| is_written);
            }
            Ok((chunk, events))
        }));
    }
}

impl<R: Replica> Body for WatchBody<R> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let this = &mut *self;
        if this.connection.unsent_bytes() > FLOOR_BYTES {
            this.chunk_memory.request(&this.stream.api.unsent_memory, Limit::WatchChunkBytes.get());
        }
        ready!(this.chunk_memory.poll(cx));
        // hyper asks for the next chunk only when the client has room for it.
        if !this.events.is_empty() {
            this.stream.note_progress();
        }
        // The chunk is charged by its real size when it is returned.
        let _chunk_memory = std::mem::take(&mut this.chunk_memory);
        let mut chunk = Vec::new();
        if self.end.is_none()
            && let Poll::Ready(Err(status)) = self.poll_fill(cx, &mut chunk)
        {
            self.end = Some(status);
        }
        if !chunk.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        if let Some(long) = self.take_long_event() {
            return Poll::Ready(Some(Ok(Frame::data(long))));
        }
        let Some(status) = self.end.take() else { return Poll::Pending };
        self.has_ended = true;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }
}
