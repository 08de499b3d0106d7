//! Turns a body of JSON objects into a body of gRPC messages, while it arrives.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde_json::Value;
use tonic::Status;
use tonic::body::Body;

use crate::api::grpc::MESSAGE_HEADER_BYTES;

/// How long a client may take to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The deepest nesting of objects and arrays. A nested transaction takes three levels.
const MAX_DEPTH: usize = 64;

/// Reads the requests of one call.
pub(super) struct RequestReader {
    body: Incoming,
    /// The bytes that have arrived after the last complete request.
    unread: Bytes,
    descriptor: MessageDescriptor,
    max_json_bytes: usize,
}

impl RequestReader {
    pub(super) fn new(
        body: Incoming,
        descriptor: MessageDescriptor,
        max_message_bytes: usize,
    ) -> RequestReader {
        // Base64 and the names of the fields make JSON longer than protobuf.
        let max_json_bytes = max_message_bytes.saturating_mul(2);
        RequestReader { body, unread: Bytes::new(), descriptor, max_json_bytes }
    }

    /// Reads the first request at once, so that its errors get an HTTP status. An empty body counts
    /// as `{}`. Further requests are passed on if the call is a stream, and ignored otherwise.
    pub(super) async fn into_grpc_body(mut self, is_stream: bool) -> Result<Body, Status> {
        let first = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, async {
            let json = self.next_object().await?;
            // hyper notices that a client has left only once the whole body is read.
            while !is_stream && matches!(self.body.frame().await, Some(Ok(_))) {}
            self.to_grpc_message(json.as_deref().unwrap_or(b"{}"))
        });
        let too_slow = |_| Status::deadline_exceeded("the request's body did not arrive in time");
        let first = first.await.map_err(too_slow)??;
        if !is_stream {
            return Ok(Body::new(Full::new(first)));
        }
        let rest = stream::try_unfold(self, |mut reader| async move {
            let Some(json) = reader.next_object().await? else { return Ok(None) };
            Ok::<_, Status>(Some((reader.to_grpc_message(&json)?, reader)))
        });
        Ok(Body::new(StreamBody::new(stream::iter([Ok(first)]).chain(rest).map_ok(Frame::data))))
    }

    /// The text of the next request; `None` at the end of the body.
    async fn next_object(&mut self) -> Result<Option<Vec<u8>>, Status> {
        let (mut json, mut scanner) = (Vec::new(), ObjectScanner::default());
        loop {
            let end = scanner.find_end(&self.unread)?;
            json.put(self.unread.split_to(end.unwrap_or(self.unread.len())));
            if json.len() > self.max_json_bytes {
                let text = format!("the request is longer than {} bytes", self.max_json_bytes);
                return Err(Status::resource_exhausted(text));
            }
            if end.is_some() {
                return Ok(Some(json));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => self.unread = frame.into_data().unwrap_or_default(),
                None if scanner.depth == 0 => return Ok(None),
                None | Some(Err(_)) => return Err(Status::invalid_argument("unexpected EOF")),
            }
        }
    }

    fn parse(&self, json: &[u8]) -> Result<DynamicMessage, Status> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let mut track = serde_path_to_error::Track::new();
        let parser = serde_path_to_error::Deserializer::new(&mut parser, &mut track);
        // etcd ignores unknown fields, so that newer clients work with older servers.
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message =
            DynamicMessage::deserialize_with_options(self.descriptor.clone(), parser, &options);
        message.map_err(|error| {
            Status::invalid_argument(if error.is_data() {
                format!("invalid value for field {}: {error}", track.path())
            } else {
                format!("invalid JSON: {error}")
            })
        })
    }

    fn to_grpc_message(&self, json: &[u8]) -> Result<Bytes, Status> {
        // Few requests need the second attempt, which copies the whole text twice.
        let message = self.parse(json).or_else(|error| {
            let Ok(mut value) = serde_json::from_slice(json) else { return Err(error) };
            if !unwrap_base64(&mut value, &Kind::Message(self.descriptor.clone())) {
                return Err(error);
            }
            self.parse(value.to_string().as_bytes())
        })?;
        let encoded = message.encode_to_vec();
        let mut framed = Vec::with_capacity(MESSAGE_HEADER_BYTES + encoded.len());
        framed.put_u8(0); // not compressed
        framed.put_u32(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
        framed.put_slice(&encoded);
        Ok(framed.into())
    }
}

/// Removes the line breaks from all base64 in a value of this kind, because many encoders write
/// them and Go's decoder skips them. Returns whether there were any. [`MAX_DEPTH`] limits the
/// recursion.
fn unwrap_base64(value: &mut Value, kind: &Kind) -> bool {
    let mut has_changed = false;
    match (value, kind) {
        (Value::String(text), Kind::Bytes) if text.contains(['\r', '\n']) => {
            *text = text.replace(['\r', '\n'], "");
            has_changed = true;
        }
        (Value::Array(items), _) => {
            for item in items {
                has_changed |= unwrap_base64(item, kind);
            }
        }
        (Value::Object(fields), Kind::Message(message)) => {
            for (name, value) in fields {
                let field = message.get_field_by_json_name(name);
                let field = field.or_else(|| message.get_field_by_name(name));
                has_changed |= field.is_some_and(|it| unwrap_base64(value, &it.kind()));
            }
        }
        _ => {}
    }
    has_changed
}

/// Finds the end of a JSON object that arrives in pieces. A parser would have to start again with
/// each piece, which takes quadratic time.
#[derive(Default)]
struct ObjectScanner {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl ObjectScanner {
    /// The position in this piece after the object; `None` if the object continues.
    fn find_end(&mut self, piece: &[u8]) -> Result<Option<usize>, Status> {
        for (position, byte) in piece.iter().enumerate() {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.is_in_string => self.is_escaped = true,
                _ if self.is_in_string => self.is_in_string = *byte != b'"',
                _ if self.depth == 0 && *byte != b'{' && !byte.is_ascii_whitespace() => {
                    return Err(Status::invalid_argument(format!(
                        "invalid character '{}' looking for beginning of value",
                        byte.escape_ascii()
                    )));
                }
                b'"' => self.is_in_string = true,
                b'{' | b'[' if self.depth == MAX_DEPTH => {
                    let text = format!("the request is nested more than {MAX_DEPTH} levels deep");
                    return Err(Status::invalid_argument(text));
                }
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' if self.depth == 1 => return Ok(Some(position + 1)),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_an_object_is_found_wherever_it_is_split() {
        let object = br#" {"a":"}\"]\\","b":[{},[]]}"#;
        for split in 0..object.len() {
            let (mut scanner, (start, rest)) = (ObjectScanner::default(), object.split_at(split));
            assert_eq!(scanner.find_end(start).unwrap(), None);
            assert_eq!(scanner.find_end(&[rest, b"{}"].concat()).unwrap(), Some(rest.len()));
        }
    }
}
