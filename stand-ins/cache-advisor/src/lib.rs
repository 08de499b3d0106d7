//! Replaces the crate of this name, which tells sled which leaves to evict from memory.
//!
//! The original keeps at least 256 leaves however large they are, and cannot tell a scan from other
//! reads. After a start or a snapshot, about 8,000 values would stay in memory, which is several
//! GiB if they are large. It also never evicts the last leaves that an iterator has read.

use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex, PoisonError};

use lru::LruCache;

/// This many leaves stay cached even if they exceed the capacity, as with the original. Reading a
/// leaf of large values takes milliseconds, which is too long to repeat for each of its values.
const MIN_CACHED_LEAVES: usize = 256;
/// A scan needs only the leaf that it is reading. The limits leave room for several scans.
const SCANNED_BYTES: usize = 1 << 20;
const MIN_SCANNED_LEAVES: usize = 1;

thread_local! {
    static IS_SCANNING: Cell<bool> = const { Cell::new(false) };
    static USED_LEAVES: RefCell<Option<Vec<(u64, usize)>>> = const { RefCell::new(None) };
}

/// Declares that this thread reads each leaf only once, so that its leaves are evicted early.
pub fn mark_thread_as_scanning() {
    IS_SCANNING.set(true);
}

/// Runs `work`, and returns its result with the IDs and sizes of the leaves that it has used.
/// sled reports them only to this crate.
pub fn record_used_leaves<T>(work: impl FnOnce() -> T) -> (T, Vec<(u64, usize)>) {
    USED_LEAVES.set(Some(Vec::new()));
    let result = work();
    (result, USED_LEAVES.take().unwrap_or_default())
}

/// The eviction policy of one database. Clones share it.
#[derive(Clone, Debug)]
pub struct CacheAdvisor {
    lists: Arc<Mutex<Lists>>,
    evicted: Vec<(u64, usize)>,
}

/// Each leaf is in at most one of the lists.
#[derive(Debug)]
struct Lists {
    cached: LeafList,
    scanned: LeafList,
}

impl CacheAdvisor {
    /// A policy that evicts the least recently used leaves above this size.
    pub fn new(capacity_bytes: usize, _entry_percent: u8) -> CacheAdvisor {
        let lists = Lists {
            cached: LeafList::new(capacity_bytes, MIN_CACHED_LEAVES),
            scanned: LeafList::new(SCANNED_BYTES, MIN_SCANNED_LEAVES),
        };
        CacheAdvisor { lists: Arc::new(Mutex::new(lists)), evicted: Vec::new() }
    }

    /// Records the use of a leaf, and returns the IDs and sizes of the leaves to evict.
    pub fn accessed_reuse_buffer(&mut self, id: u64, bytes: usize) -> &[(u64, usize)] {
        USED_LEAVES.with_borrow_mut(|used| used.as_mut().map(|it| it.push((id, bytes))));
        self.evicted.clear();
        let mut lists = self.lists.lock().unwrap_or_else(PoisonError::into_inner);
        if !IS_SCANNING.get() {
            lists.scanned.remove(id);
            lists.cached.insert(id, bytes, &mut self.evicted);
        } else if !lists.cached.sizes.contains(&id) {
            lists.scanned.insert(id, bytes, &mut self.evicted);
        }
        &self.evicted
    }
}

/// Leaves in the order of their last use.
#[derive(Debug)]
struct LeafList {
    sizes: LruCache<u64, usize>,
    bytes: usize,
    max_bytes: usize,
    min_leaves: usize,
}

impl LeafList {
    fn new(max_bytes: usize, min_leaves: usize) -> LeafList {
        LeafList { sizes: LruCache::unbounded(), bytes: 0, max_bytes, min_leaves }
    }

    fn insert(&mut self, id: u64, bytes: usize, evicted: &mut Vec<(u64, usize)>) {
        self.bytes += bytes;
        self.bytes -= self.sizes.put(id, bytes).unwrap_or(0);
        while self.bytes > self.max_bytes
            && self.sizes.len() > self.min_leaves
            && let Some((id, bytes)) = self.sizes.pop_lru()
        {
            self.bytes -= bytes;
            evicted.push((id, bytes));
        }
    }

    fn remove(&mut self, id: u64) {
        self.bytes -= self.sizes.pop(&id).unwrap_or(0);
    }
}
