//! Executes puts and deletions within a transaction of the store. The caller checks the lease of a
//! put before, and attaches the keys to their leases after the commit.
//!
//! Source: etcd's `etcdserver/txn/put.go` and `delete.go`.

use quorate_io::proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
};

use super::operation_counts::OperationCounts;
use super::pairs::PairCollector;
use super::range::{key_range, visit_while};
use super::{OperationError, revision_header};
use crate::api_error::ApiError;
use crate::limits::Limit;
use crate::mvcc::{Direction, KeyReader, Txn};

/// Writes one key.
pub(super) fn put(
    kv_txn: &mut Txn<'_>,
    it: &PutRequest,
    counts: &mut OperationCounts,
    pairs: &mut PairCollector,
) -> Result<PutResponse, OperationError> {
    // The API refuses an empty key before it is proposed. It is checked again because another
    // version may have written one to the log, and no range request could read such a key.
    if it.key.is_empty() {
        return Err(ApiError::EmptyKey.into());
    }
    pairs.begin_operation();
    let (mut prev_kv, mut kept_value, mut lease) = (None, None, it.lease);
    if it.prev_kv || it.ignore_value || it.ignore_lease {
        counts.ranges += 1;
        if let Some(before) = kv_txn.get(&it.key) {
            if it.prev_kv {
                prev_kv = pairs.collect(kv_txn, &before, false)?;
            }
            if it.ignore_value {
                kept_value = Some(kv_txn.read_kv(before.revision)?.value);
            }
            if it.ignore_lease {
                lease = before.lease;
            }
        } else if it.ignore_value || it.ignore_lease {
            return Err(ApiError::KeyNotFound.into());
        }
    }
    let value = kept_value.as_ref().unwrap_or(&it.value);
    counts.puts += 1;
    counts.put_bytes += (it.key.len() + value.len()) as u64;
    if Limit::SharedValueBytes.is_reached_by(value.len()) {
        kv_txn.put_shared(it.key.clone(), value.clone(), lease);
    } else {
        kv_txn.put(&it.key, value, lease)?;
    }
    Ok(PutResponse { header: revision_header(kv_txn.revision()), prev_kv })
}

/// Deletes the keys of a range.
pub(super) fn delete_range(
    kv_txn: &mut Txn<'_>,
    it: &DeleteRangeRequest,
    counts: &mut OperationCounts,
    pairs: &mut PairCollector,
) -> Result<DeleteRangeResponse, OperationError> {
    let keys = key_range(&it.key, &it.range_end);
    counts.ranges += u64::from(it.prev_kv);
    counts.deletes += 1;
    pairs.begin_operation();
    let mut prev_kvs = Vec::new();
    if it.prev_kv && pairs.wants_pairs() {
        visit_while(kv_txn, &keys, kv_txn.revision(), Direction::Ascending, |head| {
            prev_kvs.extend(pairs.collect(kv_txn, &head, false)?);
            Ok(true)
        })?;
    }
    let deleted = i64::try_from(kv_txn.delete(&keys)).unwrap_or(i64::MAX);
    let header = revision_header(kv_txn.revision());
    Ok(DeleteRangeResponse { header, deleted, prev_kvs })
}
