//! Estimates by how many bytes an operation may enlarge the store, to compare the result with the
//! quota.
//!
//! Source: etcd's `storage/quota.go`.

use prost::Message;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::Operation;
use super::moves::{MoveOperation, MoveStep};

/// The value that stands for no quota.
pub const NO_QUOTA: u64 = u64::MAX;

/// The bytes that are estimated for a put in addition to its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// The bytes that are estimated for a lease.
const LEASE_BYTES: u64 = 64;

/// The bytes that an operation may add to the store; 0 for one that needs no space.
pub(super) fn cost_bytes(operation: &Operation) -> u64 {
    match operation {
        Operation::Put(it) => put_cost_bytes(it),
        Operation::Txn(it) => txn_cost_bytes(it),
        Operation::LeaseGrant(_) => LEASE_BYTES,
        Operation::Move(MoveOperation { step: Some(MoveStep::Append(it)), .. }) => {
            it.encoded_len() as u64
        }
        Operation::Move(_)
        | Operation::DeleteRange(_)
        | Operation::Compact(_)
        | Operation::LeaseRevoke(_)
        | Operation::Alarm(_)
        | Operation::Publish(_)
        | Operation::Auth(_)
        | Operation::IssueToken(_)
        | Operation::RaiseFormat(_)
        | Operation::Downgrade(_) => 0,
    }
}

fn put_cost_bytes(it: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + it.key.len() as u64 + it.value.len() as u64
}

/// The cost of the more expensive branch, because it is not known yet which one will be executed.
fn txn_cost_bytes(it: &TxnRequest) -> u64 {
    ops_cost_bytes(&it.success).max(ops_cost_bytes(&it.failure))
}

fn ops_cost_bytes(ops: &[RequestOp]) -> u64 {
    ops.iter()
        .map(|it| match &it.request {
            Some(Request::RequestPut(it)) => put_cost_bytes(it),
            Some(Request::RequestTxn(it)) => txn_cost_bytes(it),
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => 0,
        })
        .sum()
}
