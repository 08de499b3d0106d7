//! `RangeStream`: sends a range in chunks, which are all read at the same revision. Each chunk is
//! read only when it can be sent, into memory that the stream has reserved at its start.
//!
//! With a sort target but no order, each chunk is sorted by itself. etcd then continues after the
//! last key in that order, and so repeats or skips keys. Here each key is sent once.
//!
//! Source: etcd 3.7's `v3_server.go` (`rangeStream`).

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, try_unfold};
use prost::Message;
use quorate_io::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_io::proto::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse};
use quorate_io::proto::mvccpb::KeyValue;
use tonic::{Response, Status};

use crate::api::fairness::charged_body::Prepaid;
use crate::api::fairness::memory_budget::Reservation;
use crate::api::replica_access::Api;
use crate::api_error::ApiError;
use crate::apply::{Caller, RangeChunk};
use crate::replica::Replica;

/// The number of keys in the first chunk. For later chunks, it is estimated from the size of the
/// chunk before.
const FIRST_CHUNK_KEY_COUNT: i64 = 10;
/// A larger chunk has only one pair. It is well below the 4 MiB that gRPC clients accept by default.
const MAX_CHUNK_BYTES: usize = 1 << 20;
/// One chunk is being written, and the next one is held both as pairs and encoded.
const CHUNKS_IN_MEMORY: usize = 3;

type Chunks = BoxStream<'static, Result<RangeStreamResponse, Status>>;

/// Refuses requests that cannot be answered in chunks, with etcd's errors.
pub(super) fn check_streamable(request: &RangeRequest) -> Result<(), Status> {
    let is_default_order = matches!(
        (request.sort_target(), request.sort_order()),
        (_, SortOrder::None) | (SortTarget::Key, SortOrder::Ascend)
    );
    if !is_default_order {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }

    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if filters.iter().any(|revision| *revision != 0) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
}

/// The progress of a stream.
struct StreamProgress {
    caller: Option<Caller>,
    /// The part of the range that is still to be read. Its limit is the number of keys in the next
    /// chunk.
    request: RangeRequest,
    /// By what each chunk is sorted. `request` reads in the order of the keys.
    sort_target: SortTarget,
    /// Whether the client wants no values. `request` reads them if they are the sort target.
    keys_only: bool,
    memory: Arc<Reservation>,
    /// How many keys may still be sent; `None` for a request without a limit.
    remaining_keys: Option<i64>,
    /// How many keys were sent.
    sent_keys: i64,
    /// The store's revision when the first chunk was read; 0 before.
    first_revision: i64,
}

/// Waits for memory, and returns the chunks of a range. For a linearizable request, the caller has to
/// wait for the read barrier before.
pub(super) async fn start<R: Replica>(
    api: Arc<Api<R>>,
    caller: Option<Caller>,
    mut request: RangeRequest,
) -> Result<Response<Chunks>, ApiError> {
    let memory = Arc::new(api.response_memory.reserve(CHUNKS_IN_MEMORY * MAX_CHUNK_BYTES).await?);

    let sort_target = request.sort_target();
    let keys_only = request.keys_only;
    request.set_sort_target(SortTarget::Key);
    request.keys_only &= sort_target != SortTarget::Value;
    let progress = StreamProgress {
        caller,
        remaining_keys: (request.limit > 0).then_some(request.limit),
        request,
        sort_target,
        keys_only,
        memory: Arc::clone(&memory),
        sent_keys: 0,
        first_revision: 0,
    };

    let chunks = try_unfold(Some(progress), move |progress| {
        let api = Arc::clone(&api);
        async move {
            let Some(progress) = progress else { return Ok(None) };
            let (chunk, next) = progress.next_chunk(&api).await?;
            Ok(Some((RangeStreamResponse { range_response: Some(chunk) }, next)))
        }
    });
    let chunks = chunks.map(|chunk: Result<_, ApiError>| chunk.map_err(Status::from));

    let mut response = Response::new(chunks.boxed());
    response.extensions_mut().insert(Prepaid(memory));
    Ok(response)
}

impl StreamProgress {
    async fn read<R: Replica>(&self, api: &Arc<Api<R>>) -> Result<RangeResponse, ApiError> {
        let chunk = RangeChunk {
            request: self.request.clone(),
            max_bytes: api.options().max_message_bytes().min(MAX_CHUNK_BYTES),
        };
        let (response, _) =
            api.read_reserved(&self.request.key, self.caller.as_ref(), chunk).await?;
        Ok(response)
    }

    /// Reads the next chunk. Also returns the progress after it, which is `None` after the last
    /// chunk.
    async fn next_chunk<R: Replica>(
        mut self,
        api: &Arc<Api<R>>,
    ) -> Result<(RangeResponse, Option<StreamProgress>), ApiError> {
        if api.is_stopping() {
            return Err(ApiError::Stopped);
        }
        if self.request.count_only {
            let mut response = self.read(api).await?;
            api.fill_header(&mut response.header);
            return Ok((response, None));
        }

        if self.first_revision == 0 {
            self.request.limit = FIRST_CHUNK_KEY_COUNT;
        }
        if let Some(remaining_keys) = self.remaining_keys {
            self.request.limit = self.request.limit.min(remaining_keys);
        }
        let chunk = self.read(api).await?;
        if self.first_revision == 0 {
            self.first_revision = chunk.header.as_ref().map_or(0, |header| header.revision);
            if self.request.revision <= 0 {
                self.request.revision = self.first_revision;
            }
        }

        let chunk_keys = i64::try_from(chunk.kvs.len()).unwrap_or(i64::MAX);
        self.sent_keys += chunk_keys;
        self.remaining_keys = self.remaining_keys.map(|remaining_keys| remaining_keys - chunk_keys);
        let last = chunk.kvs.last().map(|pair| pair.key.clone());
        let size = chunk.encoded_len();
        let mut response = RangeResponse { kvs: chunk.kvs, ..RangeResponse::default() };

        // A single pair may be larger than a chunk should be.
        self.memory.resize(self.memory.amount().max(2 * size));
        sort_chunk(&mut response.kvs, self.sort_target);
        if self.keys_only {
            for pair in &mut response.kvs {
                pair.value = Bytes::new();
            }
        }

        let next = match last {
            Some(last) if chunk.more => Some(next_key(&last)),
            _ => None,
        };
        if let Some(next) = &next {
            self.request.key = next.clone();
            let target_bytes = api.options().max_request_bytes.min(MAX_CHUNK_BYTES);
            self.request.limit = next_chunk_key_count(chunk_keys, size, target_bytes);
        }
        if next.is_some() && self.remaining_keys != Some(0) {
            return Ok((response, Some(self)));
        }

        response.header = Some(api.header(self.first_revision));
        response.more = chunk.more;
        response.count = self.sent_keys;
        if next.is_some() {
            self.request.count_only = true;
            response.count += self.read(api).await?.count;
        }
        Ok((response, None))
    }
}

/// Pairs with equal sort targets stay in the order of their keys.
fn sort_chunk(kvs: &mut [KeyValue], target: SortTarget) {
    match target {
        SortTarget::Key => {}
        SortTarget::Version => kvs.sort_by_key(|pair| pair.version),
        SortTarget::Create => kvs.sort_by_key(|pair| pair.create_revision),
        SortTarget::Mod => kvs.sort_by_key(|pair| pair.mod_revision),
        SortTarget::Value => kvs.sort_by(|left, right| left.value.cmp(&right.value)),
    }
}

/// The first key after `key` in lexical order.
fn next_key(key: &[u8]) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}

/// How many keys the next chunk should have so that it has about `target_bytes`, estimated from the
/// last chunk. The result is at most twice the number of keys in that chunk, because the next ones
/// may be larger.
fn next_chunk_key_count(last_keys: i64, last_bytes: usize, target_bytes: usize) -> i64 {
    let last_keys = last_keys.max(1);
    let key_bytes = i64::try_from(last_bytes).unwrap_or(i64::MAX) / last_keys;
    let keys = i64::try_from(target_bytes).unwrap_or(i64::MAX) / key_bytes.max(1);
    keys.clamp(1, last_keys.saturating_mul(2))
}
