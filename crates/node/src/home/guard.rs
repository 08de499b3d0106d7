//! Keeps an upstream etcd from starting on the embedded engine's data (safety 12).
//!
//! etcd looks only into `member/`. If a rollback of a package or an image starts it here, it finds
//! nothing, bootstraps, and serves an empty store under the cluster's ID. The *guard* is a file in
//! `member/wal/` whose name ends in `.wal`, but is not that of a segment. etcd 3.4 to 3.7 then
//! takes the directory for a member's (`wal.Exist`), and ends because it finds no segment to read
//! (`readWALNames`).
//!
//! Data below `member/` has two more guards, which are directories. One has the name of a segment, so releases
//! before that layout cannot read it, and do not take the data directory for empty. The other has the name of
//! etcd's database, so that etcd also ends with `--wal-dir`, and so do its tools and a copy of that file.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{
    ETCD_DATABASE, HomeError, HomeLock, Layout, NodeHome, create_dir, durable_file, io_error,
    write_text,
};
use crate::wal;

/// etcd logs this name before it ends. It sorts before the embedded engine's segments, because
/// version 0.2 watches the last of all `.wal` and `.log` files to notice a deleted log.
const GUARD_FILE: &str = "0-not-etcd-data-start-quorate.wal";
const GUARD_TEXT: &str = "This data directory belongs to Quorate's engine, and etcd cannot read it.\n\
    This file stops etcd, which would otherwise serve an empty store here.\n";
/// The file in each guard that is a directory, because some tools copy no empty ones.
const NOTE_FILE: &str = "README";
const NOTE_TEXT: &str = "This directory keeps etcd, its tools and Quorate before 0.4 away from the data in member/quorate.\n\
    For a snapshot file of the stopped member, run: quorate snapshot extract DATA-DIR FILE\n\
    Before going back to Quorate 0.3, run: quorate convert DATA-DIR --layout top\n";
/// What the `member/` of an etcd that has stored nothing is renamed to.
const UNUSED_MEMBER_DIR: &str = "member.unused";

/// Whether a data directory has the guard.
pub(crate) fn has_guard(data: &Path) -> bool {
    wal::wal_dir(data).join(GUARD_FILE).exists()
}

/// Puts the guard into a data directory of the embedded engine, unless it is there.
pub(crate) fn write_guard(data: &Path) -> Result<(), HomeError> {
    if !has_guard(data) {
        let dir = wal::wal_dir(data);
        create_dir(&dir)?;
        write_text(&dir, GUARD_FILE, GUARD_TEXT)?;
    }
    if Layout::of(data) == Layout::Member { write_member_guards(data) } else { Ok(()) }
}

fn member_guards(data: &Path) -> [PathBuf; 2] {
    [wal::wal_dir(data).join(wal::GUARD_SEGMENT), data.join(ETCD_DATABASE)]
}

/// The further guards of data below `member/` that somebody has removed.
pub(crate) fn find_missing_guards(data: &Path) -> Vec<PathBuf> {
    let is_missing = |it: &PathBuf| Layout::of(data) == Layout::Member && !it.exists();
    member_guards(data).into_iter().filter(is_missing).collect()
}

/// Writes the further guards of data below `member/`. A database that an etcd has left stays in its place.
pub(super) fn write_member_guards(data: &Path) -> Result<(), HomeError> {
    for dir in member_guards(data) {
        if !dir.is_file() && !dir.join(NOTE_FILE).exists() {
            create_dir(&dir)?;
            write_text(&dir, NOTE_FILE, NOTE_TEXT)?;
        }
    }
    Ok(())
}

pub(super) fn remove_member_guards(data: &Path) -> Result<(), HomeError> {
    for dir in member_guards(data).into_iter().filter(|it| it.is_dir()) {
        fs::remove_dir_all(&dir).map_err(io_error("delete", &dir))?;
        durable_file::sync_dir(&dir.with_file_name("."))?;
    }
    Ok(())
}

impl NodeHome {
    /// Moves the files of an etcd that has run beside the embedded engine's data out of the way.
    /// Returns false and moves nothing if clients may have written to that etcd, or if `member/` also has
    /// the embedded engine's data.
    pub(crate) fn move_unused_etcd_aside(&self, _lock: &HomeLock) -> Result<bool, HomeError> {
        match wal::summarize(&self.data) {
            Ok(None) => return Ok(true),
            Ok(Some(log))
                if !log.may_have_client_writes && Layout::of(&self.data) == Layout::Top => {}
            Ok(Some(_)) => return Ok(false),
            Err(error) => {
                tracing::warn!(%error, "etcd's log beside the data cannot be read");
                return Ok(false);
            }
        }
        let (member, unused) = (self.data.join("member"), self.data.join(UNUSED_MEMBER_DIR));
        match fs::remove_dir_all(&unused) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other.map_err(io_error("replace", &unused))?,
        }
        fs::rename(&member, &unused).map_err(io_error("move", &member))?;
        durable_file::sync_dir(&self.data)?;
        tracing::warn!(
            "an etcd has run in the data directory, and has stored nothing; its files are now in \
             {}, and can be deleted",
            unused.display()
        );
        Ok(true)
    }
}
