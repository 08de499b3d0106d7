//! Reads keys for a client. A quick read whose values are in the page cache locks the state. Any
//! other one runs on another thread, on a view of the store that writes do not change, and first
//! waits for its memory.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_io::clock::Clock;

use super::large_response::{BUFFER_BYTES, SMALL_RESPONSE_BYTES};
use crate::api::clients::Client;
use crate::api::fairness::memory_budget::Reservation;
use crate::api::metrics::slow_calls::warn_of_slow_read;
use crate::api::replica_access::Api;
use crate::api_error::ApiError;
use crate::apply::{Answer, Caller, OperationCounts, ReadRequest};
use crate::checkpoint::without_waiting;
use crate::limits::Limit;
use crate::mvcc::StoreView;
use crate::replica::Replica;

/// Who reads, and what the log says about it.
#[derive(Clone, Copy)]
struct Read<'a> {
    call: &'static str,
    key: &'a Bytes,
    caller: Option<&'a Caller>,
    /// False for a repetition, which the metrics leave out.
    is_counted: bool,
}

/// The memory of a read, by the budget that it comes from.
enum Memory {
    Small(Reservation),
    Large(Reservation),
}

impl Memory {
    fn into_reservation(self) -> Reservation {
        let (Memory::Small(reservation) | Memory::Large(reservation)) = self;
        reservation
    }
}

impl<R: Replica> Api<R> {
    /// Answers a request from this member's own state, once the connection has room for a small
    /// response. The answer comes with the memory for sending it. `call` and `key` are for the log.
    pub(in crate::api) async fn read<Q: ReadRequest>(
        self: &Arc<Self>,
        call: &'static str,
        key: &Bytes,
        caller: Option<&Caller>,
        request: Q,
    ) -> Result<(Answer<Q::Response>, Reservation), ApiError> {
        let small = self.unsent_memory.reserve(SMALL_RESPONSE_BYTES).await?;
        let read = Read { call, key, caller, is_counted: true };
        let mut memory = Memory::Small(small);
        let (answer, request) = self.find_pairs(read, request, &mut memory).await?;

        let unread_bytes = answer.1.as_ref().map_or(0, |unread| unread.bytes());
        if !Limit::UnreservedReadBytes.is_exceeded_by(unread_bytes)
            || matches!(memory, Memory::Large(_))
        {
            return Ok((answer, memory.into_reservation()));
        }

        let bytes = BUFFER_BYTES.min(unread_bytes + SMALL_RESPONSE_BYTES);
        if let Some(large) = self.response_memory.try_reserve(bytes) {
            return Ok((answer, large));
        }

        // A read that waits holds nothing, so it delays neither the small calls of its connection
        // nor the deletion of compacted records. The box keeps the future of every read small.
        drop((answer, memory));
        Box::pin(async move {
            let mut memory = Memory::Large(self.response_memory.reserve(bytes).await?);
            let read = Read { is_counted: false, ..read };
            let (answer, _) = self.find_pairs(read, request, &mut memory).await?;
            Ok((answer, memory.into_reservation()))
        })
        .await
    }

    /// Like [`Api::read`], for a request that needs no more memory than the caller has reserved.
    pub(in crate::api) async fn read_reserved<Q: ReadRequest>(
        self: &Arc<Self>,
        key: &Bytes,
        caller: Option<&Caller>,
        request: Q,
    ) -> Result<Answer<Q::Response>, ApiError> {
        let read = Read { call: "Range", key, caller, is_counted: true };
        let mut memory = Memory::Large(self.response_memory.charge(0));
        let (answer, _) = self.find_pairs(read, request, &mut memory).await?;
        Ok(answer)
    }

    /// Searches the pairs of a request in the present state, only to learn the memory that they take.
    pub(in crate::api) async fn try_read<Q: ReadRequest>(
        self: &Arc<Self>,
        caller: Option<&Caller>,
        request: Q,
    ) -> Result<usize, ApiError> {
        let read = Read { call: "Txn", key: &Bytes::new(), caller, is_counted: false };
        let mut memory = Memory::Large(self.response_memory.charge(0));
        let (answer, _) = self.find_pairs(read, request, &mut memory).await?;
        Ok(held_bytes(&answer))
    }

    /// Returns the answer with the request. Exchanges `memory` if the search needs more.
    async fn find_pairs<Q: ReadRequest>(
        self: &Arc<Self>,
        read: Read<'_>,
        request: Q,
        memory: &mut Memory,
    ) -> Result<(Answer<Q::Response>, Q), ApiError> {
        let (cost, answer) = self.replica().read(|state| {
            request.authorize(state, read.caller)?;
            let cost = request.cost(&state.kv);
            if !cost.is_quick() {
                return Ok((cost, None));
            }

            let answer = without_waiting(|| self.answer(read, &request, &state.kv));
            if is_storage_failure(&answer) {
                return Ok((cost, None));
            }
            Ok::<_, ApiError>((cost, Some(answer?)))
        })?;
        if let Some(answer) = answer {
            return Ok((answer, request));
        }

        if Limit::UnreservedReadBytes.is_exceeded_by(cost.memory) {
            *memory = Memory::Large(self.response_memory.charge(0));
            // Only the search can tell that the pairs do not fit, and it ends as soon as it does.
            let bytes = (cost.memory + BUFFER_BYTES).min(self.response_memory.total_bytes());
            let large = Box::pin(self.response_memory.reserve(bytes));
            *memory = Memory::Large(large.await?);
        }

        let Read { call, is_counted, .. } = read;
        let api = Arc::clone(self);
        let key = read.key.clone();
        let caller = read.caller.cloned();
        let threads = if cost.is_quick() { &self.disk_threads } else { &self.search_threads };
        let client = Client::current();

        let answer = threads.run(move |cancellation| {
            let read = Read { call, key: &key, caller: caller.as_ref(), is_counted };
            // The permissions may have changed during the wait.
            let view = api.replica().read(|state| {
                request.authorize(state, read.caller).map(|()| state.kv.detach(cancellation))
            })?;
            Ok((client.sync_scope(|| api.answer(read, &request, &view))?, request))
        });
        let (answer, request) = answer.await?;

        // What the estimate or a sort has taken beyond the pairs must not stay reserved for a slow client.
        if let Memory::Large(reserved) = memory {
            reserved.resize(reserved.amount().min(held_bytes(&answer) + BUFFER_BYTES));
        }
        Ok((answer, request))
    }

    /// Answers a request and counts it. Logs it if it takes long.
    fn answer<Q: ReadRequest>(
        &self,
        read: Read<'_>,
        request: &Q,
        store: &StoreView,
    ) -> Result<Answer<Q::Response>, ApiError> {
        let begun = Clock.monotonic();
        let mut counts = OperationCounts::default();
        let answer = request.answer(store, self.options().response_bytes(), &mut counts);
        if read.is_counted && !is_storage_failure(&answer) {
            self.metrics().count_reads(counts);
        }

        let took = Clock.monotonic().since(begun);
        if took > self.options().slow_read_threshold {
            warn_of_slow_read(read.call, read.key, took);
            self.metrics().slow_reads.fetch_add(1, Ordering::Relaxed);
        }
        answer
    }
}

fn held_bytes<T>(answer: &Answer<T>) -> usize {
    answer.1.as_ref().map_or(0, |unread| unread.held_bytes())
}

fn is_storage_failure<T>(answer: &Result<T, ApiError>) -> bool {
    matches!(answer, Err(ApiError::StorageFailed))
}
