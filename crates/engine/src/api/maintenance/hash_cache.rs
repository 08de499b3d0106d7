//! Stores the hashes that `HashKV` has returned, because they cannot be computed again after a
//! compaction.
//!
//! The hash at a revision covers all records up to it. A compaction at that revision removes some
//! of these records. If a client then repeats its request, it gets the stored hash. A member
//! without a stored hash, for example after a restart, computes another one from the remaining
//! records. Clients that compare the hashes of members therefore have to compare only those with
//! the same `compact_revision`, which is part of each response.
//!
//! etcd computes and stores a hash at every compaction (`storage/mvcc/hash.go`). For that it has to
//! read the whole store, so only hashes that were requested are stored here.

use std::collections::VecDeque;

use crate::mvcc::KeyValueHash;
use crate::platform::locks::Mutex;

/// The number of hashes that are stored. If there are more, the oldest is dropped (etcd's
/// `hashStorageMaxSize`).
const MAX_HASHES: usize = 10;

/// The latest hashes that `HashKV` has returned.
#[derive(Debug, Default)]
pub(in crate::api) struct HashCache(Mutex<VecDeque<KeyValueHash>>);

impl HashCache {
    /// The stored hash at a revision. `None` if there is none, or if `revision` is not the
    /// compacted revision: at a later one, the hash can still be computed.
    pub(in crate::api) fn get(&self, revision: i64, compacted: i64) -> Option<KeyValueHash> {
        if revision <= 0 || revision != compacted {
            return None;
        }
        self.0.lock().iter().rev().find(|hash| hash.revision == revision).copied()
    }

    /// Adds a hash, and drops the oldest one if there are too many.
    pub(in crate::api) fn insert(&self, hash: KeyValueHash) {
        let mut hashes = self.0.lock();
        if !hashes.contains(&hash) {
            hashes.push_back(hash);
        }
        if hashes.len() > MAX_HASHES {
            hashes.pop_front();
        }
    }
}
