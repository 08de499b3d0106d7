//! Puts a converted draft in the place of etcd's data, so that a crash at any point leaves one of the two.
//!
//! ```text
//!                     member     member.etcd   .quorate-import/       log, store
//! converted           etcd's     -             log, store, guard      -
//! marked              etcd's     guard         log, store             -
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
use quorate_home::data::{Work, create_layout, has_guard, move_engine_files, write_guard};
use quorate_home::files::{create_dirs, delete_dir, sync_dir, sync_tree};
use quorate_home::wal::{self, WalError};
use quorate_home::{HomeError, HomeLock, Layout, NodeHome, Stamp, io_error};
use quorate_io::test_abort::abort_if_requested;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use super::ImportError;
use crate::refusal::StartRefusal;
use crate::start::claim::lock_data;
use crate::start::lone_founder;

pub(super) const KEPT_DIR: &str = "member.etcd";

/// The content of the mark of [`Work::Import`], which says that the draft is complete,
/// and that it may have been committed.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mark {
    /// Counts the imports whose files are still kept, from 1, and so names the directory of this one.
    number: u32,
}

impl Mark {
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

/// The directory to which the data is converted. It is deleted on drop, unless the mark is set.
pub(super) struct Draft {
    dir: PathBuf,
    is_marked: bool,
}

impl Draft {
    /// Creates a draft that has only the guard.
    pub(super) fn create(data: &Path, layout: Layout) -> Result<Draft, ImportError> {
        let draft = Draft { dir: Work::Import.draft_dir(data), is_marked: false };
        create_layout(&draft.dir, layout)?;
        write_guard(&draft.dir)?;

        // It is better to learn this now than after the conversion.
        let [one, other] = ["one", "other"].map(|name| draft.dir.join(name));
        for dir in [&one, &other] {
            create_dirs(dir).map_err(io_error("create", dir))?;
        }
        exchange(&one, &other).map_err(|error| {
            let why = format!("its file system cannot exchange two directories: {error}");
            ImportError::new(ExitKind::BadConfig, why, "move it to a local disk, or use a snapshot")
        })?;
        delete_dir(&one)?;
        delete_dir(&other)?;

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

        let mut mark = Mark { number: 1 };
        while mark.kept_dir(&data).symlink_metadata().is_ok() {
            mark.number += 1;
        }
        self.is_marked = true;
        Work::Import.set_mark(&data, &mark)?;

        let member = data.join("member");
        let kept = mark.kept_dir(&data);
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
        if !self.is_marked {
            // What is left is deleted at the next start.
            let _ = delete_dir(&self.dir);
        }
    }
}

/// Completes an interrupted import that was committed. Deletes the remains of one that was not, because
/// etcd may have run since.
pub(crate) fn finish_or_drop(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    lock_data(home, lock)?;
    let Some(mark) = Work::Import.read_mark::<Mark>(&data)? else { return Ok(()) };

    let is_committed = mark.is_committed(&data).map_err(|error| ImportError::from(error).0)?;
    if is_committed {
        tracing::info!("completing the import of etcd's data");
        return Ok(finish(home, lock)?);
    }

    delete_dir(&mark.kept_dir(&data))?;
    Ok(Work::Import.remove_mark(&data)?)
}

/// Deletes the draft of an import that was dropped, or interrupted before its mark was set.
pub(crate) fn delete_abandoned_draft(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    let data = home.data_dir();
    if Work::Import.draft_dir(&data).exists() {
        lock_data(home, lock)?;
        Work::Import.delete_draft(&data)?;
    }
    Ok(())
}

fn finish(home: &NodeHome, lock: &HomeLock) -> Result<(), HomeError> {
    let data = home.data_dir();
    let draft = Work::Import.draft_dir(&data);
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
        home.remove_top_stamp_copy(lock)?;
    }
    move_engine_files(&draft, &data)?;

    // The home may have the stamp of the data that etcd's has replaced.
    if let Some(stamp) = home.read_stamp_in_data_dir()? {
        home.write_stamp(lock, &stamp)?;
    }
    home.clear_promise(lock)?;

    Work::Import.delete_draft(&data)?;
    Work::Import.remove_mark(&data)
}

fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}
