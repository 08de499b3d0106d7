//! The reads of a session that may take long, and therefore use a detached view of the store.

use std::collections::VecDeque;
use std::sync::Arc;

use super::batch::EventBatch;
use super::event::Event;
use super::hub::{EventFilter, WatchHub};
use crate::mvcc::{HistoryLimits, KeyRange, ReadError, StoreError, StoreView};
use crate::platform::locks::Mutex;

/// How much history is read at a time.
const CHUNK_LIMITS: HistoryLimits =
    HistoryLimits { changes: 1000, bytes: 1 << 20, scanned_records: 5000 };
/// The limits of [`RecentHistory`].
const MAX_SHARED_BYTES: usize = 32 << 20;
const MAX_SHARED_CHUNKS: usize = 64;

/// All events of a range in some revisions.
struct HistoryChunk {
    range: KeyRange,
    revisions: std::ops::Range<i64>,
    /// The events and their previous values depend on this.
    compacted: i64,
    events: Vec<Arc<Event>>,
    /// The memory that the events take once they are encoded in both ways.
    bytes: usize,
}

/// The chunks that were read last, so that watches which resume together read and encode them once.
#[derive(Default)]
pub(super) struct RecentHistory(Mutex<VecDeque<Arc<HistoryChunk>>>);

impl RecentHistory {
    fn read(
        &self,
        store: &StoreView,
        range: &KeyRange,
        from: i64,
        is_shared: bool,
    ) -> Result<Arc<HistoryChunk>, ReadError> {
        let compacted = store.compacted();
        // A chunk from a later view may have events whose previous values this one lacks.
        let fits = |it: &&Arc<HistoryChunk>| {
            it.revisions.contains(&from)
                && it.revisions.end <= store.revision() + 1
                && it.compacted == compacted
                && it.range == *range
        };
        if let Some(chunk) = self.0.lock().iter().find(fits) {
            return Ok(Arc::clone(chunk));
        }
        let (changes, next) = store.read_history(from, range, CHUNK_LIMITS)?;
        let events: Vec<_> = changes.into_iter().map(|it| Arc::new(Event::new(it))).collect();
        let mut chunk = HistoryChunk {
            range: range.clone(),
            revisions: from..next,
            compacted,
            events,
            bytes: 0,
        };
        if !is_shared {
            return Ok(Arc::new(chunk));
        }
        chunk.bytes = chunk.events.iter().map(|it| 3 * it.size() + it.prev_kv_size(store)).sum();
        let (chunk, mut chunks) = (Arc::new(chunk), self.0.lock());
        chunks.push_front(Arc::clone(&chunk));
        chunks.truncate(MAX_SHARED_CHUNKS);
        while chunks.iter().map(|it| it.bytes).sum::<usize>() > MAX_SHARED_BYTES {
            chunks.pop_back();
        }
        Ok(chunk)
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The history that a lagging watch needs next.
pub(super) struct HistoryRequest {
    pub(super) hub: Arc<WatchHub>,
    pub(super) range: KeyRange,
    pub(super) filter: EventFilter,
    pub(super) from: i64,
}

/// A read for a session: a chunk of history, the previous values of a batch, or both.
pub struct StoreRead {
    pub(super) batch: EventBatch,
    pub(super) history: Option<HistoryRequest>,
}

/// The result of a [`StoreRead`], for [`WatchSession::finish_read`](super::WatchSession::finish_read).
pub struct FinishedRead {
    pub(super) batch: EventBatch,
    /// The revision with which the watch continues, or the compacted one if its history is gone.
    pub(super) history: Option<Result<i64, i64>>,
}

impl StoreRead {
    /// Reads the store, which must not be older than the one that the session has seen, and encodes
    /// the events of the next response.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the stream then has to end.
    pub fn run(self, store: &StoreView) -> Result<FinishedRead, StoreError> {
        let mut read = self.read_history(store)?;
        read.batch.encode_next_events(store)?;
        Ok(read)
    }

    pub(super) fn read_history(self, store: &StoreView) -> Result<FinishedRead, StoreError> {
        let mut batch = self.batch;
        let Some(HistoryRequest { hub, range, filter, from }) = self.history else {
            return Ok(FinishedRead { batch, history: None });
        };
        let history = match hub.recent_history.read(store, &range, from, hub.counts().lagging > 1) {
            Ok(chunk) => {
                let wanted = |it: &&Arc<Event>| {
                    it.revision() >= from && filter.matches(&it.change.record.borrowed())
                };
                batch.events = chunk.events.iter().filter(wanted).cloned().collect();
                batch.read_revision = chunk.revisions.end - 1;
                Ok(chunk.revisions.end)
            }
            Err(ReadError::Store(error)) => return Err(error),
            Err(ReadError::Compacted | ReadError::Future) => Err(store.compacted()),
        };
        Ok(FinishedRead { batch, history: Some(history) })
    }
}
