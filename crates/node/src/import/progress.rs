//! Logs how far the passes through etcd's database have come, and ends them when the node is stopped.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of an import that runs on another thread.
pub(super) struct Progress {
    database_bytes: u64,
    /// Exists as long as somebody waits for the result.
    waiter: Weak<()>,
}

/// One pass through the database.
pub(super) struct TrackedFile<'a> {
    file: &'a File,
    progress: &'a Progress,
    activity: &'static str,
    read_bytes: u64,
    logged_at: Moment,
}

impl Progress {
    /// The import is cancelled when the second value is dropped.
    pub(super) fn new(database_bytes: u64) -> (Progress, Arc<()>) {
        let waiter = Arc::new(());
        (Progress { database_bytes, waiter: Arc::downgrade(&waiter) }, waiter)
    }

    pub(super) fn track<'a>(&'a self, file: &'a File, activity: &'static str) -> TrackedFile<'a> {
        TrackedFile { file, progress: self, activity, read_bytes: 0, logged_at: Clock.monotonic() }
    }

    pub(super) fn check_cancelled(&self) -> io::Result<()> {
        if self.waiter.strong_count() == 0 {
            Err(io::Error::other("the node stops"))
        } else {
            Ok(())
        }
    }
}

impl Read for TrackedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.progress.check_cancelled()?;
        let (length, now) = (self.file.read(buffer)?, Clock.monotonic());
        self.read_bytes += length as u64;
        if now.since(self.logged_at) >= LOG_INTERVAL {
            self.logged_at = now;
            let (done, total) = (self.read_bytes >> 20, self.progress.database_bytes >> 20);
            // Free pages are not read.
            tracing::info!("{} etcd's keys: {done} of at most {total} MiB", self.activity);
        }
        Ok(length)
    }
}

impl Seek for TrackedFile<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
