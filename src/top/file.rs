//! Sums the keys of a snapshot file on another thread, which tells its progress and can be cancelled.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};

use quorate_engine::snapshot_file::{Checksum, FileError, Summary, read_usage, verify_checksum};
use quorate_engine::usage::PrefixSums;

use super::{Grouping, OnProgress, Progress, Report, SizeSource};

/// The progress is told after this many bytes.
const PROGRESS_STEP_BYTES: u64 = 1 << 20;

/// Where a file comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Its checksum was verified on the way, and a watch will count the writes.
    Download,
    /// A person has named it.
    Argument,
}

/// Reports on a snapshot, or on the database of a stopped etcd, which has no checksum.
pub(crate) async fn report_on_file(
    file: File,
    grouping: &Grouping,
    max_rows: u16,
    on_progress: OnProgress,
) -> Result<Report, FileError> {
    let (summary, sums) = sum_file(file, Origin::Argument, grouping, on_progress).await?;
    let mut report =
        Report::new(SizeSource::File, &grouping.prefix, sums.report(max_rows.into()), None);
    report.revision = summary.revision;
    report.file_bytes = Some(summary.database_bytes);
    Ok(report)
}

/// The thread ends at its next read if the future is dropped.
pub(super) async fn sum_file(
    file: File,
    origin: Origin,
    grouping: &Grouping,
    on_progress: OnProgress,
) -> Result<(Summary, PrefixSums), FileError> {
    let sums = PrefixSums::new(&grouping.prefix).with_separators(&grouping.separators);
    let waiter = Arc::new(());
    let (weak_waiter, tell) = (Arc::downgrade(&waiter), Arc::clone(&on_progress));
    let reading = tokio::task::spawn_blocking(move || {
        let (total_bytes, pass) = (file.metadata()?.len(), Cell::new(("reading", 0)));
        let mut file =
            TrackedFile { file, total_bytes, pass: &pass, waiter: weak_waiter, on_progress: tell };
        let mut on_pass = |number| pass.set((if number == 1 { "reading" } else { "summing" }, 0));
        let is_argument = origin == Origin::Argument;
        let sums = read_usage(&mut file, sums, is_argument, &mut on_pass)?;
        pass.set(("checking", 0));
        let checksum = if is_argument { verify_checksum(&mut file)? } else { Checksum::Valid };
        let damage = match checksum {
            Checksum::Wrong => "its SHA-256 checksum is wrong",
            Checksum::Misplaced => "it was cut short or added to, so its checksum cannot be found",
            Checksum::Missing | Checksum::Valid => return Ok(sums),
        };
        Err(FileError::Damaged(damage.to_owned()))
    });
    let result = reading.await.map_err(io::Error::other)?;
    on_progress(Progress::Finished);
    result
}

struct TrackedFile<'a> {
    file: File,
    total_bytes: u64,
    /// The activity of the present pass, and the bytes that it has read.
    pass: &'a Cell<(&'static str, u64)>,
    /// Exists as long as somebody waits for the result.
    waiter: Weak<()>,
    on_progress: OnProgress,
}

impl Read for TrackedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.waiter.strong_count() == 0 {
            return Err(io::Error::other("interrupted"));
        }
        let length = self.file.read(buffer)?;
        let (activity, before) = self.pass.get();
        let (done_bytes, total_bytes) = (before + length as u64, self.total_bytes);
        self.pass.set((activity, done_bytes));
        if before / PROGRESS_STEP_BYTES != done_bytes / PROGRESS_STEP_BYTES {
            (self.on_progress)(Progress::Advanced { activity, done_bytes, total_bytes });
        }
        Ok(length)
    }
}

impl Seek for TrackedFile<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
