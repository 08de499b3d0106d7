//! The reads of a session that may take long, and therefore use a detached view of the store.

use std::collections::VecDeque;
use std::sync::Arc;

use super::batch::EventBatch;
use super::event::Event;
use super::hub::WatchHub;
use super::large_revision::Selection;
use crate::limits::Limit;
use crate::mvcc::{HistoryLimits, KeyRange, ReadError, StoreError, StoreView};
use crate::platform::locks::Mutex;

/// The most chunks in [`RecentHistory`].
const MAX_SHARED_CHUNKS: usize = 64;

/// How much a session reads from the store at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadSize {
    /// So little that each connection always has the memory for it, whatever others hold.
    Small,
    /// A whole response.
    Full,
}

impl ReadSize {
    pub(super) fn bytes(self) -> usize {
        Limit::WatchResponseBytes.get().div_ceil(if self == ReadSize::Small { 16 } else { 1 })
    }

    fn history_limits(self) -> HistoryLimits {
        let changes = Limit::HistoryChanges.get();
        HistoryLimits {
            changes: changes.div_ceil(if self == ReadSize::Small { 4 } else { 1 }),
            bytes: self.bytes() as u64,
            scanned_records: 5 * changes,
        }
    }
}

/// All events of a range in some revisions.
struct HistoryChunk {
    size: ReadSize,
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
        size: ReadSize,
        shared_bytes: usize,
    ) -> Result<Arc<HistoryChunk>, ReadError> {
        let compacted = store.compacted();
        // A chunk from a later view may have events whose previous values this one lacks.
        let fits = |it: &&Arc<HistoryChunk>| {
            it.revisions.contains(&from)
                && it.revisions.end <= store.revision() + 1
                && it.compacted == compacted
                && it.size <= size
                && it.range == *range
        };
        if let Some(chunk) = self.0.lock().iter().find(fits) {
            return Ok(Arc::clone(chunk));
        }
        let (changes, next) = store.read_history(from, range, size.history_limits())?;
        let events: Vec<_> = changes.into_iter().map(|it| Arc::new(Event::new(it))).collect();
        let mut chunk = HistoryChunk {
            size,
            range: range.clone(),
            revisions: from..next,
            compacted,
            events,
            bytes: 0,
        };
        if shared_bytes == 0 || next == from {
            return Ok(Arc::new(chunk));
        }
        let prev_kv_bytes = |it: &Event| it.previous(store).map_or(0, |it| it.field_len());
        let bytes = |it: &Arc<Event>| size_of::<Event>() + 3 * it.size() + prev_kv_bytes(it);
        chunk.bytes = chunk.events.iter().map(bytes).sum();
        let (chunk, mut chunks) = (Arc::new(chunk), self.0.lock());
        chunks.push_front(Arc::clone(&chunk));
        chunks.truncate(MAX_SHARED_CHUNKS);
        while chunks.iter().map(|it| it.bytes).sum::<usize>() > shared_bytes {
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
    pub(super) from: i64,
}

/// A read for a session: a chunk of history, the previous values of a batch, or both.
pub struct StoreRead {
    pub(super) batch: EventBatch,
    pub(super) history: Option<HistoryRequest>,
    pub(super) size: ReadSize,
}

/// The result of a [`StoreRead`], for [`WatchSession::finish_read`](super::WatchSession::finish_read).
pub struct FinishedRead {
    pub(super) batch: EventBatch,
    pub(super) history: Option<HistoryEnd>,
}

/// The revision with which a watch continues, or the compacted one if its history is gone.
type HistoryEnd = Result<i64, i64>;

/// The result of [`StoreRead::run_unless_large`].
pub enum ShortRead {
    /// No revision was too large.
    Finished(FinishedRead),
    /// The read needs [`StoreRead::run`].
    Large(StoreRead),
}

impl FinishedRead {
    /// Whether the next response has to be read from the store while it is sent.
    pub fn has_unread_events(&self) -> bool {
        self.batch.large.is_some()
    }
}

impl StoreRead {
    /// Reads the store, which must not be older than the one that the session has seen, and encodes
    /// the events of the next response.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the stream then has to end.
    pub fn run(mut self, store: &StoreView) -> Result<FinishedRead, StoreError> {
        let (history, large) = self.read_up_to_large_revision(store)?;
        match large.map_or(Ok(()), |it| self.batch.read_while_sending(store, it)) {
            Ok(()) => Ok(FinishedRead { batch: self.batch, history }),
            Err(ReadError::Store(error)) => Err(error),
            // This view has just shown the revision, so it is neither compacted nor yet to come.
            Err(error) => Err(StoreError::Io(error.to_string())),
        }
    }

    /// Like [`StoreRead::run`], but gives the read back if it has to measure a large revision. That
    /// takes as long as the revision is large, and the reads of other watches must not wait for it.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the stream then has to end.
    pub fn run_unless_large(mut self, store: &StoreView) -> Result<ShortRead, StoreError> {
        let (history, large) = self.read_up_to_large_revision(store)?;
        if large.is_none() {
            return Ok(ShortRead::Finished(FinishedRead { batch: self.batch, history }));
        }
        // The history is read again, and may be compacted by then.
        if self.history.is_some() {
            self.batch.events.clear();
        }
        Ok(ShortRead::Large(self))
    }

    /// Returns [`FinishedRead::history`], and the next revision if it is too large to be held.
    fn read_up_to_large_revision(
        &mut self,
        store: &StoreView,
    ) -> Result<(Option<HistoryEnd>, Option<i64>), StoreError> {
        let history = self.read_history(store)?;
        Ok(match self.large_revision(store, history) {
            Some(revision) => (Some(Ok(revision + 1)), Some(revision)),
            None => (history, self.batch.read_prev_kvs(store, self.size)?),
        })
    }

    /// The revision at which [`StoreRead::read_history`] has made no progress, because it is too large.
    pub(super) fn large_revision(
        &self,
        store: &StoreView,
        history: Option<HistoryEnd>,
    ) -> Option<i64> {
        let from = self.history.as_ref()?.from;
        Limit::HistoryChanges
            .count_path(history == Some(Ok(from)) && from <= store.revision())
            .then_some(from)
    }

    /// Reads a chunk of history into the batch, and returns [`FinishedRead::history`].
    pub(super) fn read_history(
        &mut self,
        store: &StoreView,
    ) -> Result<Option<HistoryEnd>, StoreError> {
        let Some(HistoryRequest { hub, from }) = &self.history else { return Ok(None) };
        let Selection { range, filter, .. } = &*self.batch.selection;
        let shared_bytes =
            if hub.counts().lagging > 1 { hub.limits.shared_history_bytes } else { 0 };
        Ok(Some(match hub.recent_history.read(store, range, *from, self.size, shared_bytes) {
            Ok(chunk) => {
                let wanted = |it: &&Arc<Event>| {
                    it.revision() >= *from && filter.matches(&it.change.record.borrowed())
                };
                self.batch.events = chunk.events.iter().filter(wanted).cloned().collect();
                self.batch.read_revision = chunk.revisions.end - 1;
                Ok(chunk.revisions.end)
            }
            Err(ReadError::Store(error)) => return Err(error),
            Err(ReadError::Compacted | ReadError::Future) => Err(store.compacted()),
        }))
    }
}
