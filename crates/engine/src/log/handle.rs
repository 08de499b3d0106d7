//! The handle by which other code uses the log. All changes of the files are requested from the
//! writer thread.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quorate_io::clock::Moment;
use tokio::sync::oneshot;

use super::log_state::{LogShared, LogState};
use super::writer::{LogOperation, LogRequest};
use super::{Entry, EntryPosition, LogBounds, LogError, LogStats, MemberIds, record};
use crate::durations::DurationHistogram;
use crate::limits::Limit;
use crate::platform::threads;
use crate::platform::threads::{Sender, Thread};

/// Called on the writer's thread with the result of a request. It must return soon and must not
/// wait for the log.
pub type Completion = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// An open log. All clones refer to the same log, which is closed when the last one is dropped.
#[derive(Clone)]
pub struct Log {
    inner: Arc<OpenLog>,
}

struct OpenLog {
    shared: Arc<LogShared>,
    /// `None` only while the log is being dropped.
    requests: Option<Sender<LogRequest>>,
    writer: Option<Thread>,
}

impl Log {
    pub(super) fn new(shared: Arc<LogShared>, requests: Sender<LogRequest>, writer: Thread) -> Log {
        Log { inner: Arc::new(OpenLog { shared, requests: Some(requests), writer: Some(writer) }) }
    }

    /// The member that writes the log.
    pub fn member_ids(&self) -> MemberIds {
        self.inner.shared.ids
    }

    /// The log's bounds, including requests that are not written to disk yet.
    pub fn bounds(&self) -> LogBounds {
        self.inner.shared.state.lock().bounds
    }

    /// The maximum length of a segment. The log frees disk space only in whole segments.
    pub fn segment_bytes(&self) -> u64 {
        self.inner.shared.options.segment_bytes
    }

    /// The bytes that the written entries from this index on take in the segments. It is exact to
    /// about 64 KiB and one entry, and reads nothing from disk.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.inner.shared.state.lock().sparse_index.bytes_from(index, self.segment_bytes())
    }

    /// The index of the first entry for which [`Log::bytes_from`] is at most `bytes`.
    pub fn first_index_within(&self, bytes: u64) -> u64 {
        let state = self.inner.shared.state.lock();
        let index = state.sparse_index.first_index_within(bytes, self.segment_bytes());
        index.unwrap_or(0).max(state.bounds.first)
    }

    /// The last vote that is durable.
    pub fn last_vote(&self) -> Option<Bytes> {
        self.inner.shared.state.lock().vote.clone()
    }

    /// The writer's counters since the log was opened.
    pub fn stats(&self) -> LogStats {
        let state = self.inner.shared.state.lock();
        LogStats { cached_entries: state.entry_cache.len(), ..state.stats }
    }

    /// The durations of the fdatasyncs. Every write waits for one.
    pub fn sync_durations(&self) -> DurationHistogram {
        self.inner.shared.sync_durations.histogram()
    }

    /// When the writer began the write that it has not completed yet; `None` while it is idle.
    pub fn writing_since(&self) -> Option<Moment> {
        self.inner.shared.current_write.start()
    }

    /// When the oldest read began that still waits for the disk.
    pub fn reading_since(&self) -> Option<Moment> {
        self.inner.shared.current_reads.start()
    }

    /// The error after which the log accepts no more requests, if there was one. The member has to
    /// end then.
    pub fn failure(&self) -> Option<LogError> {
        self.inner.shared.state.lock().failure.clone()
    }

    /// Appends entries, after waiting while the queue is full. When this returns, the entries can
    /// be read, but may not be durable yet. `done` is called once they are durable, in the order of
    /// the requests. The caller has to make sure that several tasks do not append at the same time.
    ///
    /// # Errors
    ///
    /// [`LogError::OutOfOrder`] if an entry does not follow the one before, and
    /// [`LogError::TooLong`]; the log is unchanged then, and `done` is not called. Otherwise the
    /// error with which the log has failed.
    pub async fn append(&self, entries: Vec<Entry>, done: Completion) -> Result<(), LogError> {
        let too_long =
            entries.iter().map(|e| e.payload.len()).find(|l| *l > Entry::MAX_PAYLOAD_BYTES);
        if let Some(length) = too_long {
            return Err(LogError::TooLong(length));
        }
        let size = entries.iter().map(|e| record::record_size(e.payload.len())).sum();
        let prepare = |state: &mut LogState| {
            let mut bounds = state.bounds;
            for entry in &entries {
                if !bounds.accepts_index(entry.index) {
                    return Err(LogError::OutOfOrder { expected: bounds.next, found: entry.index });
                }
                bounds.append(entry.position());
            }
            state.bounds = bounds;
            for entry in &entries {
                state.entry_cache.push(entry.clone());
            }
            Ok(LogOperation::Append(entries))
        };
        self.enqueue(size, prepare, done).await
    }

    /// Saves a vote of at most [`Entry::MAX_PAYLOAD_BYTES`]. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// [`LogError::TooLong`], or the error with which the log has failed.
    pub async fn save_vote(&self, vote: Bytes) -> Result<(), LogError> {
        if vote.len() > Entry::MAX_PAYLOAD_BYTES {
            return Err(LogError::TooLong(vote.len()));
        }
        self.request_operation(record::record_size(vote.len()), |_| Ok(LogOperation::Vote(vote)))
            .await
    }

    /// Saves the commit position. It is written together with the next request, or on its own if no
    /// request comes within some milliseconds, but then without an fsync. After a power loss, the
    /// log may therefore have an earlier commit position, but never one beyond the last entry.
    ///
    /// # Errors
    ///
    /// The error with which the log has failed.
    pub fn save_committed(&self, at: EntryPosition) -> Result<(), LogError> {
        let mut state = self.inner.shared.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        state.bounds.committed = Some(at);
        state.unwritten_commit = Some(at);
        if std::mem::take(&mut state.writer_is_idle) {
            self.send(LogRequest::wake_up())?;
        }
        Ok(())
    }

    /// Removes all entries after `last_remaining`, or all entries if it is `None`. The removal is
    /// durable when this returns.
    ///
    /// # Errors
    ///
    /// [`LogError::OutOfOrder`] if purged entries would have to be truncated, or the error with
    /// which the log has failed.
    pub async fn truncate_after(
        &self,
        last_remaining: Option<EntryPosition>,
    ) -> Result<(), LogError> {
        let from = last_remaining.map_or(0, |position| position.index + 1);
        let prepare = |state: &mut LogState| {
            let bounds = &mut state.bounds;
            if bounds.purged.is_some_and(|purged| from <= purged.index) {
                return Err(LogError::OutOfOrder { expected: bounds.first, found: from });
            }
            if from >= bounds.next {
                return Ok(LogOperation::NoOp);
            }
            bounds.truncate(from, last_remaining);
            state.entry_cache.truncate_from(from);
            Ok(LogOperation::Truncate { from, last_remaining })
        };
        self.request_operation(record::record_size(0), prepare).await
    }

    /// Purges the entries up to a position. The log may end before that position if a snapshot
    /// replaces it; the next entry then has to follow that position. The purge is durable when this
    /// returns. Segments that contain only purged entries are removed after that.
    ///
    /// # Errors
    ///
    /// The error with which the log has failed.
    pub async fn purge(&self, up_to: EntryPosition) -> Result<(), LogError> {
        let prepare = |state: &mut LogState| {
            if state.bounds.purged.is_some_and(|purged| purged.index >= up_to.index) {
                return Ok(LogOperation::NoOp);
            }
            state.bounds.purge(up_to);
            state.entry_cache.remove_below(up_to.index + 1);
            Ok(LogOperation::Purge(up_to))
        };
        self.request_operation(record::record_size(0), prepare).await
    }

    /// Reads the entries of a range that exist, in order, up to a total of `max_bytes` of payloads.
    /// The first entry is returned even if it is longer. Fewer entries than that can be returned;
    /// to get the others, read again from the index after the last one. Entries that are not in
    /// memory are read from disk on a thread for blocking work.
    ///
    /// # Errors
    ///
    /// [`LogError::Damaged`], [`LogError::Io`], or [`LogError::Closed`] while the runtime shuts
    /// down.
    pub async fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, LogError> {
        let plan = self.inner.shared.state.lock().plan_read(range, max_bytes);
        let cached = plan.read_if_cached();
        Limit::LogCacheBytes.count_path(cached.is_err());
        match cached {
            Ok(entries) => Ok(entries),
            // `None` means that the runtime is shutting down.
            Err(plan) => {
                let shared = Arc::clone(&self.inner.shared);
                let read = move || {
                    let _timing = shared.current_reads.begin();
                    plan.read()
                };
                threads::run_blocking(read).await.unwrap_or(Err(LogError::Closed))
            }
        }
    }

    /// As [`Log::read`], but blocks the current thread while it reads from disk.
    ///
    /// # Errors
    ///
    /// [`LogError::Damaged`], [`LogError::Io`].
    pub fn read_blocking(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<Vec<Entry>, LogError> {
        let plan = self.inner.shared.state.lock().plan_read(range, max_bytes);
        plan.read_if_cached().or_else(super::log_state::ReadPlan::read)
    }

    /// Writes all pending requests and the commit position, makes them durable, and accepts no more
    /// requests.
    ///
    /// # Errors
    ///
    /// The error with which the log has failed.
    pub async fn close(&self) -> Result<(), LogError> {
        self.request_operation(0, |_| Ok(LogOperation::Close)).await
    }

    /// Passes an operation to the writer and waits for its result.
    async fn request_operation(
        &self,
        size: u64,
        prepare: impl FnOnce(&mut LogState) -> Result<LogOperation, LogError>,
    ) -> Result<(), LogError> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            let _ = sender.send(result); // fails if the caller was cancelled
        });
        self.enqueue(size, prepare, done).await?;
        match receiver.await {
            Ok(result) => result,
            Err(_) => Err(self.failure().unwrap_or(LogError::Closed)),
        }
    }

    /// Waits for room in the queue. Then it lets `prepare` change the state, and passes the
    /// resulting operation to the writer. Both happen under one lock, so that the writer gets the
    /// operations in the order of the state changes.
    async fn enqueue(
        &self,
        size: u64,
        prepare: impl FnOnce(&mut LogState) -> Result<LogOperation, LogError>,
        done: Completion,
    ) -> Result<(), LogError> {
        let shared = &self.inner.shared;
        let limit = shared.options.queue_bytes.max(1);
        let permits = u32::try_from(size).unwrap_or(limit).clamp(1, limit);
        Limit::LogQueueBytes
            .count_path(shared.queue_permits.available_permits() < permits as usize);
        let permit = shared.queue_permits.acquire_many(permits).await;
        let mut state = shared.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let permit = permit.map_err(|_| LogError::Closed)?;
        let operation = prepare(&mut state)?;
        let is_closing = matches!(operation, LogOperation::Close);
        self.send(LogRequest { operation, permits, done })?;
        permit.forget(); // the writer returns it after the request
        if is_closing {
            state.failure = Some(LogError::Closed);
        }
        Ok(())
    }

    fn send(&self, request: LogRequest) -> Result<(), LogError> {
        let requests = self.inner.requests.as_ref().ok_or(LogError::Closed)?;
        requests.send(request).map_err(|_| LogError::Closed)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("ids", &self.member_ids())
            .field("bounds", &self.bounds())
            .finish()
    }
}

impl Drop for OpenLog {
    fn drop(&mut self) {
        self.requests = None; // the writer ends after the pending requests
        // If a completion held the last clone, this runs on the writer's own thread.
        self.writer.take().map(Thread::join);
    }
}
