//! The granted leases, and the keys attached to each. Only the leader counts down their time, and
//! proposes to revoke a lease when it has expired.
//!
//! The record of a key contains the ID of its lease. The attached keys are therefore not stored
//! separately, but collected from the records when the state is opened.
//!
//! Source: etcd's `lease/lessor.go`.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use crate::api_error::ApiError;
use crate::mvcc::{Direction, KeyRange, KeyReader, RecordHead, StoreView, memory_cost};

/// The largest time to live of a lease, in seconds.
pub(super) const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    id: i64,
    ttl: i64,
    keys: RedBlackTreeSetSync<Bytes>,
    /// About how much memory `keys` takes.
    attachment_bytes: usize,
}

impl Lease {
    /// Its ID; never 0.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Its time to live without renewal, in seconds; at least 1.
    pub fn ttl(&self) -> i64 {
        self.ttl
    }

    /// The attached keys, ascending. They are deleted when the lease is revoked.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// Adds a key that it does not have yet.
    fn attach(&mut self, key: &[u8]) {
        // The key is copied, because it may share its buffer with a long value.
        self.keys.insert_mut(Bytes::copy_from_slice(key));
        self.attachment_bytes += memory_cost::of_attachment(key);
    }

    /// The first attached key that is not before this one.
    pub(super) fn first_key_from(&self, key: &[u8]) -> Option<&Bytes> {
        self.keys.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)).next()
    }
}

/// All leases. A clone takes constant time, and a change of it copies only the path to the lease
/// and to its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    by_id: RedBlackTreeMapSync<i64, Lease>,
    /// The sum of [`Lease::attachment_bytes`].
    attachment_bytes: usize,
}

impl Leases {
    /// The leases with these ascending IDs and their TTLs, and with their keys in a store that was just opened.
    pub(super) fn open(ttls: Vec<(i64, i64)>, store: &StoreView) -> Leases {
        let mut leases = Leases::default();
        if ttls.is_empty() {
            return leases;
        }

        // In the order of the leases, the tree is built without a search for each key, which would wait for memory.
        let mut attached = Vec::new();
        let all_keys = KeyRange::From(Bytes::new());
        let _: ControlFlow<()> =
            store.visit_keys(&all_keys, store.revision(), Direction::Ascending, |head| {
                attached.extend((head.lease != 0).then_some((head.lease, head.key)));
                ControlFlow::Continue(())
            });
        attached.sort_by_key(|(lease, _)| *lease);

        let mut attached = attached.into_iter().peekable();
        for (id, ttl) in ttls {
            let mut lease =
                Lease { id, ttl, keys: RedBlackTreeSetSync::default(), attachment_bytes: 0 };
            while let Some((owner, key)) = attached.next_if(|(owner, _)| *owner <= id) {
                if owner == id {
                    lease.attach(key);
                }
            }
            leases.attachment_bytes += lease.attachment_bytes;
            leases.by_id.insert_mut(id, lease);
        }
        leases
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Lease> {
        self.by_id.values()
    }

    /// About how much memory the leases and their lists of keys take.
    pub(super) fn memory_bytes(&self) -> usize {
        self.by_id.size() * memory_cost::LEASE_BYTES + self.attachment_bytes
    }

    /// Refuses the ID of a lease that does not exist. 0 stands for no lease and is always accepted.
    pub(super) fn check_exists(&self, id: i64) -> Result<(), ApiError> {
        if id == 0 || self.by_id.contains_key(&id) { Ok(()) } else { Err(ApiError::LeaseNotFound) }
    }

    pub(super) fn grant(&mut self, id: i64, ttl: i64) -> Result<(), ApiError> {
        if self.by_id.contains_key(&id) {
            return Err(ApiError::LeaseExists);
        }
        self.set(id, ttl);
        Ok(())
    }

    /// Grants a lease, or changes its TTL.
    pub(super) fn set(&mut self, id: i64, ttl: i64) {
        let former = self.get(id);
        let keys = former.map_or_default(|lease| lease.keys.clone());
        let attachment_bytes = former.map_or(0, |lease| lease.attachment_bytes);
        self.by_id.insert_mut(id, Lease { id, ttl, keys, attachment_bytes });
    }

    /// Removes a lease. The caller has to delete its keys.
    pub(super) fn remove(&mut self, id: i64) {
        self.attachment_bytes -= self.get(id).map_or(0, |lease| lease.attachment_bytes);
        self.by_id.remove_mut(&id);
    }

    /// Moves a key from its former lease to the one in its newest record. Either may be 0, or a
    /// lease that does not exist.
    pub(super) fn update_lease_of_key(&mut self, record: &RecordHead<'_>, former_id: i64) {
        let id = if record.tombstone { 0 } else { record.lease };
        let bytes = memory_cost::of_attachment(record.key);

        if former_id != 0
            && former_id != id
            && let Some(former) = self.by_id.get_mut(&former_id)
            && former.keys.remove_mut(record.key)
        {
            former.attachment_bytes -= bytes;
            self.attachment_bytes -= bytes;
        }

        if id != 0
            && let Some(lease) = self.by_id.get_mut(&id)
            && !lease.keys.contains(record.key)
        {
            lease.attach(record.key);
            self.attachment_bytes += bytes;
        }
    }
}
