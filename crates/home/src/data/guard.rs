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

use std::fs;
use std::path::{Path, PathBuf};

use super::ETCD_DATABASE;
use super::layout::{Layout, write_layout_number};
use crate::error::{HomeError, io_error};
use crate::files::{create_dir, sync_dir, write_text};
use crate::wal;

/// etcd logs this name before it ends. Stored data has it, so it stays as it is.
const GUARD_FILE: &str = "0-not-etcd-data-start-quorate.wal";
const GUARD_TEXT: &str = "This data directory belongs to Quorate's engine, and etcd cannot read it.\n\
    This file stops etcd, which would otherwise serve an empty store here.\n";
/// The file in each guard that is a directory, because some tools copy no empty ones.
const NOTE_FILE: &str = "README";
const NOTE_TEXT: &str = "This directory keeps etcd, its tools and Quorate before 0.4 away from the data in member/quorate.\n\
    For a snapshot file of the stopped member, run: quorate snapshot extract DATA-DIR FILE\n";

/// Gives a layout to a directory that has no data yet, and returns where the engine's files belong.
/// Data below `member/` gets its guards at once.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn create_layout(data: &Path, layout: Layout) -> Result<PathBuf, HomeError> {
    let dir = layout.engine_dir(data);
    if layout == Layout::Member {
        create_dir(&dir)?;
        write_layout_number(&dir)?;
        write_guard(data)?;
    }
    Ok(dir)
}

/// Whether a data directory has the guard.
pub fn has_guard(data: &Path) -> bool {
    wal::wal_dir(data).join(GUARD_FILE).exists()
}

/// Puts the guard into a data directory of the embedded engine, unless it is there.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn write_guard(data: &Path) -> Result<(), HomeError> {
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
pub fn find_missing_guards(data: &Path) -> Vec<PathBuf> {
    if Layout::of(data) == Layout::Top {
        return Vec::new();
    }
    member_guards(data).into_iter().filter(|guard| !guard.exists()).collect()
}

/// Writes the further guards of data below `member/`. A database that an etcd has left stays in its place.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn write_member_guards(data: &Path) -> Result<(), HomeError> {
    for guard in member_guards(data) {
        if !guard.is_file() && !guard.join(NOTE_FILE).exists() {
            create_dir(&guard)?;
            write_text(&guard, NOTE_FILE, NOTE_TEXT)?;
        }
    }
    Ok(())
}

/// Removes the further guards, once no data is below `member/` any more.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn remove_member_guards(data: &Path) -> Result<(), HomeError> {
    for guard in member_guards(data) {
        if guard.is_dir() {
            fs::remove_dir_all(&guard).map_err(io_error("delete", &guard))?;
            sync_dir(&guard.with_file_name("."))?;
        }
    }
    Ok(())
}
