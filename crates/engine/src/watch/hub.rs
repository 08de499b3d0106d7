//! Delivers each change to the watches on its key.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;

use super::ChangeListener;
use super::event::Event;
use super::inbox::{Inbox, LaggingWatch, PushOutcome};
use super::range_tree::{RangeTree, Values};
use super::store_read::RecentHistory;
use crate::limits::Limit;
use crate::mvcc::{Change, KeyRange, ListedRecord, RecordList, RecordRef};
use crate::platform::locks::{Mutex, MutexGuard};

/// The memory that watches may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchLimits {
    /// The size of the events that may wait for the client of one stream, in bytes. A watch that
    /// exceeds it lags: it reads its events from the store's history later.
    pub buffer_bytes: usize,
    /// The memory for history that is kept, so that watches which resume together read it only once.
    pub shared_history_bytes: usize,
}

impl WatchLimits {
    /// The limits for a member with this much memory.
    pub fn within(memory_bytes: usize) -> WatchLimits {
        let most = WatchLimits::default();
        WatchLimits {
            shared_history_bytes: most.shared_history_bytes.min(memory_bytes / 16),
            ..most
        }
    }
}

impl Default for WatchLimits {
    fn default() -> WatchLimits {
        WatchLimits { buffer_bytes: Limit::WatchBufferBytes.get(), shared_history_bytes: 32 << 20 }
    }
}

/// The numbers of watch streams and watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// The number of open watch streams.
    pub streams: i64,
    /// The number of watches on these streams.
    pub watches: i64,
    /// The number of watches that have to read the store's history before they get new events.
    pub lagging: i64,
}

/// Receives all changes and delivers them to the inboxes of the streams that watch their keys.
pub struct WatchHub {
    pub(super) limits: WatchLimits,
    index: Mutex<WatcherIndex>,
    /// All events up to this revision have been added to the inboxes.
    delivered: AtomicI64,
    next_watcher_id: AtomicU64,
    pub(super) streams: AtomicI64,
    pub(super) watches: AtomicI64,
    pub(super) lagging: AtomicI64,
    pub(super) recent_history: RecentHistory,
}

/// The watches that do not lag, by the keys that they watch.
#[derive(Default)]
struct WatcherIndex {
    /// The watches on a single key.
    keys: HashMap<Bytes, Values<Watcher>>,
    /// The watches on a range of keys.
    ranges: RangeTree<Watcher>,
    /// The inboxes whose sessions are woken after the current delivery. The vector is a field so
    /// that its allocation is reused.
    to_wake: Vec<Arc<Inbox>>,
}

/// A watch that gets its events from the hub.
pub(super) struct Watcher {
    pub(super) id: u64,
    pub(super) inbox: Arc<Inbox>,
    /// The watch gets no events of earlier revisions.
    pub(super) min_revision: i64,
    pub(super) filter: EventFilter,
    /// The revision of the last event that was delivered to the watch.
    pub(super) last_revision: i64,
}

/// The kinds of events that a watch wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EventFilter {
    pub(super) puts: bool,
    pub(super) deletes: bool,
}

impl EventFilter {
    pub(super) fn matches(self, record: &RecordRef<'_>) -> bool {
        if record.tombstone { self.deletes } else { self.puts }
    }
}

impl WatchHub {
    /// A hub without watches.
    pub fn new(limits: WatchLimits) -> Arc<WatchHub> {
        Arc::new(WatchHub {
            limits,
            index: Mutex::default(),
            delivered: AtomicI64::new(0),
            next_watcher_id: AtomicU64::new(0),
            streams: AtomicI64::new(0),
            watches: AtomicI64::new(0),
            lagging: AtomicI64::new(0),
            recent_history: RecentHistory::default(),
        })
    }

    /// How many streams and watches there are now.
    pub fn counts(&self) -> WatchCounts {
        WatchCounts {
            streams: self.streams.load(Ordering::Relaxed),
            watches: self.watches.load(Ordering::Relaxed),
            lagging: self.lagging.load(Ordering::Relaxed),
        }
    }

    /// A new ID for a watch, which is unique among all streams.
    pub(super) fn new_watcher_id(&self) -> u64 {
        self.next_watcher_id.fetch_add(1, Ordering::Relaxed)
    }

    /// The revision up to which all events have been added to the inboxes.
    pub(super) fn delivered_revision(&self) -> i64 {
        self.delivered.load(Ordering::Acquire)
    }

    /// Registers a watch. From now on it gets the events from `watcher.min_revision` on.
    ///
    /// The caller has to keep the store locked, at a revision below `min_revision`. Otherwise an
    /// event of `min_revision` might have been delivered before the watch was registered.
    pub(super) fn register(&self, range: &KeyRange, watcher: Watcher) {
        let mut index = self.index.lock();
        match range {
            KeyRange::One(key) => {
                index.keys.entry(key.clone()).or_default().insert(watcher.id, watcher);
            }
            KeyRange::Span { from, to } => {
                index.ranges.insert(from.clone(), Some(to.clone()), watcher.id, watcher);
            }
            KeyRange::From(from) => index.ranges.insert(from.clone(), None, watcher.id, watcher),
        }
    }

    /// Removes watches and updates the counts. A watch that is not in the index counts as lagging.
    pub(super) fn remove<'a>(&self, watches: impl Iterator<Item = (&'a KeyRange, u64)>) {
        let mut index = self.index.lock();
        for (range, watcher_id) in watches {
            let was_registered = index.remove(range, watcher_id);
            self.watches.fetch_sub(1, Ordering::Relaxed);
            if !was_registered {
                self.end_lag();
            }
        }
    }

    /// Counts a lagging watch that has caught up or ended.
    pub(super) fn end_lag(&self) {
        if self.lagging.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.recent_history.clear();
        }
    }

    /// Wakes a session after the next delivery, even if there are no events for it.
    pub(super) fn wake_at_next_delivery(&self, inbox: &Arc<Inbox>) {
        let mut index = self.index.lock();
        if inbox.request_wake() {
            index.to_wake.push(Arc::clone(inbox));
        }
    }

    fn wake(&self, mut to_wake: Vec<Arc<Inbox>>) {
        for inbox in to_wake.drain(..) {
            inbox.wake();
        }
        // Keep the allocation for the next delivery, unless a burst of events has made it large.
        if to_wake.capacity() <= 1 << 16 {
            let mut index = self.index.lock();
            if index.to_wake.is_empty() {
                index.to_wake = to_wake;
            }
        }
    }
}

impl ChangeListener for WatchHub {
    fn on_applied(&self, changes: &RecordList, revision: i64) {
        let mut index = self.index.lock();
        let mut deliveries = 0;
        for change in changes.entries() {
            deliveries += 1;
            if Limit::DeliveriesPerLock.is_exceeded_by(deliveries) {
                deliveries = 0;
                // Sessions take no events beyond `delivered`, so they never see a part of a revision.
                MutexGuard::unlock_fair(index);
                index = self.index.lock();
            }
            let WatcherIndex { keys, ranges, to_wake } = &mut *index;
            let key = change.borrowed().key;
            let mut event = None;
            let mut deliver = |watchers: &mut Values<Watcher>| {
                deliveries += watchers.len();
                watchers.retain(|_, it| {
                    let stays = it.deliver(change, &mut event, self.limits.buffer_bytes, to_wake);
                    self.lagging.fetch_add(i64::from(!stays), Ordering::Relaxed);
                    stays
                });
            };
            if let Some(watchers) = keys.get_mut(key) {
                deliver(watchers);
                if watchers.is_empty() {
                    keys.remove(key);
                }
            }
            ranges.visit_containing(key, &mut deliver);
        }
        self.delivered.fetch_max(revision, Ordering::Release);
        let to_wake = std::mem::take(&mut index.to_wake);
        drop(index);
        self.wake(to_wake);
    }

    fn watch_count(&self) -> usize {
        usize::try_from(self.watches.load(Ordering::Relaxed)).unwrap_or(0)
    }

    fn on_replaced(&self) {
        let mut index = self.index.lock();
        let delivered = self.delivered.load(Ordering::Acquire);
        let WatcherIndex { keys, ranges, mut to_wake } = std::mem::take(&mut *index);
        let watchers = keys.into_values().flat_map(Values::into_values).chain(ranges.into_values());
        for Watcher { id: watcher_id, inbox, min_revision, .. } in watchers {
            self.lagging.fetch_add(1, Ordering::Relaxed);
            let from = min_revision.max(delivered + 1);
            if inbox.push_lagging(LaggingWatch { watcher_id, from, visible_at: delivered }) {
                to_wake.push(inbox);
            }
        }
        drop(index);
        self.wake(to_wake);
    }
}

impl WatcherIndex {
    /// Removes a watch. Returns whether it was registered.
    fn remove(&mut self, range: &KeyRange, watcher_id: u64) -> bool {
        let (from, to) = match range {
            KeyRange::One(key) => {
                let Some(watchers) = self.keys.get_mut(key) else { return false };
                if watchers.swap_remove(&watcher_id).is_none() {
                    return false;
                }
                if watchers.is_empty() {
                    self.keys.remove(key);
                }
                return true;
            }
            KeyRange::Span { from, to } => (from, Some(to)),
            KeyRange::From(from) => (from, None),
        };
        self.ranges.remove(from, to, watcher_id)
    }
}

impl Watcher {
    /// Delivers a change, if the watch wants it. Returns false if the inbox is full. The watch then
    /// lags and has to be removed from the index.
    fn deliver(
        &mut self,
        change: ListedRecord<'_>,
        event: &mut Option<Arc<Event>>,
        max_bytes: usize,
        to_wake: &mut Vec<Arc<Inbox>>,
    ) -> bool {
        let record = change.borrowed();
        let revision = record.revision.main;
        if revision < self.min_revision || !self.filter.matches(&record) {
            return true;
        }
        let event = event
            .get_or_insert_with(|| Arc::new(Event::new(Change { record: change.to_record() })));
        let is_continued = self.last_revision == revision;
        let (pushed, needs_wake) = self.inbox.push(self.id, event, is_continued, max_bytes);
        if needs_wake {
            to_wake.push(Arc::clone(&self.inbox));
        }
        self.last_revision = revision;
        pushed == PushOutcome::Queued
    }
}

impl fmt::Debug for WatchHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchHub").field("counts", &self.counts()).finish_non_exhaustive()
    }
}
