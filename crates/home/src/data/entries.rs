//! Tells an engine's files in a data directory from those of other programs, and moves the former.
//!
//! Distributions and images keep a config file or notes there, and file systems their `lost+found`.

use std::fs;
use std::path::{Path, PathBuf};

use super::layout::{Layout, engine_dir};
use super::{ETCD_DATABASE, STAMP_COPY_FILE};
use crate::error::{HomeError, io_error};
use crate::files::{list_dir, sync_dir};
use crate::wal;

/// The entries that belong to an engine or to `quorate`, in the order in which they are moved. The
/// copy of the stamp is first, so that no start uses a part of the data. The log is last, so that
/// what is left is never taken for an empty directory. Beside `log`, `member` has only the guard.
const ENGINE_ENTRIES: [&str; 4] = [STAMP_COPY_FILE, "store", "member", "log"];

/// The place of an entry in [`ENGINE_ENTRIES`]; `None` if it belongs to another program.
fn move_order(path: &Path) -> Option<usize> {
    ENGINE_ENTRIES.iter().position(|name| path.ends_with(name))
}

/// The files and directories in a data directory that belong to the engine or to `quorate`.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn engine_files(data: &Path) -> Result<Vec<PathBuf>, HomeError> {
    let mut paths = list_dir(data)?;
    paths.retain(|path| move_order(path).is_some());
    Ok(paths)
}

/// The files that other programs or people keep in a data directory, without hidden ones.
pub(crate) fn unrelated_files(data: &Path) -> Result<Vec<PathBuf>, HomeError> {
    let mut paths = list_dir(data)?;
    paths.retain(|path| move_order(path).is_none() && !is_hidden_or_system_file(path));
    Ok(paths)
}

fn is_hidden_or_system_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    name == "lost+found" || name.as_encoded_bytes().starts_with(b".")
}

/// Whether the copy of the stamp is the only one of the [`engine_files`].
pub(crate) fn has_only_stamp_copy(data: &Path) -> bool {
    // A directory that cannot be listed may have other files.
    engine_files(data).is_ok_and(|files| files == [data.join(STAMP_COPY_FILE)])
}

/// Whether a data directory has files of an engine. The copy of the stamp does not count, and
/// neither do directories without files, because etcd creates those before anything else. The same
/// holds for the guards of [`Layout::Member`].
pub(crate) fn has_engine_files(data: &Path) -> Result<bool, HomeError> {
    let mut parts = engine_files(data)?;

    if Layout::of(data) == Layout::Member {
        let member = data.join("member");
        if data.join(ETCD_DATABASE).is_file() || wal::has_segments(&member).unwrap_or(true) {
            return Ok(true);
        }
        parts.retain(|part| *part != member);
        parts.extend(engine_files(&engine_dir(data))?);
    }

    for part in parts {
        if !part.ends_with(STAMP_COPY_FILE) && is_or_contains_file(&part)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_or_contains_file(path: &Path) -> Result<bool, HomeError> {
    if !path.is_dir() {
        return Ok(true);
    }

    for child in list_dir(path)? {
        if is_or_contains_file(&child)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Moves the engine's files and the copy of the stamp one by one into another directory.
///
/// # Errors
///
/// [`HomeError::Io`]. Another call moves the rest.
pub fn move_engine_files(from: &Path, to: &Path) -> Result<(), HomeError> {
    let mut files = engine_files(from)?;
    files.sort_by_key(|path| move_order(path));

    for path in &files {
        let target = to.join(path.file_name().unwrap_or_default());
        fs::rename(path, &target).map_err(io_error("move", path))?;

        // The directory is synced after each file, so that the files are also moved in this order
        // if the power fails.
        sync_dir(to)?;
    }
    Ok(())
}
