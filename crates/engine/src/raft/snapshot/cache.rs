//! Keeps the last snapshot that was made for a follower.
//!
//! An interrupted transfer can continue only with the same snapshot, and openraft asks for one every
//! second while a follower is down. But a snapshot keeps compacted records on disk, and a follower may
//! lack the room for it. So only progress keeps it alive, and attempts do not.

use std::sync::Arc;
use std::time::Duration;

use quorate_io::clock::Moment;
use quorate_types::MemberId;

use super::outgoing::OutgoingSnapshot;
use crate::platform::locks::Mutex;
use crate::raft::adapter::types::LogId;

/// How long a snapshot is kept after it was made, or after a follower last accepted a part of it.
const LIFETIME: Duration = Duration::from_secs(60);

/// See [the module](self).
#[derive(Debug, Default)]
pub(crate) struct OutgoingSnapshotCache(Mutex<Option<CachedSnapshot>>);

#[derive(Debug)]
struct CachedSnapshot {
    snapshot: Arc<OutgoingSnapshot>,
    used_at: Moment,
    /// The follower that has last accepted a part of it.
    receiver: Option<MemberId>,
}

impl OutgoingSnapshotCache {
    pub(crate) fn insert(&self, snapshot: Arc<OutgoingSnapshot>, now: Moment) {
        *self.0.lock() = Some(CachedSnapshot { snapshot, used_at: now, receiver: None });
    }

    /// The snapshot, unless nobody has a part of it and a new one may be smaller. The arguments
    /// describe the store as it is now.
    pub(crate) fn get(&self, compacted: i64, disk_bytes: u64) -> Option<Arc<OutgoingSnapshot>> {
        let cached = self.0.lock();
        let CachedSnapshot { snapshot, receiver, .. } = cached.as_ref()?;
        let has_shrunk = compacted > snapshot.compacted() || disk_bytes < snapshot.disk_bytes;
        (!snapshot.has_expired() && (receiver.is_some() || !has_shrunk))
            .then(|| Arc::clone(snapshot))
    }

    /// Records that a follower has accepted a part of the snapshot with this ID.
    pub(crate) fn record_progress(&self, id: LogId, receiver: MemberId, now: Moment) {
        if let Some(it) = self.0.lock().as_mut().filter(|it| it.snapshot.id == id) {
            (it.used_at, it.receiver) = (now, Some(receiver));
        }
    }

    /// Drops a snapshot that a follower cannot use, unless another follower is receiving it.
    pub(crate) fn record_refusal(&self, id: LogId, follower: MemberId) {
        self.0
            .lock()
            .take_if(|it| it.snapshot.id == id && it.receiver.is_none_or(|it| it == follower));
    }

    pub(crate) fn evict_unused(&self, now: Moment) {
        self.0.lock().take_if(|it| now.since(it.used_at) > LIFETIME);
    }

    /// Drops the snapshot with this ID, because a follower has installed it.
    pub(crate) fn remove(&self, id: LogId) {
        self.0.lock().take_if(|it| it.snapshot.id == id);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::checkpoint::MemoryCheckpoint;
    use crate::mvcc::Store;
    use crate::raft::adapter::types::{SnapshotMeta, log_id};

    #[test]
    fn a_refusal_drops_the_snapshot_unless_another_follower_is_receiving_it() {
        let (id, follower) = (log_id(1, 9), MemberId(1));
        for (receiver, is_kept) in
            [(None, false), (Some(follower), false), (Some(MemberId(2)), true)]
        {
            let scan = Store::new(Arc::new(MemoryCheckpoint::default())).scan(0).unwrap();
            let snapshot =
                OutgoingSnapshot::new(id, SnapshotMeta::default(), Bytes::new(), 0, scan);
            let cache = OutgoingSnapshotCache::default();
            cache.insert(snapshot, Moment(0));
            if let Some(receiver) = receiver {
                cache.record_progress(id, receiver, Moment(0));
            }
            cache.record_refusal(id, follower);
            assert_eq!(cache.get(0, 0).is_some(), is_kept, "{receiver:?}");
        }
    }
}
