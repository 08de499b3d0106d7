//! Answers requests that need no log entry, and estimates their cost beforehand.

use quorate_io::proto::etcdserverpb::compare::CompareTarget;
use quorate_io::proto::etcdserverpb::range_request::SortTarget;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    Compare, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};

use super::pairs::{PairCollector, UnreadPairs};
use super::range::{SortItem, execute_range, key_range};
use super::{Caller, OperationCounts, OperationError, ReadOnlyTxn, State, txn};
use crate::api_error::ApiError;
use crate::limits::Limit;
use crate::mvcc::{KeyReader, Revision, StoreView, Summary};

/// Reading a value counts as visiting this many keys, because it may have to wait for the disk.
const KEYS_PER_VALUE: usize = 32;
/// The usual length of an encoded pair apart from its key and value.
const PAIR_OVERHEAD_BYTES: usize = 24;

/// A response, and the pairs that it lacks if it is large.
pub type Answer<T> = (T, Option<Box<UnreadPairs>>);

/// What it takes to find the pairs of a response. Sending them is not included.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadCost {
    pub(super) keys: usize,
    /// The memory in bytes. Filters and comparisons can make it far less, so it is no reason to refuse a request.
    pub memory: usize,
}

impl ReadCost {
    /// Whether the read may keep the state locked.
    pub fn is_quick(self) -> bool {
        !Limit::QuickReadKeys.is_exceeded_by(self.keys)
    }
}

fn into_answer<T>(
    response: T,
    pairs: PairCollector,
    store: &StoreView,
) -> Result<Answer<T>, ApiError> {
    if pairs.is_over_budget() {
        return Err(ApiError::ResponseTooLarge);
    }
    Ok((response, pairs.finish(store.records())))
}

/// What reading all values of a range counts as. Each KiB counts as one more key.
fn cost_of_values(range: Summary) -> usize {
    range.keys * KEYS_PER_VALUE + (range.record_bytes >> 10)
}

/// How many keys a comparison counts as.
pub(super) fn cost_of_comparison(it: &Compare, store: &StoreView) -> usize {
    let is_value = it.target() == CompareTarget::Value;
    if it.range_end.is_empty() && !is_value {
        return 1;
    }
    let range = store.summary(&key_range(&it.key, &it.range_end));
    if is_value { cost_of_values(range) } else { range.keys }
}

/// A request that only reads keys.
pub trait ReadRequest: Send + 'static {
    /// The type of its response.
    type Response: Send + 'static;

    /// Checks the caller's permissions.
    ///
    /// # Errors
    ///
    /// The refusal.
    fn authorize(&self, state: &State, caller: Option<&Caller>) -> Result<(), ApiError>;

    /// Estimates the cost in logarithmic time.
    fn cost(&self, store: &StoreView) -> ReadCost;

    /// Answers the request, and adds its reads to `counts`. It holds `max_bytes` at most, because the
    /// estimate knows only the last value of each key, and an earlier revision may have larger ones.
    ///
    /// # Errors
    ///
    /// [`ApiError::Compacted`], [`ApiError::FutureRevision`], [`ApiError::StorageFailed`],
    /// [`ApiError::ResponseTooLarge`].
    fn answer(
        &self,
        store: &StoreView,
        max_bytes: usize,
        counts: &mut OperationCounts,
    ) -> Result<Answer<Self::Response>, ApiError>;
}

impl ReadRequest for RangeRequest {
    type Response = RangeResponse;

    fn authorize(&self, state: &State, caller: Option<&Caller>) -> Result<(), ApiError> {
        state.auth().check_read(caller, &self.key, &self.range_end)
    }

    fn cost(&self, store: &StoreView) -> ReadCost {
        if self.range_end.is_empty() {
            return ReadCost { keys: 1, memory: 0 };
        }
        let range = store.summary(&key_range(&self.key, &self.range_end));
        // Deleted keys may have to be visited, but take no memory.
        let found =
            range.without_deleted_at(if self.revision > 0 { self.revision } else { i64::MAX });
        if self.count_only || found.keys == 0 {
            return ReadCost { keys: range.keys, memory: 0 };
        }

        let limit =
            usize::try_from(self.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let noted_bytes = if self.keys_only {
            found.key_bytes / found.keys + PAIR_OVERHEAD_BYTES
        } else {
            size_of::<Revision>()
        };
        let (keys, sorted_bytes) = match self.sort_target() {
            SortTarget::Key => (range.keys, 0),
            SortTarget::Value => {
                (cost_of_values(range), size_of::<SortItem<'_>>() + found.record_bytes / found.keys)
            }
            _ => (range.keys, size_of::<SortItem<'_>>()),
        };
        let memory = found.keys.min(limit) * noted_bytes
            + found.keys.min(limit.saturating_mul(2)) * sorted_bytes;
        ReadCost { keys, memory }
    }

    fn answer(
        &self,
        store: &StoreView,
        max_bytes: usize,
        counts: &mut OperationCounts,
    ) -> Result<Answer<RangeResponse>, ApiError> {
        counts.ranges += 1;
        let mut pairs = PairCollector::default().within(max_bytes);
        let response =
            execute_range(store, self, &mut pairs).map_err(OperationError::into_api_error)?;
        into_answer(response, pairs, store)
    }
}

/// Any transaction has a cost, but only one that [`ReadOnlyTxn::of`] accepts can be answered.
impl ReadRequest for TxnRequest {
    type Response = TxnResponse;

    fn authorize(&self, state: &State, caller: Option<&Caller>) -> Result<(), ApiError> {
        state.authorize_txn(caller, self)
    }

    fn cost(&self, store: &StoreView) -> ReadCost {
        let keys = self.compare.iter().map(|it| cost_of_comparison(it, store)).sum();
        let mut sum = ReadCost { keys, memory: 0 };
        let cost = |op: &RequestOp| match &op.request {
            Some(Request::RequestRange(it)) => it.cost(store),
            Some(Request::RequestTxn(it)) => it.cost(store),
            _ => ReadCost::default(),
        };
        for branch in [&self.success, &self.failure] {
            let costs: Vec<_> = branch.iter().map(cost).collect();
            sum.keys += costs.iter().map(|it| it.keys).sum::<usize>();
            sum.memory = sum.memory.max(costs.iter().map(|it| it.memory).sum());
        }
        sum
    }

    fn answer(
        &self,
        store: &StoreView,
        max_bytes: usize,
        counts: &mut OperationCounts,
    ) -> Result<Answer<TxnResponse>, ApiError> {
        let request = ReadOnlyTxn::of(self).ok_or(ApiError::UnexpectedResponse)?;
        let mut pairs = PairCollector::default().within(max_bytes);
        let mut own_counts = OperationCounts::default();
        let response = txn::execute_read_only(store, &request, &mut own_counts, &mut pairs);
        counts.add(own_counts);
        into_answer(response.map_err(OperationError::into_api_error)?, pairs, store)
    }
}

/// A range whose response is also limited in bytes, for `RangeStream`. It lacks no pairs.
#[derive(Debug)]
pub struct RangeChunk {
    /// The range, with a limit.
    pub request: RangeRequest,
    /// The first pair is returned even if it is larger than this.
    pub max_bytes: usize,
}

impl ReadRequest for RangeChunk {
    type Response = RangeResponse;

    fn authorize(&self, state: &State, caller: Option<&Caller>) -> Result<(), ApiError> {
        self.request.authorize(state, caller)
    }

    fn cost(&self, store: &StoreView) -> ReadCost {
        ReadCost { keys: self.request.cost(store).keys * KEYS_PER_VALUE, memory: 0 }
    }

    fn answer(
        &self,
        store: &StoreView,
        max_bytes: usize,
        counts: &mut OperationCounts,
    ) -> Result<Answer<RangeResponse>, ApiError> {
        counts.ranges += 1;
        let read_bytes = if self.request.keys_only { usize::MAX } else { 0 };
        let mut pairs = PairCollector::reading(read_bytes).within(max_bytes);
        let response = execute_range(store, &self.request, &mut pairs)
            .map_err(OperationError::into_api_error)?;
        let (mut response, unread) = into_answer(response, pairs, store)?;
        let lists = unread.into_iter().flat_map(|it| it.lists.into_values());
        let mut bytes = 0;
        for at in lists.flat_map(|it| it.revisions) {
            let kv = store.read_kv(at).map_err(|_| ApiError::StorageFailed)?;
            bytes += kv.key.len() + kv.value.len();
            if bytes > self.max_bytes && !response.kvs.is_empty() {
                response.more = true;
                break;
            }
            response.kvs.push(kv);
        }
        Ok((response, None))
    }
}
