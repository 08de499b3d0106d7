//! Encodes a large response in chunks, and reads the values of each chunk only when it is needed.
//!
//! Protobuf needs the length of a message before its content. The key index knows the length of
//! every value, so all lengths are known in advance.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, int64};
use quorate_io::proto::etcdserverpb::response_op::Response;
use quorate_io::proto::mvccpb::KeyValue;

use super::pairs::{KVS_FIELD, PairList, UnreadPairs};
use super::response_budget::BudgetShare;
use crate::limits::Limit;
use crate::mvcc::{RecordRef, Records, Revision, StoreError};

// The numbers of fields in etcd's `rpc.proto`.
const PUT_PREV_KV_FIELD: u32 = 2;
const DELETE_PREV_KVS_FIELD: u32 = 3;
const TXN_RESPONSES_FIELD: u32 = 3;
const KEY_FIELD: u32 = 1;
const VALUE_FIELD: u32 = 5;
const LEASE_FIELD: u32 = 6;

#[derive(Debug)]
enum Part {
    Encoded(Bytes),
    Pairs(UnreadList),
}

#[derive(Debug)]
struct UnreadList {
    field: u32,
    revisions: std::vec::IntoIter<Revision>,
    mean_pair_bytes: usize,
}

impl UnreadList {
    /// Encodes the next pairs, until the chunk has about this many bytes at most. A long value, and what follows it,
    /// may be returned instead.
    fn encode_some(
        &mut self,
        records: &Records,
        chunk: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<Option<[Bytes; 2]>, StoreError> {
        if Limit::UncopiedValueBytes.is_reached_by(self.mean_pair_bytes) {
            let Some(at) = self.revisions.next() else { return Ok(None) };
            let record = records.read(at)?;
            let mut after_value = Vec::new();
            encode_before_value(self.field, &record.borrowed(), chunk);
            encode_after_value(&record.borrowed(), &mut after_value);
            return Ok(Some([record.kv.value, after_value.into()]));
        }

        let expected = (bytes - chunk.len()).div_ceil(self.mean_pair_bytes.max(1));
        let next = &self.revisions.as_slice()[..expected.min(self.revisions.len())];
        let encoded = records.read_some(next, &mut |record| {
            encode_before_value(self.field, &record, chunk);
            chunk.extend_from_slice(record.value);
            encode_after_value(&record, chunk);
            if chunk.len() < bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        self.revisions.by_ref().take(encoded).for_each(drop);
        Ok(None)
    }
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
            let mean_pair_bytes = list.field_bytes / list.revisions.len().max(1);
            let revisions = list.revisions.into_iter();
            parts.queue.push_back(Part::Pairs(UnreadList { field, revisions, mean_pair_bytes }));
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
                Part::Pairs(list) => {
                    long_value = list.encode_some(&self.records, &mut chunk, bytes)?;
                    list.revisions.len() == 0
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

/// Encodes a pair as a field, up to the bytes of its value.
fn encode_before_value(field: u32, record: &RecordRef<'_>, chunk: &mut Vec<u8>) {
    let head = record.head();
    encode_length(field, head.message_len(), chunk);
    encode_length(KEY_FIELD, record.key.len(), chunk);
    chunk.extend_from_slice(record.key);

    KeyValue { lease: 0, ..head.to_kv(Bytes::new(), Bytes::new()) }.encode_raw(chunk);
    encode_length(VALUE_FIELD, record.value.len(), chunk);
}

fn encode_after_value(record: &RecordRef<'_>, chunk: &mut Vec<u8>) {
    if record.lease != 0 {
        int64::encode(LEASE_FIELD, &record.lease, chunk);
    }
}

/// Begins a field of this many bytes. As in prost, an empty one is left out.
fn encode_length(field: u32, bytes: usize, chunk: &mut Vec<u8>) {
    if bytes > 0 {
        encode_key(field, WireType::LengthDelimited, chunk);
        encode_varint(bytes as u64, chunk);
    }
}
