//! Applies a transaction: evaluates its comparisons, checks its operations, and executes them at
//! one revision.
//!
//! Source: etcd's `etcdserver/txn/txn.go`. All comparisons and checks, including those of nested
//! transactions, are made before the first write. Each operation then sees the writes of those
//! before it. If an operation fails in spite of the checks, etcd ends its process; here the
//! transaction is undone and answered with the error.

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::response_op::Response;
use quorate_io::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use quorate_io::proto::mvccpb::KeyValue;

use super::check::ReadOnlyTxn;
use super::leases::Leases;
use super::operation_counts::OperationCounts;
use super::pairs::PairCollector;
use super::range::{execute_range, key_range, visit_while};
use super::write::{delete_range, put};
use super::{OperationError, revision_header};
use crate::api_error::ApiError;
use crate::mvcc::{Direction, KeyRange, KeyReader, StoreView, Txn};

/// A transaction after the evaluation of its comparisons. It contains only the operations of the
/// branch that is executed.
pub(super) struct EvaluatedTxn<'a> {
    /// Whether all comparisons hold.
    succeeded: bool,
    ops: Vec<TxnOp<'a>>,
}

enum TxnOp<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    DeleteRange(&'a DeleteRangeRequest),
    Txn(EvaluatedTxn<'a>),
}

/// Evaluates the comparisons of a transaction, and of the transactions nested in the branch that is
/// executed.
pub(super) fn evaluate_comparisons<'a>(
    store: &StoreView,
    it: &'a TxnRequest,
    counts: &mut OperationCounts,
) -> Result<EvaluatedTxn<'a>, OperationError> {
    let succeeded = all_comparisons_hold(store, &it.compare, counts)?;
    let branch = if succeeded { &it.success } else { &it.failure };
    let mut evaluate_op = |op: &'a Option<Request>| {
        Ok(match op {
            Some(Request::RequestRange(it)) => TxnOp::Range(it),
            Some(Request::RequestPut(it)) => TxnOp::Put(it),
            Some(Request::RequestDeleteRange(it)) => TxnOp::DeleteRange(it),
            Some(Request::RequestTxn(it)) => TxnOp::Txn(evaluate_comparisons(store, it, counts)?),
            None => return Err(OperationError::ApiError(ApiError::KeyNotFound)),
        })
    };
    let ops = branch.iter().map(|it| evaluate_op(&it.request)).collect::<Result<_, _>>()?;
    Ok(EvaluatedTxn { succeeded, ops })
}

impl EvaluatedTxn<'_> {
    /// Refuses the transaction if one of its operations would fail. As in etcd, all puts are
    /// checked before the first range, because the first error is the answer.
    pub(super) fn check_operations(
        &self,
        store: &StoreView,
        leases: &Leases,
        counts: &mut OperationCounts,
    ) -> Result<(), OperationError> {
        self.for_each_op(&mut |op| match op {
            TxnOp::Put(it) => check_put(store, leases, it, counts),
            _ => Ok(()),
        })?;
        self.for_each_op(&mut |op| match op {
            TxnOp::Range(it) => Ok(check_range(store, it)?),
            _ => Ok(()),
        })
    }

    /// Calls `visit` for each operation, including those of nested transactions, until it returns
    /// an error.
    fn for_each_op(
        &self,
        visit: &mut impl FnMut(&TxnOp<'_>) -> Result<(), OperationError>,
    ) -> Result<(), OperationError> {
        self.ops.iter().try_for_each(|op| match op {
            TxnOp::Txn(nested) => nested.for_each_op(visit),
            op => visit(op),
        })
    }

    /// Executes the operations. The header of the response is empty, as it is in etcd for nested
    /// transactions. For the outermost transaction the caller fills it in.
    pub(super) fn execute(
        &self,
        kv_txn: &mut Txn<'_>,
        counts: &mut OperationCounts,
        pairs: &mut PairCollector,
    ) -> Result<TxnResponse, OperationError> {
        let mut responses = Vec::with_capacity(self.ops.len());
        for op in &self.ops {
            let response = match op {
                TxnOp::Range(it) => {
                    counts.ranges += 1;
                    Response::ResponseRange(execute_range(kv_txn, it, pairs)?)
                }
                TxnOp::Put(it) => Response::ResponsePut(put(kv_txn, it, counts, pairs)?),
                TxnOp::DeleteRange(it) => {
                    Response::ResponseDeleteRange(delete_range(kv_txn, it, counts, pairs)?)
                }
                TxnOp::Txn(it) => Response::ResponseTxn(it.execute(kv_txn, counts, pairs)?),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: self.succeeded, responses })
    }
}

/// Executes a read-only transaction.
pub(super) fn execute_read_only(
    store: &StoreView,
    it: &ReadOnlyTxn<'_>,
    counts: &mut OperationCounts,
    pairs: &mut PairCollector,
) -> Result<TxnResponse, OperationError> {
    let succeeded = all_comparisons_hold(store, it.compare, counts)?;
    let ranges = if succeeded { &it.success } else { &it.failure };
    ranges.iter().try_for_each(|it| check_range(store, it))?;
    let read_range = |it: &&RangeRequest| {
        counts.ranges += 1;
        let response = Some(Response::ResponseRange(execute_range(store, it, pairs)?));
        Ok::<_, OperationError>(ResponseOp { response })
    };
    let responses = ranges.iter().map(read_range).collect::<Result<_, _>>()?;
    Ok(TxnResponse { header: revision_header(store.revision()), succeeded, responses })
}

/// Refuses a put with an unknown lease, and one that is to keep the value or lease of a key that
/// does not exist. The key has to exist before the transaction: it is not enough that an earlier
/// operation creates it.
fn check_put(
    store: &StoreView,
    leases: &Leases,
    it: &PutRequest,
    counts: &mut OperationCounts,
) -> Result<(), OperationError> {
    if it.ignore_value || it.ignore_lease {
        counts.ranges += 1;
        let exists = store.range(&KeyRange::One(it.key.clone()), 0, 1, true)?.count > 0;
        if !exists {
            return Err(ApiError::KeyNotFound.into());
        }
    }
    Ok(leases.check_exists(it.lease)?)
}

/// Refuses a range at a revision that is compacted or later than the current one. Outside of
/// transactions a negative revision means the current one. Here it is compared with the compacted
/// revision like any other, as in etcd.
fn check_range(store: &StoreView, it: &RangeRequest) -> Result<(), ApiError> {
    // As in etcd, the compacted revision is -1 until the first compaction.
    let compacted = if store.compacted() > 0 { store.compacted() } else { -1 };
    match it.revision {
        0 => Ok(()),
        at if at > store.revision() => Err(ApiError::FutureRevision),
        at if at < compacted => Err(ApiError::Compacted),
        _ => Ok(()),
    }
}

fn all_comparisons_hold(
    store: &StoreView,
    comparisons: &[Compare],
    counts: &mut OperationCounts,
) -> Result<bool, OperationError> {
    for it in comparisons {
        counts.ranges += 1;
        if !comparison_holds(store, it)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn comparison_holds(store: &StoreView, it: &Compare) -> Result<bool, OperationError> {
    let (keys, is_value) = (key_range(&it.key, &it.range_end), it.target() == CompareTarget::Value);
    let mut is_empty = true;
    let holds_for_all =
        visit_while(store, &keys, store.revision(), Direction::Ascending, |head| {
            is_empty = false;
            let kv = if is_value {
                store.read_kv(head.revision)?
            } else {
                head.to_kv(Bytes::new(), Bytes::new())
            };
            Ok(comparison_holds_for(it, &kv))
        })?;
    if is_empty {
        // A missing key is compared as if its revisions, version and lease were 0. No comparison of
        // its value holds.
        return Ok(!is_value && comparison_holds_for(it, &KeyValue::default()));
    }
    Ok(holds_for_all)
}

/// Compares a key with the operand of a comparison. If the operand is not of the kind that the
/// target needs, it counts as 0 or as an empty value. As in etcd, an unknown target counts as equal
/// to any operand, and an unknown relation always holds.
fn comparison_holds_for(it: &Compare, kv: &KeyValue) -> bool {
    use std::cmp::Ordering::{Equal, Greater, Less};
    let operand = it.target_union.as_ref();
    let order = match CompareTarget::try_from(it.target) {
        Ok(CompareTarget::Version) => kv.version.cmp(&match operand {
            Some(TargetUnion::Version(it)) => *it,
            _ => 0,
        }),
        Ok(CompareTarget::Create) => kv.create_revision.cmp(&match operand {
            Some(TargetUnion::CreateRevision(it)) => *it,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&match operand {
            Some(TargetUnion::ModRevision(it)) => *it,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&match operand {
            Some(TargetUnion::Lease(it)) => *it,
            _ => 0,
        }),
        Ok(CompareTarget::Value) => kv.value.as_ref().cmp(match operand {
            Some(TargetUnion::Value(it)) => it.as_ref(),
            _ => &[],
        }),
        Err(_) => Equal,
    };
    match CompareResult::try_from(it.result) {
        Ok(CompareResult::Equal) => order == Equal,
        Ok(CompareResult::NotEqual) => order != Equal,
        Ok(CompareResult::Greater) => order == Greater,
        Ok(CompareResult::Less) => order == Less,
        Err(_) => true,
    }
}
