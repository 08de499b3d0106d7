//! Makes writes wait for the memory of their responses. A client that does not
//! read is thus slowed down before further responses are made for it.

use std::sync::Arc;

use quorate_io::clock::Clock;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{RequestOp, TxnRequest};
use tokio::time::timeout;

use super::memory_budget::{FLOOR_BYTES, Reservation};
use crate::api::connection::Connection;
use crate::api::kv::large_response::{BUFFER_BYTES, SMALL_RESPONSE_BYTES};
use crate::api::replica_access::Api;
use crate::api_error::ApiError;
use crate::apply::{Answer, Caller, Operation, ReadRequest};
use crate::limits::Limit;
use crate::mvcc::KeyRange;
use crate::replica::Replica;

/// A transaction needs a reservation unless the reads of so many like it fit into the budget.
const UNRESERVED_TXNS: usize = 128;

impl<R: Replica> Api<R> {
    /// The size of the values that are read from the store when an operation is applied: those that its
    /// puts keep, and the previous one that a single put returns. Refuses an operation whose kept values
    /// could never fit, because once it is committed, every member has to hold them.
    pub(in crate::api) fn stored_value_bytes(
        &self,
        operation: &Operation,
    ) -> Result<usize, ApiError> {
        let (kept, previous) = self.replica().read(|state| {
            let previous = match operation {
                Operation::Put(put) if put.prev_kv => {
                    state.kv.summary(&KeyRange::One(put.key.clone())).record_bytes
                }
                _ => 0,
            };
            (state.kept_value_bytes(operation), previous)
        });

        if kept > self.options().memory_limit / 4 * 3 {
            return Err(ApiError::KeptValuesTooLarge);
        }
        Ok(kept + previous)
    }

    /// Holds back a write that may return pairs while its connection has more than its share of
    /// unsent responses. Once the write is committed, its response has to be made.
    pub(in crate::api) async fn wait_for_unsent(
        &self,
        operation: &Operation,
    ) -> Result<(), ApiError> {
        let may_return_pairs = match operation {
            Operation::Put(put) => put.prev_kv,
            Operation::DeleteRange(delete) => delete.prev_kv,
            Operation::Txn(_) => true,
            _ => false,
        };

        if may_return_pairs && Connection::current().unsent_bytes() > FLOOR_BYTES {
            self.unsent_memory.reserve(0).await?;
        }
        Ok(())
    }

    /// Waits for the memory that the reads of a writing transaction are expected to take, because
    /// applying it cannot wait. `None` if they take little, or if it does not come in time: frozen
    /// readers must not stop writes, and the replica has a budget of its own.
    ///
    /// If they may never fit, they are tried alone first, so that the transaction is refused before it has written.
    pub(in crate::api) async fn reserve_for_reads(
        self: &Arc<Self>,
        caller: Option<&Caller>,
        request: &TxnRequest,
    ) -> Result<Option<Reservation>, ApiError> {
        let (begun, patience) = (Clock.monotonic(), self.options().request_timeout() / 2);
        let mut bytes = self.replica().read(|state| request.cost(&state.kv)).memory;
        if bytes > self.response_memory.total_bytes() {
            let tried = timeout(patience, self.try_branches(caller, request)).await;
            bytes = tried.map_err(|_| ApiError::TooManyLargeResponses)??;
        }

        let is_small = !Limit::UnreservedTxnBytes.is_exceeded_by(bytes)
            && bytes <= self.options().response_bytes() / UNRESERVED_TXNS;
        if is_small {
            return Ok(None);
        }

        let memory = self.response_memory.clone().wait_for(bytes + BUFFER_BYTES);
        let patience_left = patience.saturating_sub(Clock.monotonic().since(begun));
        Ok(timeout(patience_left, memory).await.ok())
    }

    /// The memory for the reads of the larger branch. Both are tried, because another write may come first.
    async fn try_branches(
        self: &Arc<Self>,
        caller: Option<&Caller>,
        request: &TxnRequest,
    ) -> Result<usize, ApiError> {
        self.replica().read_barrier().await?;

        let TxnRequest { success, failure, .. } = without_writes(request);
        let mut most_bytes = 0;
        for reads in [success, failure] {
            match self
                .try_read(caller, TxnRequest { success: reads, ..TxnRequest::default() })
                .await
            {
                Ok(bytes) => most_bytes = most_bytes.max(bytes),
                // If this branch is taken, the transaction fails in the same way before it writes.
                Err(ApiError::Compacted | ApiError::FutureRevision) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(most_bytes)
    }

    /// Adds the memory for sending it to the answer of a write. This cannot be refused, because the
    /// write is committed.
    pub(in crate::api) async fn with_memory<T>(
        &self,
        answer: Answer<T>,
        reserved: Option<Reservation>,
    ) -> (Answer<T>, Reservation) {
        if let Some(memory) = reserved {
            return (answer, memory);
        }

        let unread_bytes = answer.1.as_ref().map(|unread| unread.bytes());
        let small_bytes = if unread_bytes.is_some() { SMALL_RESPONSE_BYTES } else { 0 };
        let mut memory = self.unsent_memory.charge(small_bytes);
        if let Some(bytes) = unread_bytes
            && Limit::UnreservedResponseBytes.is_exceeded_by(bytes)
        {
            let bytes = BUFFER_BYTES.min(bytes + SMALL_RESPONSE_BYTES);
            // The box keeps this rare case from enlarging the future of every transaction.
            memory = Box::pin(self.response_memory.clone().wait_for(bytes)).await;
        }
        (answer, memory)
    }
}

/// The comparisons and reads of a transaction, with those of nested ones.
fn without_writes(txn: &TxnRequest) -> TxnRequest {
    let read_of = |operation: &RequestOp| {
        let request = match operation.request.as_ref()? {
            Request::RequestRange(range) => Request::RequestRange(range.clone()),
            Request::RequestTxn(nested) => Request::RequestTxn(without_writes(nested)),
            Request::RequestPut(_) | Request::RequestDeleteRange(_) => return None,
        };
        Some(RequestOp { request: Some(request) })
    };

    TxnRequest {
        compare: txn.compare.clone(),
        success: txn.success.iter().filter_map(read_of).collect(),
        failure: txn.failure.iter().filter_map(read_of).collect(),
    }
}
