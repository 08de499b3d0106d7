//! Encodes a large response in chunks, and reads the values of each chunk only when it is needed.
//!
//! Protobuf needs the length of a message before its content. The key index knows the length of
//! every value, so all lengths are known in advance.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, message};
use quorate_io::proto::etcdserverpb::response_op::Response;
use quorate_io::proto::mvccpb::KeyValue;

use super::pairs::{KVS_FIELD, PairList, UnreadPairs};
use super::response_budget::BudgetShare;
use crate::limits::Limit;
use crate::mvcc::{Records, Revision, StoreError};

// The numbers of fields in etcd's `rpc.proto`.
const PUT_PREV_KV_FIELD: u32 = 2;
const DELETE_PREV_KVS_FIELD: u32 = 3;
const TXN_RESPONSES_FIELD: u32 = 3;
const VALUE_FIELD: u32 = 5;

#[derive(Debug)]
enum Part {
    Encoded(Bytes),
    Pairs { field: u32, revisions: std::vec::IntoIter<Revision> },
}

#[derive(Debug, Default)]
struct Parts {
    queue: VecDeque<Part>,
    bytes: usize,
}

impl Parts {
    /// `operation` counts the puts, deletions and ranges so far.
    fn of(
        response: Response,
        operation: &mut usize,
        lists: &mut BTreeMap<usize, PairList>,
    ) -> Parts {
        let mut parts = Parts::default();
        let (known, field) = match response {
            Response::ResponseRange(it) => (it.encode_to_vec(), KVS_FIELD),
            Response::ResponsePut(it) => (it.encode_to_vec(), PUT_PREV_KV_FIELD),
            Response::ResponseDeleteRange(it) => (it.encode_to_vec(), DELETE_PREV_KVS_FIELD),
            Response::ResponseTxn(mut it) => {
                let responses = std::mem::take(&mut it.responses);
                parts.prepend(it.encode_to_vec());
                for response in responses.into_iter().filter_map(|it| it.response) {
                    let field = field_in_response_op(&response);
                    let nested = Parts::of(response, operation, lists)
                        .into_field(field)
                        .into_field(TXN_RESPONSES_FIELD);
                    parts.queue.extend(nested.queue);
                    parts.bytes += nested.bytes;
                }
                return parts;
            }
        };
        *operation += 1;
        if let Some(list) = lists.remove(operation) {
            parts.queue.push_back(Part::Pairs { field, revisions: list.revisions.into_iter() });
            parts.bytes = list.field_bytes;
            parts.prepend(list.encoded_keys);
        }
        parts.prepend(known);
        parts
    }

    fn prepend(&mut self, encoded: Vec<u8>) {
        self.bytes += encoded.len();
        self.queue.push_front(Part::Encoded(encoded.into()));
    }

    fn into_field(mut self, number: u32) -> Parts {
        let mut prefix = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut prefix);
        encode_varint(self.bytes as u64, &mut prefix);
        self.prepend(prefix);
        self
    }
}

fn field_in_response_op(response: &Response) -> u32 {
    match response {
        Response::ResponseRange(_) => 1,
        Response::ResponsePut(_) => 2,
        Response::ResponseDeleteRange(_) => 3,
        Response::ResponseTxn(_) => 4,
    }
}

/// Encodes a response together with the pairs that it lacks; see [the module](self).
#[derive(Debug)]
pub struct ResponseEncoder {
    parts: Parts,
    records: Records,
    _memory: Option<Arc<BudgetShare>>,
}

impl ResponseEncoder {
    /// An encoder for the message inside of `response`.
    pub fn new(response: Response, mut unread: UnreadPairs) -> ResponseEncoder {
        ResponseEncoder {
            parts: Parts::of(response, &mut 0, &mut unread.lists),
            records: unread.records,
            _memory: unread.memory,
        }
    }

    /// The length of all further chunks.
    pub fn remaining_bytes(&self) -> usize {
        self.parts.bytes
    }

    /// Encodes about `bytes` more. The last pair may exceed that.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if a value cannot be read.
    pub fn next_chunk(&mut self, bytes: usize) -> Result<Bytes, StoreError> {
        let mut chunk = Vec::with_capacity(self.parts.bytes.min(bytes.saturating_add(bytes / 4)));
        let mut long_value = None;
        while chunk.len() < bytes
            && long_value.is_none()
            && let Some(part) = self.parts.queue.front_mut()
        {
            let is_used_up = match part {
                Part::Encoded(rest) => {
                    chunk.extend_from_slice(&rest.split_to(rest.len().min(bytes - chunk.len())));
                    rest.is_empty()
                }
                Part::Pairs { field, revisions } => {
                    if let Some(at) = revisions.next() {
                        long_value = encode_pair(*field, self.records.read(at)?.kv, &mut chunk);
                    }
                    revisions.len() == 0
                }
            };
            if is_used_up {
                self.parts.queue.pop_front();
            }
        }
        for rest in long_value.into_iter().flatten().rev().filter(|it| !it.is_empty()) {
            self.parts.queue.push_front(Part::Encoded(rest));
        }
        self.count_chunk(chunk.into())
    }

    /// The next chunk if it is long, and neither has to be read nor copied.
    ///
    /// # Errors
    ///
    /// As [`ResponseEncoder::next_chunk`].
    pub fn take_ready_chunk(&mut self) -> Result<Option<Bytes>, StoreError> {
        let is_long = |it: &mut Part| matches!(it, Part::Encoded(it) if it.len() >= Limit::UncopiedValueBytes.get());
        match self.parts.queue.pop_front_if(is_long) {
            Some(Part::Encoded(chunk)) => self.count_chunk(chunk).map(Some),
            _ => Ok(None),
        }
    }

    fn count_chunk(&mut self, chunk: Bytes) -> Result<Bytes, StoreError> {
        let remaining = self.parts.bytes.checked_sub(chunk.len());
        let differs = || StoreError::Damaged("a record differs from the key index".to_owned());
        self.parts.bytes =
            remaining.filter(|it| *it == 0 || !self.parts.queue.is_empty()).ok_or_else(differs)?;
        Ok(chunk)
    }
}

/// Encodes a pair as a field. A long value, and what follows it, is returned instead.
fn encode_pair(field: u32, kv: KeyValue, chunk: &mut Vec<u8>) -> Option<[Bytes; 2]> {
    if !Limit::UncopiedValueBytes.is_reached_by(kv.value.len()) {
        message::encode(field, &kv, chunk);
        return None;
    }
    encode_key(field, WireType::LengthDelimited, chunk);
    encode_varint(kv.encoded_len() as u64, chunk);
    let KeyValue { value, lease, .. } = kv;
    KeyValue { value: Bytes::new(), lease: 0, ..kv }.encode_raw(chunk);
    encode_key(VALUE_FIELD, WireType::LengthDelimited, chunk);
    encode_varint(value.len() as u64, chunk);
    Some([value, KeyValue { lease, ..KeyValue::default() }.encode_to_vec().into()])
}
