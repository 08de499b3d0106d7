//! Creates or opens a log. Opening reads all of it, repairs an interrupted last write, and starts
//! the writer thread.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::sync::Semaphore;

use super::log_state::{LogShared, LogState};
use super::record::{RecordHeader, RecordKind};
use super::replay::ReplayedState;
use super::scan::{ScannedLog, scan_log};
use super::segment::{
    FIRST_RECORD_OFFSET, Segment, SegmentHeader, list_files, sync_dir, write_zeros,
};
use super::sparse_index::{EntryLocation, LocationSampler};
use super::writer::LogWriter;
use super::{Log, LogError, LogOptions, MemberIds, RecoveredLog};
use crate::durations::{DurationRecorder, Stopwatch};
use crate::platform::disk;
use crate::platform::locks::Mutex;
use crate::platform::threads::{Queue, Thread, queue};

impl Log {
    /// Creates a log in `dir`, which is created if it does not exist. Each segment of the log will
    /// contain `ids`.
    ///
    /// # Errors
    ///
    /// [`LogError::Exists`] if the directory has a log, [`LogError::Full`], [`LogError::Io`].
    pub fn create(dir: &Path, ids: MemberIds, options: LogOptions) -> Result<Log, LogError> {
        let files = list_files(dir)?;
        if !files.segments.is_empty() {
            return Err(LogError::Exists(dir.to_owned()));
        }
        create_dir_all(dir)?;
        remove_drafts(&files.drafts)?;
        let header =
            SegmentHeader { ids, sequence: 1, first_index: 0, previous_end: 0, repeated_bytes: 0 };
        let length = (FIRST_RECORD_OFFSET + options.zeroed_ahead_bytes)
            .min(options.segment_bytes)
            .max(FIRST_RECORD_OFFSET);
        let segment = Arc::new(Segment::create(dir, header, &[], length)?);
        start_threads(
            dir,
            ids,
            options,
            ReplayedState::default(),
            LogState::default(),
            vec![segment],
            FIRST_RECORD_OFFSET,
        )
    }

    /// Opens the log in a directory. An interrupted last write is repaired. A damaged log is left
    /// unchanged and reported as an error.
    ///
    /// # Errors
    ///
    /// [`LogError::Missing`], [`LogError::Damaged`], [`LogError::Version`], [`LogError::Full`],
    /// [`LogError::Io`].
    pub fn open(dir: &Path, options: LogOptions) -> Result<(Log, RecoveredLog), LogError> {
        let mut builder = LogStateBuilder::new();
        let scan = scan_log(dir, true, &mut |segment, at, header, _| {
            builder.add_record(segment, at, header);
        })?;
        let missing = || LogError::Missing(dir.to_owned());
        let scan = scan.ok_or_else(missing)?;
        if let Some(defect) = scan.damage {
            return Err(LogError::Damaged(defect));
        }
        let last = scan.segments.last().cloned().ok_or_else(missing)?;
        remove_drafts(&list_files(dir)?.drafts)?;
        make_end_durable(&last, &scan).map_err(LogError::io("repair", &last.path))?;
        sync_dir(dir)?;

        let ScannedLog { segments, replayed, end, torn_tail, .. } = scan;
        if let Some(defect) = &torn_tail {
            tracing::warn!(%defect, "the last write to the log was interrupted; it was repaired");
        }
        let recovered = RecoveredLog {
            ids: last.header.ids,
            vote: replayed.vote.clone(),
            bounds: replayed.bounds,
            repaired: torn_tail,
        };
        let mut state = builder.state;
        state.bounds = replayed.bounds;
        state.vote.clone_from(&replayed.vote);
        state.sparse_index.remove_below(replayed.bounds.first, replayed.bounds.next);
        let log = start_threads(dir, last.header.ids, options, replayed, state, segments, end)?;
        Ok((log, recovered))
    }
}

/// Builds the initial [`LogState`] from the records while the log is scanned. It keeps only the
/// locations of some entries and not the entries themselves, because most of them are never read
/// again.
struct LogStateBuilder {
    state: LogState,
    sampler: LocationSampler,
    /// The sequence number of the segment of the last record.
    current_segment: u64,
}

impl LogStateBuilder {
    fn new() -> LogStateBuilder {
        LogStateBuilder {
            state: LogState::default(),
            sampler: LocationSampler::new(),
            current_segment: 0,
        }
    }

    fn add_record(&mut self, segment: &Arc<Segment>, offset: u64, header: &RecordHeader) {
        if self.current_segment != segment.header.sequence {
            self.current_segment = segment.header.sequence;
            self.sampler.select_next_entry();
        }
        let sparse_index = &mut self.state.sparse_index;
        match header.kind {
            RecordKind::Entry => {
                if self.sampler.should_add_location(header.record_size()) {
                    sparse_index.push(EntryLocation {
                        index: header.index,
                        segment: Arc::clone(segment),
                        offset,
                    });
                }
            }
            RecordKind::Truncate => {
                sparse_index.truncate_from(header.index);
                self.sampler.select_next_entry();
            }
            RecordKind::Purge => self.sampler.select_next_entry(),
            RecordKind::Vote | RecordKind::Committed | RecordKind::Seal => {}
        }
    }
}

/// Makes the end of the log durable as it was read. If the last write was interrupted, its remains
/// are replaced by zeros.
///
/// This is necessary because the records of the last write may never have been synced. After the
/// process was killed or an fsync failed, they can be in the kernel's page cache only, from which
/// they are read as if they were on disk. After a failed fsync, the kernel even considers these
/// pages as written, so that another fsync alone would do nothing. Therefore the same bytes are
/// written again and synced.
fn make_end_durable(last: &Segment, scan: &ScannedLog) -> io::Result<()> {
    let length = last.file.length()?;
    let end = scan.end.min(length);
    let mut at = scan.last_group_start;
    let mut piece = vec![0; 256 << 10];
    while at < end {
        let count = usize::try_from(end - at).map_or(piece.len(), |left| left.min(piece.len()));
        last.file.read_exact_at(&mut piece[..count], at)?;
        last.file.write_all_at(&piece[..count], at)?;
        at += count as u64;
    }
    if scan.torn_tail.is_some() {
        write_zeros(&last.file, scan.end, length)?;
    }
    last.file.sync_all()
}

/// Starts the two threads of an open log: the writer, and the one that removes purged segments.
fn start_threads(
    dir: &Path,
    ids: MemberIds,
    options: LogOptions,
    replayed: ReplayedState,
    mut state: LogState,
    segments: Vec<Arc<Segment>>,
    end: u64,
) -> Result<Log, LogError> {
    state.stats.segments = segments.len();
    let queue_permits = Semaphore::new(options.queue_bytes.max(1) as usize);
    let (sync_durations, state) = (DurationRecorder::for_disk(), Mutex::new(state));
    let (current_write, current_reads) = (Stopwatch::default(), Stopwatch::default());
    let shared = Arc::new(LogShared {
        ids,
        options,
        queue_permits,
        sync_durations,
        current_write,
        current_reads,
        state,
    });
    let (sender, requests) = queue();
    let (removal_sender, removals) = queue();
    let segments = VecDeque::from(segments);
    let writer = LogWriter::new(
        dir.to_owned(),
        Arc::clone(&shared),
        replayed,
        segments,
        end,
        removal_sender,
    )?;
    let failed_to_start = || LogError::io("start the threads of the log in", dir);
    let remover = {
        let (dir, shared) = (dir.to_owned(), Arc::clone(&shared));
        let run = async move { remove_segments(&dir, &shared, removals).await };
        Thread::start("log-remover", run).map_err(failed_to_start())?
    };
    let run = async move {
        writer.run(requests).await;
        // The writer is dropped now, and with it the queue of segments to remove. So the other
        // thread ends after the pending removals.
        remover.join();
    };
    let thread = Thread::start("log-writer", run).map_err(failed_to_start())?;
    Ok(Log::new(shared, sender, thread))
}

/// Removes purged segments one by one, the oldest first. Each removal is made durable before the
/// next one, so that the remaining segments have no gap after a power loss. This runs on a thread
/// of its own, so that the writer does not have to wait for it.
async fn remove_segments(dir: &Path, shared: &LogShared, mut removals: Queue<Arc<Segment>>) {
    while let Some(segment) = removals.recv().await {
        if shared.check_open().is_err_and(|error| !matches!(error, LogError::Closed)) {
            return;
        }
        if let Err(error) = disk::remove_file(&segment.path) {
            // This does no harm, because the next start tries again.
            let path = segment.path.display();
            tracing::warn!(%path, %error, "a purged segment of the log cannot be removed");
            return;
        }
        if let Err(error) = sync_dir(dir) {
            shared.fail(error);
            return;
        }
        segment.file.mark_removed();
    }
}

/// Creates a directory and its missing ancestors, and makes them durable.
fn create_dir_all(dir: &Path) -> Result<(), LogError> {
    let missing: Vec<PathBuf> =
        dir.ancestors().take_while(|dir| !disk::exists(dir)).map(Path::to_owned).collect();
    for dir in missing.iter().rev() {
        if dir.as_os_str().is_empty() {
            continue;
        }
        disk::create_dir(dir).map_err(LogError::io("create", dir))?;
        if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent)?;
        }
    }
    Ok(())
}

fn remove_drafts(drafts: &[PathBuf]) -> Result<(), LogError> {
    for draft in drafts {
        disk::remove_file(draft).map_err(LogError::io("remove", draft))?;
    }
    Ok(())
}
