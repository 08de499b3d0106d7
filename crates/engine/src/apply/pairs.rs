//! Collects the key-value pairs of a response. Only the first ones are read at once. The others are
//! noted, and read while the response is sent, by the one member that sends it. The other
//! members collect nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::message;
use quorate_io::proto::mvccpb::KeyValue;

use super::response_budget::{BudgetShare, ResponseBudget};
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
    pub(super) memory: Option<Arc<BudgetShare>>,
}

impl UnreadPairs {
    /// Their length in the response.
    pub fn bytes(&self) -> usize {
        self.lists.values().map(|it| it.encoded_keys.len() + it.field_bytes).sum()
    }

    /// The memory that they take until they are sent.
    pub fn held_bytes(&self) -> usize {
        self.lists
            .values()
            .map(|list| list.encoded_keys.len() + size_of_val(&list.revisions[..]))
            .sum()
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
    demand: Demand,
}

/// Whether pairs are wanted.
#[derive(Debug)]
enum Demand {
    Unlimited,
    Within(BudgetShare),
    OverBudget,
    None,
}

impl Default for PairCollector {
    fn default() -> PairCollector {
        PairCollector::reading(Limit::ImmediateResponseBytes.get())
    }
}

impl PairCollector {
    /// A collector that reads up to this many bytes at once.
    pub(super) fn reading(bytes: usize) -> PairCollector {
        PairCollector {
            bytes_left: bytes,
            operation: 0,
            lists: BTreeMap::new(),
            demand: Demand::Unlimited,
        }
    }

    /// A collector for the response to a write. Without a budget, nobody waits for that.
    pub(super) fn for_write(budget: Option<&ResponseBudget>) -> PairCollector {
        let demand = budget.map_or(Demand::None, |it| Demand::Within(it.empty_share()));
        PairCollector { demand, ..PairCollector::default() }
    }

    /// Gives the collector a budget of its own.
    pub(super) fn within(self, bytes: usize) -> PairCollector {
        PairCollector { demand: Demand::Within(ResponseBudget::new(bytes).empty_share()), ..self }
    }

    /// Reads all further pairs at once.
    pub(super) fn read_all(&mut self) {
        self.bytes_left = usize::MAX;
    }

    pub(super) fn wants_pairs(&self) -> bool {
        matches!(self.demand, Demand::Unlimited | Demand::Within(_))
    }

    pub(super) fn is_over_budget(&self) -> bool {
        matches!(self.demand, Demand::OverBudget)
    }

    /// Accounts for memory, and gives up the response if that exceeds the budget.
    pub(super) fn hold(&mut self, bytes: usize) {
        if let Demand::Within(share) = &mut self.demand
            && !share.grow(bytes)
        {
            self.demand = Demand::OverBudget;
            self.lists.clear();
        }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        if let Demand::Within(share) = &mut self.demand {
            share.shrink(bytes);
        }
    }

    /// Has to be called for each put, deletion and range, even if it returns no pair.
    pub(super) fn begin_operation(&mut self) {
        self.operation += 1;
    }

    /// Like [`PairCollector::collect`], within the budget. Only ranges need that, because a transaction
    /// can read a key many times, but replace or delete it only once.
    pub(super) fn collect_for_range(
        &mut self,
        reader: &impl KeyReader,
        head: &RecordHead<'_>,
        keys_only: bool,
    ) -> Result<Option<KeyValue>, StoreError> {
        let pair = self.collect(reader, head, keys_only)?;
        if pair.is_none() && matches!(self.demand, Demand::Within(_)) {
            let without_value = RecordHead { value_bytes: 0, ..*head };
            self.hold(if keys_only { without_value.field_len() } else { size_of::<Revision>() });
        }
        Ok(pair)
    }

    /// Returns the pair of a key, or notes it for later. After that, all further pairs are noted.
    pub(super) fn collect(
        &mut self,
        reader: &impl KeyReader,
        head: &RecordHead<'_>,
        keys_only: bool,
    ) -> Result<Option<KeyValue>, StoreError> {
        if !self.wants_pairs() {
            return Ok(None);
        }
        let without_value = || head.to_kv(Bytes::copy_from_slice(head.key), Bytes::new());
        let value_bytes = if keys_only { 0 } else { head.value_bytes.max(MIN_VALUE_BYTES) };
        let cost = size_of::<KeyValue>() + head.key.len() + value_bytes;
        if !Limit::ImmediateResponseBytes.count_path(cost > self.bytes_left) {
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
        let memory =
            if let Demand::Within(share) = self.demand { Some(Arc::new(share)) } else { None };
        Some(Box::new(UnreadPairs { lists, records: records.clone(), memory }))
    }
}
