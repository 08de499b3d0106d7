//! Collects the key-value pairs of a response. Only the first ones are read at once. The others are
//! noted, and read while the response is sent, by the one member that sends it.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::message;
use quorate_io::proto::mvccpb::KeyValue;

use crate::limits::Limit;
use crate::mvcc::{KeyReader, RecordHead, Records, Revision, StoreError};

/// A value counts as at least this many bytes, because it takes a system call.
const MIN_VALUE_BYTES: usize = 512;
/// The number of the field `RangeResponse.kvs`.
pub(super) const KVS_FIELD: u32 = 2;

/// The pairs that the response of one operation lacks.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct PairList {
    /// Pairs without values, as fields of a `RangeResponse`.
    pub(super) encoded_keys: Vec<u8>,
    /// The revisions of pairs with values.
    pub(super) revisions: Vec<Revision>,
    /// The length that the latter have as fields.
    pub(super) field_bytes: usize,
}

/// The pairs that a large response lacks; see [`ResponseEncoder`](super::ResponseEncoder).
#[derive(Clone, Debug)]
pub struct UnreadPairs {
    /// The lists by the number of their put, deletion or range, counted from 1 in the order of
    /// execution.
    pub(super) lists: BTreeMap<usize, PairList>,
    pub(super) records: Records,
}

impl UnreadPairs {
    /// Their length in the response.
    pub fn bytes(&self) -> usize {
        self.lists.values().map(|it| it.encoded_keys.len() + it.field_bytes).sum()
    }
}

impl PartialEq for UnreadPairs {
    fn eq(&self, other: &UnreadPairs) -> bool {
        self.lists == other.lists
    }
}

/// Collects the pairs of one response; see [the module](self).
#[derive(Debug)]
pub(super) struct PairCollector {
    bytes_left: usize,
    operation: usize,
    lists: BTreeMap<usize, PairList>,
}

impl Default for PairCollector {
    fn default() -> PairCollector {
        PairCollector::reading(Limit::ImmediateResponseBytes.get())
    }
}

impl PairCollector {
    /// A collector that reads up to this many bytes at once.
    pub(super) fn reading(bytes: usize) -> PairCollector {
        PairCollector { bytes_left: bytes, operation: 0, lists: BTreeMap::new() }
    }

    /// Has to be called for each put, deletion and range, even if it returns no pair.
    pub(super) fn begin_operation(&mut self) {
        self.operation += 1;
    }

    /// Returns the pair of a key, or notes it for later. After that, all further pairs are noted.
    pub(super) fn collect(
        &mut self,
        reader: &impl KeyReader,
        head: &RecordHead<'_>,
        keys_only: bool,
    ) -> Result<Option<KeyValue>, StoreError> {
        let without_value = || head.to_kv(Bytes::copy_from_slice(head.key), Bytes::new());
        let value_bytes = if keys_only { 0 } else { head.value_bytes.max(MIN_VALUE_BYTES) };
        let cost = size_of::<KeyValue>() + head.key.len() + value_bytes;
        if !Limit::ImmediateResponseBytes.decides(cost > self.bytes_left) {
            self.bytes_left -= cost;
            return Ok(Some(if keys_only {
                without_value()
            } else {
                reader.read_kv(head.revision)?
            }));
        }
        self.bytes_left = 0;
        let list = self.lists.entry(self.operation).or_default();
        if keys_only {
            message::encode(KVS_FIELD, &without_value(), &mut list.encoded_keys);
        } else {
            list.field_bytes += head.field_len();
            list.revisions.push(head.revision);
        }
        Ok(None)
    }

    /// The noted pairs; `None` if the response is complete.
    pub(super) fn finish(self, records: &Records) -> Option<Box<UnreadPairs>> {
        let lists = Some(self.lists).filter(|it| !it.is_empty())?;
        Some(Box::new(UnreadPairs { lists, records: records.clone() }))
    }
}
