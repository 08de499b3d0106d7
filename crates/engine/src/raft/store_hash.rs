//! Hashes the store for the corruption checks of this member and of its peers.
//!
//! Peers ask for the page `/members/hashkv/INDEX/REVISION/COMPACTED`. Hashing can take longer than the
//! peer port allows for a request, so it runs on another thread, and the caller repeats its request
//! until the hash is there.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use quorate_io::clock::Moment;
use quorate_types::{ClusterId, MemberId};
use serde::{Deserialize, Serialize};

use super::exit::RaftExit;
use super::node::{NodeInner, RaftNode};
use crate::apply::State;
use crate::mvcc::{StoreError, StoreScan};
use crate::platform::locks::Mutex;
use crate::platform::threads;
use crate::transport::Page;

const PATH_PREFIX: &str = "/members/hashkv/";
/// How long a result is kept for its caller. After that, the same request reads the store again.
const RESULT_LIFETIME: Duration = Duration::from_secs(3);
/// The most results that are kept. All members may ask at once when a cluster starts.
const MAX_RESULTS: usize = 16;

/// The state of the member that runs a check, with which the others are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashRequest {
    /// The index of the last applied entry. It distinguishes a member that has lost writes from one
    /// that lags, which the revision alone cannot (etcd#13766).
    index: u64,
    revision: i64,
    compacted: i64,
}

/// What a member answers to a [`HashRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HashAnswer {
    /// The hash, which is the same on all intact members.
    Hash(u32),
    /// The member has not applied the entry yet, or is still hashing.
    Pending,
    /// The member has compacted its history since, or could not read it.
    Unavailable,
}

/// The page with an answer. It has the IDs because another member may have taken over a peer URL.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct HashPage {
    /// The cluster of the answering member.
    pub cluster: ClusterId,
    /// The answering member.
    pub member: MemberId,
    /// Its answer.
    pub answer: HashAnswer,
}

impl HashRequest {
    /// The request for a comparison with this state.
    pub fn of(state: &State) -> HashRequest {
        let index = state.last_applied().map_or(0, |it| it.index);
        HashRequest { index, revision: state.revision(), compacted: state.kv.compacted() }
    }

    /// The path of the [`HashPage`] on a peer port.
    pub fn path(&self) -> String {
        format!("{PATH_PREFIX}{}/{}/{}", self.index, self.revision, self.compacted)
    }

    fn from_path(path: &str) -> Option<HashRequest> {
        let mut parts = path.strip_prefix(PATH_PREFIX)?.splitn(3, '/');
        Some(HashRequest {
            index: parts.next()?.parse().ok()?,
            revision: parts.next()?.parse().ok()?,
            compacted: parts.next()?.parse().ok()?,
        })
    }

    /// The records to hash, or the answer if there are none now.
    fn scan(&self, state: &State) -> Result<StoreScan, HashAnswer> {
        let own = HashRequest::of(state);
        let is_ahead = own.index > self.index;
        if is_ahead && own.compacted > self.compacted {
            return Err(HashAnswer::Unavailable);
        }
        // During a compaction of the index, making a scan visits every key under the state's lock.
        if own.index < self.index || state.kv.is_compacting_index() {
            return Err(HashAnswer::Pending);
        }
        // If both members are intact, this is the requested revision.
        let revision = if is_ahead { own.revision.min(self.revision) } else { own.revision };
        state.kv.scan(revision).map_err(|_| HashAnswer::Unavailable)
    }
}

/// The hashes of one member, of which one is computed at a time.
#[derive(Clone, Default)]
pub(super) struct StoreHashes(Arc<Mutex<HashResults>>);

#[derive(Default)]
struct HashResults {
    is_hashing: bool,
    finished: VecDeque<(HashRequest, HashAnswer, Moment)>,
}

impl NodeInner {
    /// The [`HashPage`] at this path; `None` for all other paths.
    pub(super) fn hash_page(&self, path: &str) -> Option<Page> {
        let answer = self.poll_hash(HashRequest::from_path(path)?);
        let page = HashPage { cluster: self.shared.ids.cluster, member: self.own_id(), answer };
        Some(Page::json(StatusCode::OK, serde_json::to_vec(&page).ok()?))
    }

    fn poll_hash(&self, request: HashRequest) -> HashAnswer {
        let mut results = self.store_hashes.0.lock();
        let now = self.shared.clock.monotonic();
        results.finished.retain(|(_, _, at)| now.since(*at) < RESULT_LIFETIME);
        if let Some((_, answer, _)) = results.finished.iter().find(|it| it.0 == request) {
            return *answer;
        }
        if results.is_hashing {
            return HashAnswer::Pending;
        }
        let scan = match request.scan(&self.shared.applied_state.read().state) {
            Ok(scan) => scan,
            Err(answer) => return answer,
        };
        results.is_hashing = true;
        let (hashes, shared) = (self.store_hashes.clone(), Arc::clone(&self.shared));
        tokio::spawn(async move {
            let answer = match threads::run_blocking(move || scan.hash()).await {
                Some(Ok(it)) => HashAnswer::Hash(it.hash),
                Some(Err(error)) => {
                    tracing::error!(%error, "the store could not be hashed");
                    if matches!(error, StoreError::Damaged(_)) {
                        shared.exit.report(RaftExit::from(&error));
                    }
                    HashAnswer::Unavailable
                }
                None => HashAnswer::Unavailable,
            };
            let mut results = hashes.0.lock();
            results.is_hashing = false;
            results.finished.push_front((request, answer, shared.clock.monotonic()));
            results.finished.truncate(MAX_RESULTS);
        });
        HashAnswer::Pending
    }
}

impl RaftNode {
    /// Answers a request as this member's [`HashPage`] does, and begins to hash if necessary.
    pub fn poll_hash(&self, request: HashRequest) -> HashAnswer {
        self.inner.poll_hash(request)
    }

    /// Stops the node because a check has found that its data is damaged.
    pub fn report_damage(&self, what: String) {
        self.inner.shared.exit.report(RaftExit::StorageDamaged(what));
    }
}
