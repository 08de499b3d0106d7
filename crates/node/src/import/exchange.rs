//! Puts a converted draft in the place of etcd's data, so that a crash at any point leaves one of the two.
//!
//! ```text
//!                     member     member.etcd   .quorate-import/       log, store
//! converted           etcd's     -             log, store, guard      -
//! recorded            etcd's     guard         log, store             -
//! exchanged (commit)  guard      etcd's        log, store             -
//! finished            guard      etcd's        -                      imported
//! ```
//!
//! The two directories are exchanged by one call, because etcd would bootstrap an empty store if it were
//! started while there is no `member`. In the layout that has all data below `member`, the log and the store go
//! with the guard.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::ExitKind;
use quorate_io::test_abort::abort_if_requested;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use super::ImportError;
use crate::barrier::StartRefusal;
use crate::home::{
    HomeError, HomeLock, Layout, NodeHome, Stamp, create_dirs, has_guard, io_error,
    move_engine_files, sync_dir, sync_tree, write_guard,
};
use crate::lone_founder;
use crate::prepare::lock_data;
use crate::record_file::RecordFile;
use crate::wal::{self, WalError};

const DRAFT_DIR: &str = ".quorate-import";
pub(super) const KEPT_DIR: &str = "member.etcd";

/// Says that the draft is complete, and that it may have been committed.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// Counts the imports whose files are still kept, from 1, and so names the directory of this one.
    number: u32,
}

impl RecordFile for Record {
    const FILE_NAME: &'static str = ".quorate-import.json";
}

impl Record {
    fn kept_dir(self, data: &Path) -> PathBuf {
        match self.number {
            1 => data.join(KEPT_DIR),
            number => data.join(format!("{KEPT_DIR}.{number}")),
        }
    }

    /// A person may have deleted the kept files, or put others into `member`, so both sides are looked at.
    fn is_committed(self, data: &Path) -> Result<bool, WalError> {
        Ok(wal::has_segments(&self.kept_dir(data))?
            || has_guard(data) && !wal::has_segments(&data.join("member"))?)
    }
}

/// The directory to which the data is converted. It is deleted on drop, unless it was recorded.
pub(super) struct Draft {
    dir: PathBuf,
    is_recorded: bool,
}

impl Draft {
    /// Creates a draft that has only the guard.
    pub(super) fn create(data: &Path, layout: Layout) -> Result<Draft, ImportError> {
        let draft = Draft { dir: data.join(DRAFT_DIR), is_recorded: false };
        layout.create(&draft.dir)?;
        write_guard(&draft.dir)?;
        // It is better to learn this now than after the conversion.
        let [one, other] = ["one", "other"].map(|it| draft.dir.join(it));
        for dir in [&one, &other] {
            create_dirs(dir).map_err(io_error("create", dir))?;
        }
        exchange(&one, &other).map_err(|error| {
            let why = format!("its file system cannot exchange two directories: {error}");
            ImportError::new(ExitKind::BadConfig, why, "move it to a local disk, or use a snapshot")
        })?;
        remove_dir(&one).and_then(|()| remove_dir(&other))?;
        Ok(draft)
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Makes the draft the node's data, and returns where etcd's files are kept.
    pub(super) fn commit(
        mut self,
        home: &NodeHome,
        lock: &HomeLock,
        stamp: &Stamp,
        peer_urls: &[String],
    ) -> Result<PathBuf, HomeError> {
        let data = home.data_dir();
        home.clone().with_data(&self.dir).write_stamp_copy(lock, stamp, peer_urls)?;
        sync_tree(&self.dir).map_err(io_error("sync", &self.dir))?;
        let mut record = Record { number: 1 };
        while record.kept_dir(&data).symlink_metadata().is_ok() {
            record.number += 1;
        }
        self.is_recorded = true;
        record.write(home)?;
        let (member, kept) = (data.join("member"), record.kept_dir(&data));
        fs::rename(self.dir.join("member"), &kept).map_err(io_error("create", &kept))?;
        sync_dir(&data)?;
        abort_if_requested("import", "before");
        exchange(&member, &kept).map_err(io_error("move", &member))?;
        abort_if_requested("import", "after");
        finish(home, lock)?;
        Ok(kept)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_recorded {
            // What is left is deleted at the next start.
            let _ = remove_dir(&self.dir);
        }
    }
}

/// Whether the data may be in the draft, where nothing but the next start looks for it.
pub(crate) fn is_interrupted(home: &NodeHome) -> bool {
    Record::exists(home)
}

/// Completes an import that was committed, and deletes the remains of one that was not, because etcd may
/// have run since.
pub(crate) fn finish_interrupted(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    if !Record::exists(home) && !data.join(DRAFT_DIR).exists() {
        return Ok(());
    }
    lock_data(home, lock)?;
    if let Some(record) = Record::read(home)? {
        if record.is_committed(&data).map_err(|it| ImportError::from(it).0)? {
            tracing::info!("completing the import of etcd's data");
            return Ok(finish(home, lock)?);
        }
        remove_dir(&record.kept_dir(&data))?;
        Record::remove(home)?;
    }
    Ok(remove_dir(&data.join(DRAFT_DIR))?)
}

fn finish(home: &NodeHome, lock: &HomeLock) -> Result<(), HomeError> {
    let (data, draft) = (home.data_dir(), home.data_dir().join(DRAFT_DIR));
    sync_dir(&data)?;
    // Without its record, a restored member would serve at once, so that is moved first.
    for name in [super::RESTORED_RECORD_FILE, lone_founder::RECORD_FILE] {
        let record = draft.join(name);
        if record.exists() {
            fs::rename(&record, data.join(name)).map_err(io_error("move", &record))?;
            sync_dir(&data)?;
        }
    }
    // Data of the other layout may have left the copy of its stamp.
    if Layout::of(&data) == Layout::Member {
        home.remove_top_stamp_copy()?;
    }
    move_engine_files(&draft, &data)?;
    // The home may have the stamp of the data that etcd's has replaced.
    if let Some(stamp) = home.read_stamp_in_data_dir()? {
        home.write_stamp(lock, &stamp)?;
    }
    home.clear_promise(lock)?;
    remove_dir(&draft)?;
    Record::remove(home)
}

fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

fn remove_dir(dir: &Path) -> Result<(), HomeError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(io_error("delete", dir)),
    }
}
