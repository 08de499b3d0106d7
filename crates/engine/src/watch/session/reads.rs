//! What a session reads from the store: the history for lagging watches, and previous values.

use std::sync::Arc;

use super::{Watch, WatchSession};
use crate::mvcc::{Store, StoreError};
use crate::watch::batch::EventBatch;
use crate::watch::response::EncodedWatchResponse;
use crate::watch::store_read::{FinishedRead, HistoryRequest, ReadSize, StoreRead};

impl WatchSession {
    /// Reads what [`WatchSession::next_response`] needs from the store: the previous values of some
    /// keys, or a chunk of history. The caller keeps `store` locked meanwhile.
    ///
    /// A read that may take long is returned instead. The caller has to run it, and to call
    /// [`WatchSession::finish_read`] before any other method.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the stream then has to end.
    pub fn read_store(&mut self, store: &Store) -> Result<Option<StoreRead>, StoreError> {
        if self.batches.is_empty()
            && let Some(mut read) = self.next_history_read()
        {
            if read.history.as_ref().is_some_and(|it| !store.is_history_in_memory(it.from)) {
                return Ok(Some(read));
            }
            let history = read.read_history(store)?;
            if read.large_revision(store, history).is_some() {
                return Ok(Some(read));
            }
            self.take_history(store, FinishedRead { batch: read.batch, history });
        }
        // The caller may let reads fail that would wait for the disk, so an error is not final here.
        let size = self.read_size;
        let is_slow = |it: &mut EventBatch| {
            !it.is_quick_to_encode() || it.read_prev_kvs(store, size) != Ok(None)
        };
        Ok(self.batches.pop_front_if(is_slow).map(|batch| StoreRead { batch, history: None, size }))
    }

    /// Sets how much [`WatchSession::read_store`] reads from now on.
    pub fn set_read_size(&mut self, size: ReadSize) {
        self.read_size = size;
    }

    /// The memory that the next [`WatchSession::read_store`] is expected to take, in bytes.
    pub fn estimate_read_bytes(&self, size: ReadSize) -> usize {
        // History is held with its encoding and with the previous values.
        if self.batches.is_empty() { 3 * size.bytes() } else { size.bytes() }
    }

    /// The memory of what was read from the store for the next responses, in bytes.
    pub fn read_bytes(&self) -> usize {
        // A read of history makes up to two batches.
        self.batches.iter().take(2).map(EventBatch::read_bytes).sum()
    }

    fn next_history_read(&mut self) -> Option<StoreRead> {
        self.history_first = false;
        let watcher_id = self.lagging.pop_front()?;
        let Watch { selection, lags_from, .. } = self.watches.get(&watcher_id)?;
        let history = Some(HistoryRequest { hub: Arc::clone(&self.hub), from: (*lags_from)? });
        Some(StoreRead {
            batch: EventBatch::new(watcher_id, selection),
            history,
            size: self.read_size,
        })
    }

    /// Takes the result of a read. The caller keeps `store` locked meanwhile.
    ///
    /// # Errors
    ///
    /// [`StoreError`]; the stream then has to end.
    pub fn finish_read(&mut self, store: &Store, read: FinishedRead) -> Result<(), StoreError> {
        let Some(history) = read.history else {
            self.batches.push_front(read.batch);
            return Ok(());
        };
        let watcher_id = read.batch.watcher_id;
        self.take_history(store, read);
        // Under steady writes, each read would end a little behind, and the watch would lag for ever.
        if history.is_ok_and(|next| store.is_history_in_memory(next))
            && self.lagging.back() == Some(&watcher_id)
        {
            self.lagging.rotate_right(1);
            if let Some(mut rest) = self.next_history_read() {
                let history = rest.read_history(store)?;
                self.take_history(store, FinishedRead { batch: rest.batch, history });
            }
        }
        Ok(())
    }

    /// Queues a chunk of history. After the last one, the watch is registered at the hub again.
    fn take_history(&mut self, store: &Store, read: FinishedRead) {
        let (watcher_id, revision) = (read.batch.watcher_id, store.revision());
        if !read.batch.is_empty() {
            self.batches.push_back(read.batch);
        }
        let Some((watch, history)) = self.watches.get_mut(&watcher_id).zip(read.history) else {
            return;
        };
        let next = match history {
            Ok(next) => next,
            Err(compact_revision) => {
                self.responses.push_back(EncodedWatchResponse {
                    watch_id: watch.id,
                    canceled: true,
                    compact_revision,
                    ..EncodedWatchResponse::default()
                });
                return self.remove_watch(watcher_id);
            }
        };
        if next > revision {
            watch.lags_from = None;
            watch.synced_revision = revision;
            self.hub.end_lag();
            if let Some(watch) = self.watches.get(&watcher_id) {
                self.register(watch, watcher_id, next);
            }
        } else {
            watch.lags_from = Some(next);
            self.lagging.push_back(watcher_id);
        }
    }
}
