//! Replaces the crate of this name, which tells sled which leaves to evict from memory.
//!
//! The original keeps at least 256 leaves however large they are. While a store of format 1 is
//! migrated, about 8,000 values would stay in memory, which is several GiB if they are large.

use std::sync::{Arc, Mutex, PoisonError};

use lru::LruCache;

/// The eviction policy of one database. Clones share it.
#[derive(Clone, Debug)]
pub struct CacheAdvisor {
    capacity_bytes: usize,
    /// The sizes of the cached leaves, and their sum.
    cached: Arc<Mutex<(LruCache<u64, usize>, usize)>>,
    evicted: Vec<(u64, usize)>,
}

impl CacheAdvisor {
    /// A policy that evicts the least recently used leaves above this size.
    pub fn new(capacity_bytes: usize, _entry_percent: u8) -> CacheAdvisor {
        let cached = Arc::new(Mutex::new((LruCache::unbounded(), 0)));
        CacheAdvisor { capacity_bytes, cached, evicted: Vec::new() }
    }

    /// Records the use of a leaf, and returns the IDs and sizes of the leaves to evict.
    pub fn accessed_reuse_buffer(&mut self, id: u64, bytes: usize) -> &[(u64, usize)] {
        self.evicted.clear();
        let (sizes, total) = &mut *self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        *total = *total + bytes - sizes.put(id, bytes).unwrap_or(0);
        while *total > self.capacity_bytes
            && sizes.len() > 1
            && let Some((id, bytes)) = sizes.pop_lru()
        {
            *total -= bytes;
            self.evicted.push((id, bytes));
        }
        &self.evicted
    }
}
