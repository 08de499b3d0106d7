//! The queue of a lock or an election: how a client enters it, waits in it and leaves it.

use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_io::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_io::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::response_op::Response;
use quorate_io::proto::etcdserverpb::watch_create_request::FilterType;
use quorate_io::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest,
};
use quorate_io::proto::v3electionpb::LeaderKey;
use tokio::sync::oneshot;
use tonic::Status;

use super::local_client::LocalClient;
use crate::api::clients::Client;
use crate::api::connection::Connection;
use crate::api_error::ApiError;
use crate::replica::Replica;

/// The TTL of the lease for a client that names none (etcd's `defaultSessionTTL`).
const DEFAULT_TTL_SECONDS: i64 = 60;

/// A key that is the first of its queue.
pub(super) struct Ownership {
    pub(super) key: LeaderKey,
    pub(super) header: Option<ResponseHeader>,
}

impl<R: Replica> LocalClient<R> {
    /// Enters the queue `name` and waits to be its first. Returns `None` if the key was deleted
    /// meanwhile, for example because its lease expired. If the future is dropped while it waits,
    /// the key is removed, so that it does not block the queue.
    pub(super) async fn acquire(
        self,
        name: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Option<Ownership>, Status> {
        let (_waiting, cancelled) = oneshot::channel::<()>();
        let work = Client::current().scope(async move {
            let key = self.enter(name, lease, value).await?;
            let result = self.wait_until_first(&key, cancelled).await;
            if result.is_err() {
                // If this fails too, the key is deleted when its lease ends.
                let _ = self.leave(&key).await;
            }
            result
        });
        let task = tokio::spawn(Connection::current().scope(work));
        task.await.map_err(|_| ApiError::Stopped)?
    }

    /// Replaces the value of a key, unless the key has left its queue.
    pub(super) async fn set_value(
        &self,
        key: &LeaderKey,
        value: Bytes,
    ) -> Result<TxnResponse, Status> {
        // A request that names no lease must not make the key permanent.
        let (lease, ignore_lease) = (key.lease, key.lease == 0);
        let put = PutRequest {
            key: key.key.clone(),
            value,
            lease,
            ignore_lease,
            ..PutRequest::default()
        };
        self.txn(if_created_at(&key.key, key.rev, Request::RequestPut(put))).await
    }

    /// Deletes a key, unless it was deleted and created again.
    pub(super) async fn leave(&self, key: &LeaderKey) -> Result<TxnResponse, Status> {
        let delete = DeleteRangeRequest { key: key.key.clone(), ..DeleteRangeRequest::default() };
        self.txn(if_created_at(&key.key, key.rev, Request::RequestDeleteRange(delete))).await
    }

    /// Creates the key of a lease. If it exists, it keeps its position and gets the value.
    async fn enter(
        &self,
        name: Bytes,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<LeaderKey, Status> {
        let lease = if lease == 0 { self.grant_lease(DEFAULT_TTL_SECONDS).await? } else { lease };
        // Go formats a negative number with a sign, and not as two's complement.
        let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let key = Bytes::from([&name, suffix.as_bytes()].concat());
        let first_value = value.clone().unwrap_or_default();
        let put =
            PutRequest { key: key.clone(), value: first_value, lease, ..PutRequest::default() };
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let mut txn = if_created_at(&key, 0, Request::RequestPut(put));
        txn.failure.push(RequestOp { request: Some(Request::RequestRange(get)) });
        let mut response = self.txn(txn).await?;
        let existing = match response.responses.pop().and_then(|it| it.response) {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        };
        let rev = existing.as_ref().map_or(revision_of(response.header), |it| it.create_revision);
        let key = LeaderKey { name, key, rev, lease };
        if let Some(value) = value.filter(|value| existing.is_some_and(|it| it.value != value)) {
            self.set_value(&key, value).await?;
        }
        Ok(key)
    }

    /// Each client watches only the key before its own, so that a release wakes one of them.
    async fn wait_until_first(
        &self,
        key: &LeaderKey,
        mut cancelled: oneshot::Receiver<()>,
    ) -> Result<Option<Ownership>, Status> {
        let own_and_previous = RangeRequest {
            max_create_revision: key.rev,
            sort_order: SortOrder::Descend.into(),
            limit: 2,
            keys_only: true,
            ..first_of_queue(&key.name)
        };
        loop {
            let found = self.range(own_and_previous.clone()).await?;
            if found.kvs.first().is_none_or(|it| it.key != key.key) {
                return Ok(None);
            }
            let Some(previous) = found.kvs.get(1) else {
                return Ok(Some(Ownership { key: key.clone(), header: found.header }));
            };
            let revision = revision_of(found.header);
            tokio::select! {
                deleted = self.wait_for_deletion(&previous.key, revision) => deleted?,
                deleted = self.wait_for_deletion(&key.key, revision) => deleted?,
                _ = &mut cancelled => return Err(Status::cancelled("context canceled")),
            }
        }
    }

    /// Returns when a key is deleted after a revision, or when a compaction hides whether it was.
    async fn wait_for_deletion(&self, key: &Bytes, revision: i64) -> Result<(), Status> {
        let request = WatchCreateRequest {
            key: key.clone(),
            start_revision: revision + 1,
            filters: vec![FilterType::Noput.into()],
            ..WatchCreateRequest::default()
        };
        self.watch(request).await?.try_next().await.map(drop)
    }
}

/// The request for the oldest key with the prefix `NAME/`.
pub(super) fn first_of_queue(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, &[b'/' + 1]].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..RangeRequest::default()
    }
}

pub(super) fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |it| it.revision)
}

/// A transaction that makes a request if a key was created at this revision. The revision 0 means
/// that the key does not exist.
fn if_created_at(key: &Bytes, revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        key: key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(request) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}
