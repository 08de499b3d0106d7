//! The granted leases, and the keys attached to each. Only the leader counts down their time, and
//! proposes to revoke a lease when it has expired.
//!
//! The record of a key contains the ID of its lease. The attached keys are therefore not stored
//! separately, but collected from the records when the state is opened.
//!
//! Source: etcd's `lease/lessor.go`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::api_error::ApiError;
use crate::mvcc::{KeyRange, RecordHead};

/// The largest time to live of a lease, in seconds.
pub(super) const MAX_TTL_SECONDS: i64 = 9_000_000_000;

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lease {
    id: i64,
    ttl: i64,
    keys: Arc<BTreeSet<Bytes>>,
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

    /// The smallest range that contains all attached keys; `None` if there are none.
    pub(super) fn key_span(&self) -> Option<KeyRange> {
        let to = [&self.keys.last()?[..], &[0]].concat().into();
        Some(KeyRange::Span { from: self.keys.first()?.clone(), to })
    }
}

/// All leases. Clones share them until one changes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Leases {
    by_id: Arc<BTreeMap<i64, Lease>>,
    /// The lease of each key that has one, in parts by [`part_of`]. No part is empty.
    by_key: BTreeMap<u8, Arc<BTreeMap<Bytes, i64>>>,
}

/// The keys are divided, so that a clone that changes one of them does not have to copy all.
fn part_of(key: &[u8]) -> u8 {
    crc32c::crc32c(key).to_le_bytes()[0]
}

impl Leases {
    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Lease> {
        self.by_id.values()
    }

    /// Refuses the ID of a lease that does not exist. 0 stands for no lease and is always accepted.
    pub(super) fn check_exists(&self, id: i64) -> Result<(), ApiError> {
        if id == 0 || self.by_id.contains_key(&id) { Ok(()) } else { Err(ApiError::LeaseNotFound) }
    }

    pub(super) fn grant(&mut self, id: i64, ttl: i64) -> Result<(), ApiError> {
        if self.by_id.contains_key(&id) {
            return Err(ApiError::LeaseExists);
        }
        Arc::make_mut(&mut self.by_id).insert(id, Lease { id, ttl, keys: Arc::default() });
        Ok(())
    }

    /// Grants a lease, or changes its TTL.
    pub(super) fn set(&mut self, id: i64, ttl: i64) {
        Arc::make_mut(&mut self.by_id)
            .entry(id)
            .or_insert(Lease { id, ttl, keys: Arc::default() })
            .ttl = ttl;
    }

    /// Removes a lease. The caller has to delete its keys.
    pub(super) fn remove(&mut self, id: i64) {
        if let Some(lease) = Arc::make_mut(&mut self.by_id).remove(&id) {
            lease.keys().for_each(|key| self.forget_key(key));
        }
    }

    fn forget_key(&mut self, key: &[u8]) {
        if let Entry::Occupied(mut part) = self.by_key.entry(part_of(key)) {
            Arc::make_mut(part.get_mut()).remove(key);
            if part.get().is_empty() {
                part.remove();
            }
        }
    }

    /// Attaches a key to the lease in its newest record, or detaches it if there is none.
    pub(super) fn update_lease_of_key(&mut self, record: &RecordHead<'_>) {
        let lease = if record.tombstone { 0 } else { record.lease };
        self.attach(record.key, lease);
    }

    /// Attaches a key to a lease, and detaches it from the one that it had. If `id` is 0 or
    /// unknown, the key is only detached.
    fn attach(&mut self, key: &[u8], id: i64) {
        // The usual case: no key has a lease.
        if id == 0 && self.by_key.is_empty() {
            return;
        }
        match self.by_key.get(&part_of(key)).and_then(|it| it.get(key)) {
            Some(&old) if old == id => return,
            Some(&old) => {
                self.forget_key(key);
                if let Some(lease) = Arc::make_mut(&mut self.by_id).get_mut(&old) {
                    Arc::make_mut(&mut lease.keys).remove(key);
                }
            }
            None => {}
        }
        if id != 0
            && let Some(lease) = Arc::make_mut(&mut self.by_id).get_mut(&id)
        {
            // The key is copied, because it may share its buffer with a long value.
            let key = Bytes::copy_from_slice(key);
            Arc::make_mut(&mut lease.keys).insert(key.clone());
            Arc::make_mut(self.by_key.entry(part_of(&key)).or_default()).insert(key, id);
        }
    }
}
