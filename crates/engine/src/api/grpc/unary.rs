//! Handles the most frequent unary calls without tonic, which is faster.
//!
//! tonic treats each call as a stream of messages in both directions, for which it needs buffers
//! and state. They are not needed for a request that arrives in a single frame, nor for its
//! response. tonic handles all other requests, including malformed ones. It then gets the whole
//! body, with the frame that was already read here.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::{HeaderMap, HeaderValue, Request, Response};
use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::api::clients::Client;
use crate::api::grpc::MESSAGE_HEADER_BYTES;
use crate::api::metrics::Metrics;
use crate::api_error::ApiError;

/// A request whose first frame was read.
pub(in crate::api) enum UnaryRequest<Q> {
    /// The whole request was in that frame.
    Decoded(HeaderMap, Q),
    /// tonic has to handle the request. The body is complete.
    ForTonic(Box<Request<ReplayedBody>>),
}

/// Decodes a request if it is complete in its first frame and not longer than `max_bytes`. Counts
/// its bytes only in this case. Otherwise they are counted when tonic reads the body.
pub(in crate::api) async fn decode_request<Q: Message + Default>(
    request: Request<Incoming>,
    max_bytes: usize,
    metrics: &Metrics,
) -> UnaryRequest<Q> {
    let (head, mut body) = request.into_parts();
    let for_tonic = |head, first_frame, body| {
        let request = Request::from_parts(head, ReplayedBody { first_frame, body });
        UnaryRequest::ForTonic(Box::new(request))
    };

    if head.headers.contains_key("grpc-encoding") {
        return for_tonic(head, None, body);
    }
    let first_frame = match body.frame().await {
        Some(Ok(frame)) => frame,
        // The body reports its end again when tonic reads it.
        None => return for_tonic(head, None, body),
        Some(Err(error)) => return for_tonic(head, Some(Err(error)), body),
    };

    if body.is_end_stream()
        && let Some(message) =
            first_frame.data_ref().and_then(|data| single_message(data, max_bytes))
        && let length = message.len() as u64
        && let Ok(message) = Q::decode(message)
    {
        metrics.received_bytes.inc_by(length);
        Client::current().count_received(length);
        return UnaryRequest::Decoded(head.headers, message);
    }

    for_tonic(head, Some(Ok(first_frame)), body)
}

/// The message in `data`, if `data` is exactly one uncompressed message of at most `max_bytes`.
fn single_message(data: &Bytes, max_bytes: usize) -> Option<Bytes> {
    let [compressed, length @ ..] = *data.first_chunk::<MESSAGE_HEADER_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes(length)).ok()?;
    let is_whole =
        compressed == 0 && length <= max_bytes && data.len() == MESSAGE_HEADER_BYTES + length;
    is_whole.then(|| data.slice(MESSAGE_HEADER_BYTES..))
}

/// A request body whose first frame was already read. It returns this frame again, and then the
/// others.
pub(in crate::api) struct ReplayedBody {
    first_frame: Option<Result<Frame<Bytes>, hyper::Error>>,
    body: Incoming,
}

impl hyper::body::Body for ReplayedBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match self.first_frame.take() {
            Some(first_frame) => Poll::Ready(Some(first_frame)),
            None => Poll::Ready(ready!(Pin::new(&mut self.body).poll_frame(context))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.first_frame.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

/// Encodes the result of a call as an HTTP response, and counts the bytes of its message.
pub(in crate::api) fn encode_response<A: Message>(
    result: Result<tonic::Response<A>, Status>,
    metrics: &Metrics,
) -> Response<Body> {
    let (_, message, extensions) = match result {
        Ok(response) => response.into_parts(),
        Err(status) => return status.into_http(),
    };

    let length = message.encoded_len();
    let Ok(prefix) = u32::try_from(length) else {
        return Status::from(ApiError::MessageTooLarge).into_http();
    };
    metrics.sent_bytes.inc_by(u64::from(prefix));
    Client::current().count_sent(u64::from(prefix));

    let mut data = BytesMut::with_capacity(MESSAGE_HEADER_BYTES + length);
    data.put_u8(0);
    data.put_u32(prefix);
    // This cannot fail, because the buffer grows.
    let _ = message.encode(&mut data);

    let body = SingleMessageBody { data: Some(data.freeze()), ended: false };
    let mut response = Response::new(Body::new(body));
    *response.extensions_mut() = extensions;
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert("content-type", kind);
    response
}

/// The body of a successful response: one message, and trailers with the status OK.
struct SingleMessageBody {
    data: Option<Bytes>,
    ended: bool,
}

impl hyper::body::Body for SingleMessageBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.data.take() {
            Some(data) => Some(Frame::data(data)),
            None if self.ended => None,
            None => {
                self.ended = true;
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert("grpc-status", HeaderValue::from_static("0"));
                Some(Frame::trailers(trailers))
            }
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_uncompressed_message_within_the_limit_is_handled_without_tonic() {
        let frame = |bytes: &'static [u8]| single_message(&Bytes::from_static(bytes), 3);
        assert_eq!(frame(b"\0\0\0\0\x03abc").as_deref(), Some(&b"abc"[..]));
        assert_eq!(frame(b"\0\0\0\0\0").as_deref(), Some(&b""[..]));

        for other in [
            &b""[..],
            b"\0\0\0\0",
            b"\x01\0\0\0\x03abc",
            b"\0\0\0\0\x03ab",
            b"\0\0\0\0\x02abc",
            b"\0\0\0\0\x04abcd",
            b"\0\xff\xff\xff\xff",
        ] {
            assert_eq!(frame(other), None, "{other:?}");
        }
    }
}
