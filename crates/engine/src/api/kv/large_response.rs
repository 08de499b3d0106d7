//! Sends one large gRPC message while its values are still being read.
//!
//! ```text
//! a read thread encodes a chunk ──> a task, which detects a stalled client ──> the response's body
//! ```
//!
//! tonic can send only complete messages. So a service returns an empty one, with a
//! [`LargeResponse`] among its extensions, and the dispatcher exchanges the body.

use std::sync::Arc;

use axum::http::{self, HeaderMap};
use bytes::Bytes;
use futures_util::stream::poll_fn;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tonic::body::Body;
use tonic::{Response, Status};

use crate::api::connection::Connection;
use crate::api::fairness::charged_body::Prepaid;
use crate::api::fairness::memory_budget::{Reservation, STALL_TIMEOUT};
use crate::api::fairness::read_threads::ReadThreads;
use crate::api::grpc::MESSAGE_HEADER_BYTES;
use crate::api_error::ApiError;
use crate::apply::ResponseEncoder;
use crate::limits::Limit;
use crate::platform::locks::Mutex;

/// The memory of the eight chunks between the encoder and the socket.
pub(in crate::api) const BUFFER_BYTES: usize = 2 << 20;
/// The part of a response that is read at once, before its size is known.
pub(in crate::api) const SMALL_RESPONSE_BYTES: usize = 128 << 10;

/// A message that is being encoded. Dropping it ends that.
#[derive(Clone, Debug)]
pub(in crate::api) struct LargeResponse {
    length: u32,
    frames: Arc<Mutex<mpsc::Receiver<Frame<Bytes>>>>,
    memory: Prepaid,
}

impl LargeResponse {
    /// Begins to encode a message, and returns an empty response that carries it.
    pub(in crate::api) fn start<T: Default>(
        encoder: ResponseEncoder,
        threads: ReadThreads,
        memory: Reservation,
    ) -> Result<Response<T>, ApiError> {
        let length =
            u32::try_from(encoder.remaining_bytes()).map_err(|_| ApiError::MessageTooLarge)?;
        let (sender, frames) = mpsc::channel(1);
        memory.resize(memory.amount().max(encoder.remaining_bytes().min(BUFFER_BYTES)));
        let memory = Prepaid(Arc::new(memory));
        let large =
            LargeResponse { length, frames: Arc::new(Mutex::new(frames)), memory: memory.clone() };

        tokio::spawn(Connection::current().scope(async move {
            let sent = send_message(length, encoder, &threads, &sender).await;
            drop(memory);
            if let Err(status) = &sent
                && !sender.is_closed()
            {
                tracing::warn!(length, reason = status.message(), "a large response was ended");
            }

            let mut trailers = HeaderMap::new();
            // Our own texts are valid in a header, and sending fails only if the client is gone.
            let _ = sent.err().unwrap_or_else(|| Status::ok("")).add_header(&mut trailers);
            let _ = sender.send(Frame::trailers(trailers)).await;
        }));

        let mut response = Response::new(T::default());
        response.extensions_mut().insert(large);
        Ok(response)
    }

    fn into_body(self) -> Body {
        let frames = self.frames;
        let frames = poll_fn(move |context| {
            frames.lock().poll_recv(context).map(|frame| frame.map(Ok::<_, Status>))
        });
        Body::new(StreamBody::new(frames))
    }

    /// Gives a response the body of its large message. Returns false if it has none.
    pub(in crate::api) fn exchange_body(response: &mut http::Response<Body>) -> bool {
        let Some(large) = response.extensions_mut().remove::<LargeResponse>() else { return false };

        let length = large.length;
        response.extensions_mut().insert(large.memory.clone());
        *response.body_mut() = large.into_body();
        response.extensions_mut().insert(MessageLength(length as usize));
        true
    }

    /// The whole message of a response, for a caller within this process.
    pub(in crate::api) async fn complete<T: Message + Default>(
        mut response: Response<T>,
    ) -> Result<T, Status> {
        let Some(large) = response.extensions_mut().remove::<LargeResponse>() else {
            return Ok(response.into_inner());
        };

        let expected = MESSAGE_HEADER_BYTES + large.length as usize;
        let body = large.into_body().collect().await?;
        let status = body.trailers().and_then(Status::from_header_map);
        if let Some(status) = status
            && status.code() != tonic::Code::Ok
        {
            return Err(status);
        }

        let bytes = body.to_bytes();
        if bytes.len() != expected {
            return Err(ApiError::StorageFailed.into());
        }
        T::decode(bytes.slice(MESSAGE_HEADER_BYTES..)).map_err(|_| ApiError::StorageFailed.into())
    }
}

/// The extension of an HTTP response whose message is large.
#[derive(Clone, Copy, Debug)]
pub(in crate::api) struct MessageLength(pub(in crate::api) usize);

/// Ends the message if its client reads nothing for [`STALL_TIMEOUT`], even if no other response
/// needs the memory, because it also keeps compacted records on disk.
async fn send_message(
    length: u32,
    mut encoder: ResponseEncoder,
    threads: &ReadThreads,
    sender: &mpsc::Sender<Frame<Bytes>>,
) -> Result<(), Status> {
    let mut chunk = Bytes::from([&[0][..], &length.to_be_bytes()].concat());
    loop {
        // A large value is sent in pieces, so that a slow client is not taken for a stalled one.
        while !chunk.is_empty() {
            let piece_bytes = chunk.len().min(2 * Limit::ResponseChunkBytes.get());
            let piece = Frame::data(chunk.split_to(piece_bytes));
            sender.send_timeout(piece, STALL_TIMEOUT).await.map_err(|_| {
                Status::aborted(format!(
                    "the client read nothing of the response for {STALL_TIMEOUT:?}"
                ))
            })?;
        }

        if encoder.remaining_bytes() == 0 {
            return Ok(());
        }
        if let Some(ready) = encoder.take_ready_chunk().map_err(ApiError::from)? {
            chunk = ready;
            continue;
        }

        let encode = move |_| {
            let next =
                encoder.next_chunk(Limit::ResponseChunkBytes.get()).map_err(ApiError::from)?;
            Ok((next, encoder))
        };
        (chunk, encoder) = threads.run(encode).await?;
        Limit::ResponseChunkBytes.count_path(encoder.remaining_bytes() > 0);
    }
}
