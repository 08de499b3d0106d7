//! The state of an open log that its users and its writer share: the bounds, the newest entries in
//! memory, and where older ones are on disk.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::entry_cache::{EntryCache, ReadBudget};
use super::record::RecordKind;
use super::record_reader::{RecordReader, RecordResult};
use super::segment::Segment;
use super::sparse_index::{EntryLocation, SparseIndex};
use super::{Entry, EntryPosition, LogBounds, LogError, LogOptions, LogStats, MemberIds};
use crate::durations::{DurationRecorder, Stopwatch};
use crate::platform::locks::Mutex;

/// What the users of a log and its writer share.
#[derive(Debug)]
pub(super) struct LogShared {
    pub(super) ids: MemberIds,
    pub(super) options: LogOptions,
    /// One permit for each byte that may wait for the writer. It is closed when the log has failed.
    pub(super) queue_permits: Semaphore,
    /// The durations of the fdatasyncs.
    pub(super) sync_durations: DurationRecorder,
    /// Times the group of requests that is being written.
    pub(super) current_write: Stopwatch,
    pub(super) current_reads: Stopwatch,
    pub(super) state: Mutex<LogState>,
}

/// The mutable part of [`LogShared`].
#[derive(Debug, Default)]
pub(super) struct LogState {
    /// The bounds as the users see them: they include requests that are not written to disk yet.
    pub(super) bounds: LogBounds,
    /// The last vote that is durable.
    pub(super) vote: Option<Bytes>,
    pub(super) entry_cache: EntryCache,
    /// Where entries are on disk. Only the writer changes it.
    pub(super) sparse_index: SparseIndex,
    /// A commit position that is not written yet.
    pub(super) unwritten_commit: Option<EntryPosition>,
    /// Whether the writer waits for a request without a timeout, so that it has to be woken up to
    /// write a commit position.
    pub(super) writer_is_idle: bool,
    pub(super) stats: LogStats,
    pub(super) failure: Option<LogError>,
}

impl LogShared {
    /// Ends the log with this error, unless it has already failed. Returns the first error, which
    /// all pending and later requests get.
    pub(super) fn fail(&self, error: LogError) -> LogError {
        let mut state = self.state.lock();
        let first_failure =
            state.failure.take().filter(|failure| !matches!(failure, LogError::Closed));
        let reported = first_failure.unwrap_or(error);
        state.failure = Some(reported.clone());
        drop(state);
        self.queue_permits.close();
        reported
    }

    /// Returns the error with which the log has failed, if so; [`LogError::Closed`] if it was
    /// closed.
    pub(super) fn check_open(&self) -> Result<(), LogError> {
        self.state.lock().failure.clone().map_or(Ok(()), Err)
    }
}

/// Where to read some entries: the older ones on disk, the others in memory.
pub(super) struct ReadPlan {
    from: u64,
    /// Where to read entries from disk, and the index before which each range ends.
    disk_ranges: Vec<(EntryLocation, u64)>,
    /// Whether entries are missing between `disk_ranges` and the entries in memory, because the
    /// read would become too long. The next read returns them.
    lacks_disk_entries: bool,
    cached_entries: Vec<Entry>,
    max_bytes: usize,
}

impl LogState {
    /// Plans a read of those entries of a range that exist.
    pub(super) fn plan_read(&self, range: Range<u64>, max_bytes: usize) -> ReadPlan {
        let from = range.start.max(self.bounds.first);
        let to = range.end.min(self.bounds.next);
        let mut plan = ReadPlan {
            from,
            disk_ranges: Vec::new(),
            lacks_disk_entries: false,
            cached_entries: Vec::new(),
            max_bytes,
        };
        if from >= to {
            return plan;
        }
        let cached_from = self.bounds.next - self.entry_cache.len() as u64;
        if from < cached_from {
            // At least 64 KiB of records lie between two locations, unless a new segment, a
            // truncation or a purge is between them. So this many locations normally reach
            // `max_bytes`. Otherwise fewer entries are returned, and the caller reads the rest
            // later.
            let limit = max_bytes / (64 << 10) + 2;
            let on_disk = to.min(cached_from);
            plan.disk_ranges = self.sparse_index.locations_for(from, on_disk, limit);
            plan.lacks_disk_entries = plan.disk_ranges.last().is_none_or(|(_, end)| *end < on_disk);
        }
        if !plan.lacks_disk_entries && to > cached_from {
            plan.cached_entries = self.entry_cache.read(from.max(cached_from), to, max_bytes);
        }
        plan
    }
}

impl ReadPlan {
    /// Returns the entries if all of them are in memory. Otherwise returns the plan unchanged, for
    /// [`ReadPlan::read`].
    pub(super) fn read_if_cached(self) -> Result<Vec<Entry>, ReadPlan> {
        if self.disk_ranges.is_empty() && !self.lacks_disk_entries {
            Ok(self.cached_entries)
        } else {
            Err(self)
        }
    }

    /// Reads the entries. It blocks while it reads from disk.
    pub(super) fn read(self) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut budget = ReadBudget::new(self.max_bytes);
        let mut next = self.from;
        for (location, end) in &self.disk_ranges {
            if !read_disk_range(location, &mut next, *end, &mut budget, &mut entries)? {
                return Ok(entries);
            }
        }
        entries.extend(self.cached_entries.into_iter().take_while(|entry| budget.try_add(entry)));
        Ok(entries)
    }
}

/// Reads the entries `next..end` from a location on. Returns whether the budget allows more
/// entries.
fn read_disk_range(
    location: &EntryLocation,
    next: &mut u64,
    end: u64,
    budget: &mut ReadBudget,
    entries: &mut Vec<Entry>,
) -> Result<bool, LogError> {
    let segment: &Arc<Segment> = &location.segment;
    let mut reader = RecordReader::new(segment)?;
    let mut at = location.offset;
    while *next < end {
        let what = match reader.record_at(at)? {
            RecordResult::Record(header, payload) => {
                at += header.record_size();
                if header.kind != RecordKind::Entry || header.index < *next {
                    continue;
                }
                if header.index == *next {
                    let entry = Entry {
                        term: header.term,
                        index: header.index,
                        kind: header.tag,
                        payload: Bytes::copy_from_slice(payload),
                    };
                    if !budget.try_add(&entry) {
                        return Ok(false);
                    }
                    entries.push(entry);
                    *next += 1;
                    continue;
                }
                "raft entries are missing before this one"
            }
            RecordResult::End => "a record is missing here",
            RecordResult::Unreadable { what, .. } => what,
        };
        return Err(LogError::damaged(&segment.path, at, what));
    }
    Ok(true)
}
