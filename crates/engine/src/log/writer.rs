//! The writer thread of the log. It writes all pending requests at once, makes them durable with
//! one fdatasync, and then completes them in order.
//!
//! After a failure it writes nothing more, and completes every request with the same error.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_io::clock::Clock;

use super::handle::Completion;
use super::log_state::LogShared;
use super::record::{self, RecordHeader, RecordKind};
use super::replay::ReplayedState;
use super::segment::{FIRST_RECORD_OFFSET, Segment, SegmentHeader, write_zeros};
use super::sparse_index::{EntryLocation, LocationSampler};
use super::{Entry, EntryPosition, LogBounds, LogError};
use crate::limits::Limit;
use crate::platform::threads::{Queue, RecvTimeoutError, Sender};

/// How long a new commit position waits, so that it can be written together with the next request.
/// After that it is written on its own.
const MAX_COMMIT_WAIT: Duration = Duration::from_millis(20);

/// After a long entry, the write buffer is shrunk to this size.
const MAX_IDLE_BUFFER_BYTES: usize = 16 << 20;

/// An operation that the writer carries out.
pub(super) enum LogOperation {
    Append(Vec<Entry>),
    Vote(Bytes),
    Truncate {
        from: u64,
        last_remaining: Option<EntryPosition>,
    },
    Purge(EntryPosition),
    /// Wakes up an idle writer, which then writes the commit position.
    WakeUp,
    /// Changes nothing, but is completed in the order of the requests.
    NoOp,
    /// Ends the writer after the requests before it. Also makes the commit position durable.
    Close,
}

/// An operation and what to call with its result.
pub(super) struct LogRequest {
    pub(super) operation: LogOperation,
    /// The number of permits of [`LogShared::queue_permits`] that the request holds.
    pub(super) permits: u32,
    pub(super) done: Completion,
}

impl LogRequest {
    pub(super) fn wake_up() -> LogRequest {
        LogRequest { operation: LogOperation::WakeUp, permits: 0, done: Box::new(|_| ()) }
    }
}

/// A change of the [`LogState`](super::log_state::LogState), which readers use. It is published
/// once the records are written.
enum ReaderChange {
    AddLocation(EntryLocation),
    TruncateIndex(u64),
    RemoveBelow { first: u64, next: u64 },
    Vote(Bytes),
}

/// The state of the writer thread.
pub(super) struct LogWriter {
    dir: PathBuf,
    shared: Arc<LogShared>,
    /// The state of the log after all records that were encoded so far.
    replayed: ReplayedState,
    segments: VecDeque<Arc<Segment>>,
    segment: Arc<Segment>,
    /// The offset in `segment` at which the next write begins.
    write_offset: u64,
    /// The offset up to which `segment` is durable.
    synced_up_to: u64,
    /// The offset at which the segment's own records begin. Before them are records that it repeats
    /// from earlier segments.
    first_own_record: u64,
    /// The length of the file. All bytes from `write_offset` on are zero.
    file_length: u64,
    buffer: Vec<u8>,
    sampler: LocationSampler,
    reader_changes: Vec<ReaderChange>,
    /// The number of entries that were encoded since the last call of
    /// [`LogWriter::publish_changes`].
    encoded_entries: u64,
    /// Passes purged segments to the thread that removes them.
    removals: Sender<Arc<Segment>>,
}

impl LogWriter {
    /// Continues after the last record, which ends at `write_offset` in the last of `segments`.
    /// Everything before that must be durable, and everything after it zero.
    pub(super) fn new(
        dir: PathBuf,
        shared: Arc<LogShared>,
        replayed: ReplayedState,
        segments: VecDeque<Arc<Segment>>,
        write_offset: u64,
        removals: Sender<Arc<Segment>>,
    ) -> Result<LogWriter, LogError> {
        let Some(segment) = segments.back().cloned() else { return Err(LogError::Missing(dir)) };
        let file_length = segment.length()?;
        Ok(LogWriter {
            dir,
            shared,
            replayed,
            segments,
            segment,
            write_offset,
            synced_up_to: write_offset,
            first_own_record: FIRST_RECORD_OFFSET,
            file_length,
            buffer: Vec::new(),
            sampler: LocationSampler::new(),
            reader_changes: Vec::new(),
            encoded_entries: 0,
            removals,
        })
    }

    /// Processes requests until the log is closed or all of its handles are dropped.
    pub(super) async fn run(mut self, mut requests: Queue<LogRequest>) {
        let shared = Arc::clone(&self.shared);
        shared.current_write.time(self.resume_removals()).await;
        let max_group_bytes = self.shared.options.group_bytes;
        let mut group = Vec::new();
        while let Some(first) = self.next_request(&mut requests).await {
            let mut bytes = first.permits as usize;
            group.push(first);
            while !Limit::LogGroupBytes.count_path(bytes >= max_group_bytes)
                && let Some(request) = requests.try_recv()
            {
                bytes += request.permits as usize;
                group.push(request);
            }
            let is_closing =
                group.iter().any(|request| matches!(request.operation, LogOperation::Close));
            let result = shared.current_write.time(self.write_requests(&mut group)).await;
            self.complete_requests(&mut group, &result);
            if is_closing {
                return;
            }
        }
        // All handles are dropped, so nobody needs the result. The next start reads what was
        // written.
        let _ = self
            .write_requests(&mut [LogRequest {
                operation: LogOperation::Close,
                ..LogRequest::wake_up()
            }])
            .await;
    }

    /// Waits for the next request. If none comes for some time, the commit position is written, and
    /// then the writer waits without a timeout.
    async fn next_request(&self, requests: &mut Queue<LogRequest>) -> Option<LogRequest> {
        match requests.recv_timeout(MAX_COMMIT_WAIT).await {
            Ok(request) => return Some(request),
            Err(RecvTimeoutError::Disconnected) => return None,
            Err(RecvTimeoutError::Timeout) => {}
        }
        {
            let mut state = self.shared.state.lock();
            let may_be_written = state
                .unwritten_commit
                .is_some_and(|commit| commit.index < self.replayed.bounds.next);
            if may_be_written && state.failure.is_none() {
                return Some(LogRequest::wake_up());
            }
            state.writer_is_idle = true;
        }
        let request = requests.recv().await;
        self.shared.state.lock().writer_is_idle = false;
        request
    }

    fn complete_requests(&self, group: &mut Vec<LogRequest>, result: &Result<(), LogError>) {
        let permits = group.iter().map(|request| request.permits as usize).sum();
        self.shared.queue_permits.add_permits(permits);
        for request in group.drain(..) {
            (request.done)(result.clone());
        }
    }

    /// Carries out a group of requests and makes them durable.
    async fn write_requests(&mut self, group: &mut [LogRequest]) -> Result<(), LogError> {
        // `Closed` is ignored, because requests that were made before the log was closed are still
        // carried out.
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        self.try_write_requests(group).await.map_err(|error| {
            tracing::error!(%error, "the log has failed and accepts no more requests");
            self.shared.fail(error)
        })
    }

    fn failure(&self) -> Option<LogError> {
        let state = self.shared.state.lock();
        state.failure.clone().filter(|failure| !matches!(failure, LogError::Closed))
    }

    async fn try_write_requests(&mut self, group: &mut [LogRequest]) -> Result<(), LogError> {
        let mut has_purge = false;
        for request in group.iter_mut() {
            has_purge |= matches!(request.operation, LogOperation::Purge(_));
            self.encode_operation(&request.operation).await?;
        }
        let commit = {
            let mut state = self.shared.state.lock();
            let next = self.replayed.bounds.next;
            state.unwritten_commit.take_if(|commit| commit.index < next)
        };
        if let Some(commit) = commit {
            self.encode_record(
                RecordHeader::new(RecordKind::Committed, commit.term, commit.index),
                &[],
            )
            .await?;
            self.replayed.bounds.committed = Some(commit);
        }
        self.write_buffer()?;
        if group.iter().any(|request| !matches!(request.operation, LogOperation::WakeUp)) {
            self.sync().await?;
        }
        self.publish_changes(group.len() as u64);
        if has_purge {
            self.remove_purged_segments();
        }
        Ok(())
    }

    async fn encode_operation(&mut self, operation: &LogOperation) -> Result<(), LogError> {
        match operation {
            LogOperation::Append(entries) => {
                for entry in entries {
                    self.encode_entry(entry).await?;
                }
            }
            LogOperation::Vote(vote) => {
                self.encode_record(RecordHeader::new(RecordKind::Vote, 0, 0), vote).await?;
                self.replayed.vote = Some(vote.clone());
                self.reader_changes.push(ReaderChange::Vote(vote.clone()));
            }
            LogOperation::Truncate { from, last_remaining } => {
                let term = last_remaining.map_or(0, |position| position.term);
                let tag = u8::from(last_remaining.is_some());
                self.encode_record(
                    RecordHeader { tag, ..RecordHeader::new(RecordKind::Truncate, term, *from) },
                    &[],
                )
                .await?;
                self.replayed.bounds.truncate(*from, *last_remaining);
                self.reader_changes.push(ReaderChange::TruncateIndex(*from));
                self.sampler.select_next_entry();
            }
            LogOperation::Purge(up_to) => {
                self.encode_record(
                    RecordHeader::new(RecordKind::Purge, up_to.term, up_to.index),
                    &[],
                )
                .await?;
                self.replayed.bounds.purge(*up_to);
                let (first, next) = (self.replayed.bounds.first, self.replayed.bounds.next);
                self.reader_changes.push(ReaderChange::RemoveBelow { first, next });
                self.sampler.select_next_entry();
            }
            LogOperation::WakeUp | LogOperation::NoOp | LogOperation::Close => {}
        }
        Ok(())
    }

    async fn encode_entry(&mut self, entry: &Entry) -> Result<(), LogError> {
        let header = RecordHeader {
            tag: entry.kind,
            ..RecordHeader::new(RecordKind::Entry, entry.term, entry.index)
        };
        let offset = self.encode_record(header, &entry.payload).await?;
        self.replayed.bounds.append(entry.position());
        self.encoded_entries += 1;
        if self.sampler.should_add_location(record::record_size(entry.payload.len())) {
            let segment = Arc::clone(&self.segment);
            self.reader_changes.push(ReaderChange::AddLocation(EntryLocation {
                index: entry.index,
                segment,
                offset,
            }));
        }
        Ok(())
    }

    /// Encodes a record into the buffer, after beginning a new segment if this one is full. Returns
    /// the offset of the record in its segment.
    async fn encode_record(
        &mut self,
        header: RecordHeader,
        payload: &[u8],
    ) -> Result<u64, LogError> {
        let mut offset = self.write_offset + self.buffer.len() as u64;
        let end = offset + record::record_size(payload.len());
        if Limit::LogSegmentBytes.count_path(end > self.shared.options.segment_bytes)
            && offset > self.first_own_record
        {
            self.begin_segment().await?;
            offset = self.write_offset;
        }
        let salt = self.segment.header.salt();
        record::encode(&mut self.buffer, salt, offset - self.synced_up_to, &header, payload);
        Ok(offset)
    }

    /// Writes the buffer to the segment. If this makes the file longer, zeros are written after the
    /// records, so that the next writes do not.
    fn write_buffer(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let written_bytes = self.buffer.len();
        let end = self.write_offset + written_bytes as u64;
        let Segment { file, path, .. } = &*self.segment;
        file.write_all_at(&self.buffer, self.write_offset).map_err(LogError::io("write", path))?;
        if end > self.file_length {
            let options = &self.shared.options;
            // A few writes of this size would use the zeros up, so they would only double the work.
            let is_long = written_bytes as u64 >= options.zeroed_ahead_bytes / 2;
            let zeros = if is_long { 0 } else { options.zeroed_ahead_bytes };
            self.file_length = (end + zeros).min(options.segment_bytes.max(end));
            write_zeros(file, end, self.file_length).map_err(LogError::io("write", path))?;
        }
        self.write_offset = end;
        self.buffer.clear();
        self.buffer.shrink_to(MAX_IDLE_BUFFER_BYTES);
        self.shared.state.lock().stats.bytes += written_bytes as u64;
        Ok(())
    }

    /// Makes everything that was written durable.
    async fn sync(&mut self) -> Result<(), LogError> {
        if self.synced_up_to < self.write_offset {
            self.sync_data().await.map_err(LogError::io("sync", &self.segment.path))?;
            self.synced_up_to = self.write_offset;
            self.shared.state.lock().stats.syncs += 1;
        }
        Ok(())
    }

    /// Calls fdatasync and counts its duration.
    async fn sync_data(&self) -> io::Result<()> {
        let begun = Clock.monotonic();
        let result = self.segment.file.sync_data().await;
        self.shared.sync_durations.record(Clock.monotonic().since(begun));
        result
    }

    /// Begins a new segment in three steps, so that a missing segment is always noticed. First, the
    /// new segment is created and made durable. Then the old segment gets its last record, which
    /// says that another segment follows. Only then are records written to the new segment.
    async fn begin_segment(&mut self) -> Result<(), LogError> {
        self.write_buffer()?;
        self.sync().await?;
        let mut header = SegmentHeader {
            sequence: self.segment.header.sequence + 1,
            first_index: self.replayed.bounds.next,
            previous_end: self.write_offset,
            ..self.segment.header
        };
        let records = self.encode_repeated_records(header.salt());
        header.repeated_bytes = records.len() as u64;
        let first_own_record = FIRST_RECORD_OFFSET + header.repeated_bytes;
        let options = &self.shared.options;
        let file_length = (first_own_record + options.zeroed_ahead_bytes)
            .min(options.segment_bytes)
            .max(first_own_record);
        let segment = Arc::new(Segment::create(&self.dir, header, &records, file_length)?);

        let mut seal = Vec::new();
        let salt = self.segment.header.salt();
        record::encode(&mut seal, salt, 0, &RecordHeader::new(RecordKind::Seal, 0, 0), &[]);
        let failed = LogError::io("write", &self.segment.path);
        let written = self.segment.file.write_all_at(&seal, self.write_offset);
        let synced = match written {
            Ok(()) => self.sync_data().await,
            error => error,
        };
        synced.map_err(failed)?;

        self.segments.push_back(Arc::clone(&segment));
        self.segment = segment;
        (self.write_offset, self.synced_up_to, self.first_own_record) =
            (first_own_record, first_own_record, first_own_record);
        self.file_length = file_length;
        self.sampler.select_next_entry();
        Ok(())
    }

    /// The records with which a new segment begins: the latest vote, purge position and commit
    /// position. They are repeated because the earlier segments will be removed some day.
    fn encode_repeated_records(&self, salt: u32) -> Vec<u8> {
        let mut records = Vec::new();
        let mut add = |header: RecordHeader, payload: &[u8]| {
            let group_offset = records.len() as u64;
            record::encode(&mut records, salt, group_offset, &header, payload);
        };
        if let Some(vote) = &self.replayed.vote {
            add(RecordHeader::new(RecordKind::Vote, 0, 0), vote);
        }
        if let Some(position) = self.replayed.bounds.purged {
            add(RecordHeader::new(RecordKind::Purge, position.term, position.index), &[]);
        }
        if let Some(position) = self.replayed.bounds.committed {
            add(RecordHeader::new(RecordKind::Committed, position.term, position.index), &[]);
        }
        records
    }

    /// Publishes the changes to the readers after the records were written.
    fn publish_changes(&mut self, requests: u64) {
        let mut state = self.shared.state.lock();
        for change in self.reader_changes.drain(..) {
            match change {
                ReaderChange::AddLocation(location) => state.sparse_index.push(location),
                ReaderChange::TruncateIndex(index) => state.sparse_index.truncate_from(index),
                ReaderChange::RemoveBelow { first, next } => {
                    state.sparse_index.remove_below(first, next);
                }
                ReaderChange::Vote(vote) => state.vote = Some(vote),
            }
        }
        state.entry_cache.mark_written(std::mem::take(&mut self.encoded_entries));
        state.entry_cache.evict(&self.shared.options);
        state.stats.requests += requests;
        state.stats.segments = self.segments.len();
    }

    /// Removes purged segments that are left over because the last process ended before it removed
    /// them. To be safe, the latest vote, purge position and commit position are written again
    /// before that, although the current segment should already begin with them.
    async fn resume_removals(&mut self) {
        let oldest = self.segments.front().map(|segment| segment.header.sequence);
        if self.replayed.bounds.purged.is_none()
            || oldest.is_none_or(|it| it >= self.oldest_segment_in_use())
        {
            return;
        }
        match self.write_state_again().await {
            Ok(()) => self.remove_purged_segments(),
            Err(error) => {
                self.shared.fail(error);
            }
        }
    }

    async fn write_state_again(&mut self) -> Result<(), LogError> {
        if let Some(vote) = self.replayed.vote.clone() {
            self.encode_record(RecordHeader::new(RecordKind::Vote, 0, 0), &vote).await?;
        }
        let LogBounds { purged, committed, .. } = self.replayed.bounds;
        for (kind, position) in [(RecordKind::Purge, purged), (RecordKind::Committed, committed)] {
            if let Some(position) = position {
                self.encode_record(RecordHeader::new(kind, position.term, position.index), &[])
                    .await?;
            }
        }
        self.write_buffer()?;
        self.sync().await
    }

    /// The sequence number of the oldest segment that still has an entry, or of the current segment
    /// if none has.
    fn oldest_segment_in_use(&self) -> u64 {
        let active = self.segment.header.sequence;
        self.shared.state.lock().sparse_index.oldest_segment().unwrap_or(active).min(active)
    }

    /// Requests the removal of all segments before the oldest one that still has an entry. The
    /// purge that made them obsolete must be durable already.
    fn remove_purged_segments(&mut self) {
        if self.replayed.bounds.purged.is_none() {
            return; // without a purge, missing segments would count as damage
        }
        let oldest = self.oldest_segment_in_use();
        while self.segments.front().is_some_and(|segment| segment.header.sequence < oldest) {
            if let Some(segment) = self.segments.pop_front() {
                // If the thread that removes segments has ended, the next start removes this one.
                let _ = self.removals.send(segment);
            }
        }
        self.shared.state.lock().stats.segments = self.segments.len();
    }
}
