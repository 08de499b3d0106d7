//! Turns the response of a gRPC call into JSON.
//!
//! ```text
//! one response   {"header":…}                      an error   {"code":5,"message":"…"}
//! in a stream    {"result":{"header":…}}, a line each         {"error":{"code":5,"message":"…"}}
//! ```

use std::convert::Infallible;
use std::sync::Arc;

use axum::http::{HeaderValue, Response, StatusCode, header};
use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::json;
use tonic::body::Body;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::watch_lines::watch_lines;
use crate::api::fairness::charged_body::Prepaid;
use crate::api::fairness::memory_budget::MemoryBudget;
use crate::api::kv::large_response::MessageLength;
use crate::api_error::ApiError;
use crate::platform::threads;

/// A message, its decoded form and its JSON text together take about this many times its length.
const MEMORY_PER_MESSAGE_BYTE: usize = 4;
/// A longer message is translated on another thread.
pub(super) const MAX_QUICK_MESSAGE_BYTES: usize = 256 << 10;

/// Translates the response of a method. A stream is translated while it is sent.
pub(super) async fn to_json_response(
    response: Response<Body>,
    method: &MethodDescriptor,
    budget: &MemoryBudget,
) -> Result<Response<Body>, Status> {
    let refusal = Status::from_header_map(response.headers()).filter(|it| it.code() != Code::Ok);
    let memory = match response.extensions().get::<MessageLength>().copied() {
        Some(MessageLength(it)) => Some(
            budget
                .reserve(it * MEMORY_PER_MESSAGE_BYTE)
                .await
                .map_err(|_| ApiError::JsonTooLarge)?,
        ),
        None => None,
    };
    let (kind, body) = (method.output(), response.into_body());
    match (refusal, method.is_server_streaming()) {
        (Some(status), false) => Err(status),
        (Some(status), true) => {
            Ok(json_response(status.code(), Body::new(Full::new(error_line(&status)))))
        }
        (None, false) => {
            let json = translate_all(body, kind).next().await.transpose()?;
            let json = json.ok_or_else(|| Status::internal("the call ended without a response"))?;
            let mut response = json_response(Code::Ok, Body::new(Full::new(Bytes::from(json))));
            if let Some(memory) = memory {
                response.extensions_mut().insert(Prepaid(Arc::new(memory)));
            }
            Ok(response)
        }
        (None, true) => {
            let mut messages = if kind.name() == "WatchResponse" {
                watch_lines(body, kind, budget.clone())
            } else {
                translate_all(body, kind).map_ok(|it| result_line(&it)).boxed()
            };
            // The HTTP status waits for the first message, because clients decide by it whether to
            // try another member. Patroni takes 200 without a TTL for an expired lease.
            let Some(first) = messages.next().await else {
                return Ok(json_response(Code::Ok, Body::empty()));
            };
            let code = first.as_ref().err().map_or(Code::Ok, Status::code);
            // Each line is one chunk of HTTP/1, because some clients parse chunk by chunk.
            let lines = stream::iter([first])
                .chain(messages)
                .map(|it| it.unwrap_or_else(|it| error_line(&it)));
            let frames = lines.map(|it| Ok::<_, Infallible>(Frame::data(it)));
            Ok(json_response(code, Body::new(StreamBody::new(frames))))
        }
    }
}

pub(super) fn error_response(status: &Status) -> Response<Body> {
    json_response(status.code(), Body::new(error_json(status).to_string()))
}

pub(super) fn result_line(json: &[u8]) -> Bytes {
    [b"{\"result\":", json, b"}\n"].concat().into()
}

pub(super) fn error_line(status: &Status) -> Bytes {
    format!("{}\n", json!({ "error": error_json(status) })).into()
}

fn translate_all(
    body: Body,
    kind: MessageDescriptor,
) -> BoxStream<'static, Result<Vec<u8>, Status>> {
    let messages =
        Streaming::new_response(BytesDecoder, body, StatusCode::OK, None, Some(usize::MAX));
    messages.then(move |it| translate(kind.clone(), it)).boxed()
}

fn error_json(status: &Status) -> serde_json::Value {
    json!({ "code": i32::from(status.code()), "message": status.message() })
}

fn json_response(code: Code, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = http_status(code);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// grpc-gateway's `HTTPStatusFromCode`.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}

pub(super) async fn translate(
    kind: MessageDescriptor,
    message: Result<Bytes, Status>,
) -> Result<Vec<u8>, Status> {
    let message = message?;
    if message.len() <= MAX_QUICK_MESSAGE_BYTES {
        return to_json(kind, message);
    }
    threads::run_blocking(|| to_json(kind, message)).await.ok_or(ApiError::Stopped)?
}

fn to_json(kind: MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Status> {
    let message =
        DynamicMessage::decode(kind, message).map_err(|it| Status::internal(it.to_string()))?;
    let mut json = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().use_proto_field_name(true);
    let written = message.serialize_with_options(&mut json, &options);
    written.map_err(|it| Status::internal(it.to_string()))?;
    Ok(json.into_inner())
}

/// Takes each message as it is.
struct BytesDecoder;

impl Decoder for BytesDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(bytes.copy_to_bytes(bytes.remaining())))
    }
}
