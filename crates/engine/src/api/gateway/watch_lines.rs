//! Translates a watch stream, whose responses can be larger than the member's memory.
//!
//! A response is one line. It is also one chunk of HTTP/1 if there is memory for that, because some
//! clients parse chunk by chunk. Otherwise its events, which are its last field, are translated and
//! sent a few at a time.

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body_util::BodyExt;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost_reflect::MessageDescriptor;
use tonic::Status;
use tonic::body::Body;

use super::responses::{MAX_QUICK_MESSAGE_BYTES, error_line, result_line, translate};
use crate::api::fairness::memory_budget::{MemoryBudget, Reservation};
use crate::api::grpc::MESSAGE_HEADER_BYTES;

/// Small events take this many times their length while they are decoded.
const MEMORY_PER_MESSAGE_BYTE: usize = 16;
/// How much of a response is translated at a time. Its other fields are far shorter, so each part has an event.
const PART_BYTES: usize = 64 << 10;

/// The lines of a stream, or their parts.
pub(super) fn watch_lines(
    body: Body,
    kind: MessageDescriptor,
    memory: MemoryBudget,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let reader = Reader { body, kind, memory, received: BytesMut::new(), untranslated_bytes: 0 };
    let next = async |reader: Option<Reader>| {
        let mut reader = reader?;
        let is_within_line = reader.untranslated_bytes > 0;
        let chunk = if is_within_line {
            reader.next_part(b"{\"events\":[", b",").await
        } else {
            reader.next_line().await
        };
        Some(match chunk {
            Ok(chunk) => (Ok(chunk), Some(reader)),
            Err(status) if is_within_line => {
                (Ok([b"\n", &error_line(&status)[..]].concat().into()), None)
            }
            Err(status) => (Err(status), None),
        })
    };
    stream::unfold(Some(reader), next).boxed()
}

struct Reader {
    body: Body,
    kind: MessageDescriptor,
    memory: MemoryBudget,
    received: BytesMut,
    /// What is left of a response that is sent in parts.
    untranslated_bytes: usize,
}

/// A line that keeps its memory until it is sent.
struct ReservedLine {
    line: Bytes,
    _memory: Option<Reservation>,
}

impl AsRef<[u8]> for ReservedLine {
    fn as_ref(&self) -> &[u8] {
        &self.line
    }
}

impl Reader {
    /// Waits until so many bytes are received. A watch stream ends only with an error.
    async fn receive(&mut self, bytes: usize) -> Result<(), Status> {
        let ended = || Status::internal("the watch ended without a status");
        while self.received.len() < bytes {
            match self.body.frame().await.ok_or_else(ended)??.into_data() {
                Ok(data) => self.received.extend_from_slice(&data),
                Err(frame) => {
                    return Err(frame
                        .trailers_ref()
                        .and_then(Status::from_header_map)
                        .unwrap_or_else(ended));
                }
            }
        }
        Ok(())
    }

    async fn translate(&mut self, bytes: usize) -> Result<Vec<u8>, Status> {
        let message = self.received.split_to(bytes).freeze();
        if bytes >= PART_BYTES {
            // The rest would keep the large buffer for as long as the stream lasts.
            self.received = BytesMut::from(&self.received[..]);
        }
        translate(self.kind.clone(), Ok(message)).await
    }

    /// The next line, or its first part.
    async fn next_line(&mut self) -> Result<Bytes, Status> {
        self.receive(MESSAGE_HEADER_BYTES).await?;
        self.received.advance(1);
        let length = self.received.get_u32() as usize;
        let needed = length * MEMORY_PER_MESSAGE_BYTE;
        let memory =
            self.memory.check_fits(needed).ok().and_then(|()| self.memory.try_reserve(needed));
        if memory.is_none() && length > MAX_QUICK_MESSAGE_BYTES {
            self.untranslated_bytes = length;
            return self.next_part(b"", b"{\"result\":").await;
        }
        self.receive(length).await?;
        let line = result_line(&self.translate(length).await?);
        if let Some(memory) = &memory {
            memory.resize(line.len());
        }
        Ok(Bytes::from_owner(ReservedLine { line, _memory: memory }))
    }

    /// Translates some fields as a message of their own, and replaces its beginning and its end.
    async fn next_part(&mut self, beginning: &[u8], replacement: &[u8]) -> Result<Bytes, Status> {
        let mut length = 0;
        while length < PART_BYTES.min(self.untranslated_bytes) {
            match field_len(&self.received[length..]) {
                Some(field) => length += field,
                None => self.receive(self.received.len() + 1).await?,
            }
        }
        self.untranslated_bytes -= length;
        let json = self.translate(length).await?;
        let events = json.strip_prefix(beginning).and_then(|it| it.strip_suffix(b"]}"));
        let events =
            events.ok_or_else(|| Status::internal("a response does not end with its events"))?;
        let end: &[u8] = if self.untranslated_bytes == 0 { b"]}}\n" } else { b"" };
        Ok([replacement, events, end].concat().into())
    }
}

/// The length of the first field; `None` if it is not complete.
fn field_len(bytes: &[u8]) -> Option<usize> {
    let mut rest = bytes;
    let (number, kind) = decode_key(&mut rest).ok()?;
    skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
    Some(bytes.len() - rest.len())
}
