//! The calls that only backups need, among them a watch of all keys.

use bytes::Bytes;
use futures_util::stream::poll_fn;
use quorate_io::proto::etcdserverpb::compare::CompareResult;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::watch_client::WatchClient;
use quorate_io::proto::mvccpb::KeyValue;
use quorate_io::proto::mvccpb::event::EventType;
use quorate_io::proto::{BATCHED_WATCH_KEY, etcdserverpb as pb};
use tokio::sync::mpsc;
use tonic::metadata::MetadataValue;

use super::keys::prefix_range;
use super::own_watch::WatchMark;
use super::{Client, ClientError, TokenChannel};

/// The largest answer that is accepted. A node accepts requests of up to 64 MiB.
const MAX_ANSWER_BYTES: usize = 128 << 20;
const WATCH_CALL_NAME: &str = "watch";

/// A put or a deletion.
#[derive(Clone, Debug)]
pub struct WatchEvent {
    /// The key after the change. After a deletion, only `key` and `mod_revision` are set.
    pub kv: KeyValue,
    /// Whether the key was deleted.
    pub is_deletion: bool,
    /// Whether this is the last event of its revision.
    pub ends_revision: bool,
}

/// What a watch reports.
#[derive(Debug)]
pub enum WatchUpdate {
    /// The next events, in order.
    Events(Vec<WatchEvent>),
    /// The watch has ended, because the store is compacted to this revision.
    Compacted(i64),
}

/// A watch of all keys.
#[derive(Debug)]
pub struct Watch {
    endpoint: String,
    _mark: WatchMark,
    /// Keeps the stream of requests open.
    _requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
    /// The last event of a fragment. Only the next fragment shows whether it ends its revision.
    held_back: Option<WatchEvent>,
}

impl Client {
    /// Watches all keys from a revision on. Quorate's engine delays an event by up to 100 ms after
    /// an earlier one, to send them in batches.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn watch_all(&self, endpoint: &str, revision: i64) -> Result<Watch, ClientError> {
        let send = |channel: TokenChannel| async move {
            let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: Bytes::from_static(&[0]),
                range_end: Bytes::from_static(&[0]),
                start_revision: revision,
                // Otherwise etcd sends up to a thousand revisions of any size in one message.
                fragment: true,
                ..pb::WatchCreateRequest::default()
            });
            let (sender, mut receiver) = mpsc::channel(1);
            // The channel is new, so it is open and has room.
            let _ = sender.try_send(pb::WatchRequest { request_union: Some(create) });
            let mut client =
                WatchClient::new(channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
            let mut call = tonic::Request::new(poll_fn(move |context| receiver.poll_recv(context)));
            call.metadata_mut().insert(BATCHED_WATCH_KEY, MetadataValue::from_static("true"));
            let answer = client.watch(call).await?;
            Ok(answer.map(|responses| (WatchMark::open(channel), sender, responses)))
        };
        let (mark, sender, responses) = self.call(WATCH_CALL_NAME, endpoint, send).await?;
        Ok(Watch {
            endpoint: endpoint.to_owned(),
            _mark: mark,
            _requests: sender,
            responses,
            held_back: None,
        })
    }

    /// The TTL in seconds with which a lease was granted; `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn granted_ttl(&self, endpoint: &str, id: i64) -> Result<Option<i64>, ClientError> {
        let send = |channel| async move {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            LeaseClient::new(channel).lease_time_to_live(request).await
        };
        Ok(Some(self.call("TTL of a lease", endpoint, send).await?.granted_ttl)
            .filter(|it| *it > 0))
    }

    /// Discards the history before a revision.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn compact(&self, endpoint: &str, revision: i64) -> Result<(), ClientError> {
        let send = |channel| async move {
            KvClient::new(channel)
                .compact(pb::CompactionRequest { revision, physical: false })
                .await
        };
        self.call("compaction", endpoint, send).await.map(drop)
    }

    /// Reads a key with its revisions and lease.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn get_key_value(
        &self,
        endpoint: &str,
        key: &[u8],
    ) -> Result<Option<KeyValue>, ClientError> {
        let request = pb::RangeRequest { key: key.to_vec().into(), ..Default::default() };
        Ok(self.range("get", endpoint, request).await?.kvs.pop())
    }

    /// Reads up to `limit` keys that begin with `prefix`, from the key `from` on.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`].
    pub async fn get_page(
        &self,
        endpoint: &str,
        prefix: &[u8],
        from: &[u8],
        limit: i64,
    ) -> Result<Vec<KeyValue>, ClientError> {
        let request = pb::RangeRequest { key: from.to_vec().into(), limit, ..prefix_range(prefix) };
        Ok(self.range("list of keys", endpoint, request).await?.kvs)
    }

    /// Writes a key with its lease, if the revision at which each key in `expected` was last changed
    /// compares in this way with the one beside it. It is 0 for a key that does not exist. Returns
    /// whether the key was written.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`]. After an ambiguous one, the write may have been carried out.
    pub async fn put_with_lease(
        &self,
        endpoint: &str,
        kv: &KeyValue,
        expected: &[(&[u8], CompareResult, i64)],
    ) -> Result<bool, ClientError> {
        let send = |channel| async move {
            let KeyValue { key, value, lease, .. } = kv.clone();
            let compare = |&(key, result, revision): &(&[u8], CompareResult, i64)| pb::Compare {
                result: result.into(),
                key: key.to_vec().into(),
                target: pb::compare::CompareTarget::Mod.into(),
                target_union: Some(pb::compare::TargetUnion::ModRevision(revision)),
                ..pb::Compare::default()
            };
            let put = pb::PutRequest { key, value, lease, ..pb::PutRequest::default() };
            let request = Some(pb::request_op::Request::RequestPut(put));
            let txn = pb::TxnRequest {
                compare: expected.iter().map(compare).collect(),
                success: vec![pb::RequestOp { request }],
                failure: Vec::new(),
            };
            KvClient::new(channel).txn(txn).await
        };
        Ok(self.call("put", endpoint, send).await?.succeeded)
    }
}

impl Watch {
    /// Waits for the next message, without a time limit. No event is lost if this is cancelled.
    ///
    /// # Errors
    ///
    /// Any [`ClientError`]. The watch has ended then.
    pub async fn next_update(&mut self) -> Result<WatchUpdate, ClientError> {
        let failed = |status| ClientError::from_status(WATCH_CALL_NAME, &self.endpoint, status);
        let ended = |reason| failed(tonic::Status::aborted(format!("it has ended: {reason}")));
        let response = self.responses.message().await.map_err(failed)?;
        let response = response.ok_or_else(|| ended("the member has closed the stream"))?;
        if response.compact_revision > 0 {
            return Ok(WatchUpdate::Compacted(response.compact_revision));
        }
        if response.canceled {
            return Err(ended(&response.cancel_reason));
        }
        if response.events.is_empty() {
            return Ok(WatchUpdate::Events(Vec::new()));
        }
        let mut events = Vec::with_capacity(response.events.len() + 1);
        events.extend(self.held_back.take());
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let kv = event.kv.ok_or_else(|| ended("an event has no key"))?;
            if let Some(previous) = events.last_mut() {
                previous.ends_revision = previous.kv.mod_revision != kv.mod_revision;
            }
            events.push(WatchEvent { kv, is_deletion, ends_revision: true });
        }
        self.held_back = events.pop_if(|_| response.fragment);
        Ok(WatchUpdate::Events(events))
    }
}
