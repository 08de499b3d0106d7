//! Estimates how much work an operation is, before it is applied.
//!
//! The unit is one key that is visited or written, which takes about a microsecond. Copying a KiB
//! counts as much. The estimate only decides where and when an entry is applied, never its result.

use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::range::key_range;
use super::read::cost_of_comparison;
use super::{ApplyError, Operation, ReadRequest, State};
use crate::limits::Limit;
use crate::mvcc::KeyRange;

/// The length of a small record in the entries with which a standby follows its source.
const MOVED_RECORD_BYTES: usize = 64;

/// How much more work [`State::apply_within`] may do.
#[derive(Clone, Copy, Debug)]
pub struct WorkLimit {
    left: usize,
    /// The work of the last operation that was refused as too much; 0 if there was none.
    pub refused: usize,
}

impl WorkLimit {
    /// The limit for the time in which the state is locked.
    pub fn one_step() -> WorkLimit {
        WorkLimit { left: Limit::WorkPerStep.get(), refused: 0 }
    }

    /// A limit that refuses nothing.
    pub fn none() -> WorkLimit {
        WorkLimit { left: usize::MAX, refused: 0 }
    }

    pub(super) fn spend(&mut self, work: usize) -> Result<(), ApplyError> {
        if work > self.left {
            self.refused = work;
            return Err(ApplyError::OverLimit);
        }
        self.left -= work;
        Ok(())
    }
}

impl State {
    /// The work of an operation whose log entry has this many bytes. It takes logarithmic time.
    pub(super) fn estimate_work(&self, operation: &Operation, bytes: usize) -> usize {
        let keys = match operation {
            Operation::DeleteRange(it) => self.work_of_deletion(it),
            Operation::Txn(it) => self.work_of_txn(it),
            Operation::LeaseRevoke(it) => self.lease(it.id).map_or(0, |it| it.keys().len()),
            Operation::Compact(_) => return Limit::WorkPerStep.get(),
            Operation::Move(_) => bytes / MOVED_RECORD_BYTES,
            _ => 1,
        };
        keys.max(1) + ((bytes + self.kept_value_bytes(operation)) >> 10)
    }

    /// The size of the values that an operation's puts with `ignore_value` copy to a new revision. The
    /// length of the request says nothing about it.
    pub fn kept_value_bytes(&self, operation: &Operation) -> usize {
        match operation {
            Operation::Put(it) => self.bytes_kept_by_put(it),
            Operation::Txn(it) => self.bytes_kept_by_txn(it),
            _ => 0,
        }
    }

    fn bytes_kept_by_put(&self, it: &PutRequest) -> usize {
        if !it.ignore_value {
            return 0;
        }
        self.kv.summary(&KeyRange::One(it.key.clone())).record_bytes
    }

    fn bytes_kept_by_txn(&self, txn: &TxnRequest) -> usize {
        let bytes = |op: &RequestOp| match &op.request {
            Some(Request::RequestPut(it)) => self.bytes_kept_by_put(it),
            Some(Request::RequestTxn(it)) => self.bytes_kept_by_txn(it),
            _ => 0,
        };
        usize::max(txn.success.iter().map(bytes).sum(), txn.failure.iter().map(bytes).sum())
    }

    fn work_of_deletion(&self, it: &DeleteRangeRequest) -> usize {
        if it.range_end.is_empty() {
            return 1;
        }
        self.kv.summary(&key_range(&it.key, &it.range_end)).keys
    }

    fn work_of_txn(&self, txn: &TxnRequest) -> usize {
        let operations = txn.success.iter().chain(&txn.failure).map(|it| match &it.request {
            Some(Request::RequestRange(it)) => it.cost(&self.kv).keys,
            Some(Request::RequestDeleteRange(it)) => self.work_of_deletion(it),
            Some(Request::RequestTxn(it)) => self.work_of_txn(it),
            Some(Request::RequestPut(_)) | None => 1,
        });
        txn.compare.iter().map(|it| cost_of_comparison(it, &self.kv)).chain(operations).sum()
    }
}
