//! Records that an upstream etcd was started here but has not written a log yet.
//!
//! An etcd that refuses a setting or is killed in its first moments leaves no log, and can be
//! started again as if for the first time. A data directory that somebody has emptied looks the
//! same, but its member may have voted, so it must not start without its data. To distinguish the
//! two, a marker file is created in `member/`, where etcd will write its log, before the first
//! start. Whoever deletes the data deletes the marker too. The marker is removed as soon as there
//! is a log.
//!
//! etcd creates its log before it writes the founding members into it. If it is killed in between, it
//! would restart from that log as a member of no cluster, and never vote. Beside the marker, such a log
//! counts as none.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::FoundingId;

use super::{HomeError, HomeLock, NodeHome, create_dir, durable_file, io_error, write_text};
use crate::wal;

const MARKER_FILE: &str = "first-start";

/// Whether etcd's first start has left a log with neither an entry nor a vote.
pub(crate) fn has_unused_log(data: &Path) -> bool {
    data.join("member").join(MARKER_FILE).exists() && wal::is_blank(data)
}

impl NodeHome {
    /// Creates the marker file for a first start if there is no log yet. Called before etcd is
    /// started.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn mark_first_start(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        if self.has_log() {
            return Ok(());
        }
        let dir = self.member_dir();
        create_dir(&dir)?;
        write_text(&dir, MARKER_FILE, "")
    }

    /// Removes the marker file of the first start if etcd has written a log by now.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn unmark_first_start_if_log_exists(&self, lock: &HomeLock) -> Result<(), HomeError> {
        if self.member_dir().join(MARKER_FILE).exists() && self.has_log() {
            return self.unmark_first_start(lock);
        }
        Ok(())
    }

    /// Removes the marker file of the first start, if there is one, and a log that counts as none beside it.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn unmark_first_start(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        if has_unused_log(&self.data_dir()) {
            let log = wal::wal_dir(&self.data_dir());
            fs::remove_dir_all(&log).map_err(io_error("remove", &log))?;
            durable_file::sync_dir(&self.member_dir())?;
        }
        let mark = self.member_dir().join(MARKER_FILE);
        match fs::remove_file(&mark) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(e) => Err(io_error("remove", &mark)(e)),
            Ok(()) => durable_file::sync_dir(&self.member_dir()),
        }
    }

    /// Whether etcd was started here and has never written a log.
    pub fn has_started_without_log(&self) -> bool {
        self.member_dir().join(MARKER_FILE).exists() && !self.has_log()
    }

    /// The founding in which the node may still take part: the one that it has agreed to, or the one
    /// for which etcd was started and has never written a log.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the promise or the stamp cannot be read.
    pub fn promised_founding(&self) -> Result<Option<FoundingId>, HomeError> {
        match self.read_promise()? {
            None if self.has_started_without_log() => {
                Ok(self.read_stamp()?.and_then(|it| it.founding))
            }
            promise => Ok(promise),
        }
    }

    fn member_dir(&self) -> PathBuf {
        self.data_dir().join("member")
    }

    /// Whether there is a log. A log that cannot be read counts too.
    fn has_log(&self) -> bool {
        !matches!(self.log_ids(), Ok(None))
    }
}
