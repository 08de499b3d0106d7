//! Creates, lists, measures, syncs and deletes directories.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::error::{HomeError, io_error};

/// The unit of `st_blocks` in `stat(2)`.
const BLOCK_BYTES: u64 = 512;

/// Creates a directory and all missing ones above it, accessible to their owner only. They are
/// durable when this returns: otherwise a power loss could remove a directory together with the
/// files in it, although these were synced.
///
/// # Errors
///
/// As of `mkdir(2)`, `open(2)` and `fsync(2)`.
pub fn create_dirs(dir: &Path) -> io::Result<()> {
    create_dirs_with_mode(dir, 0o700)
}

/// As [`create_dirs`], with an error that names the directory.
pub(crate) fn create_dir(dir: &Path) -> Result<(), HomeError> {
    create_dirs(dir).map_err(io_error("create", dir))
}

pub(crate) fn create_dirs_with_mode(dir: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();

    DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    for created in missing {
        File::open(parent_dir(created))?.sync_all()?;
    }
    Ok(())
}

/// The directory that has this path's entry. For a bare name, that is the working directory.
pub(super) fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Makes all entries that were created, renamed or removed in a directory durable.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn sync_dir(dir: &Path) -> Result<(), HomeError> {
    File::open(dir).and_then(|opened| opened.sync_all()).map_err(io_error("sync", dir))
}

/// Makes a file, or a directory with everything in it, durable.
///
/// # Errors
///
/// Those of the file system.
pub fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            sync_tree(&entry?.path())?;
        }
    }
    File::open(path)?.sync_all()
}

/// Deletes a directory with everything in it. A missing one is no error.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn delete_dir(dir: &Path) -> Result<(), HomeError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted.map_err(io_error("delete", dir)),
    }
}

/// The paths in a directory; none if it does not exist.
pub(crate) fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, HomeError> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.map_err(io_error("list", dir))?,
    };

    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(io_error("list", dir))?.path());
    }
    Ok(paths)
}

/// The disk space that a file or a directory takes, in bytes; 0 if it does not exist.
pub(crate) fn disk_usage_bytes(path: &Path) -> Result<u64, HomeError> {
    let metadata = match fs::symlink_metadata(path) {
        // A running engine renames and deletes files meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        found => found.map_err(io_error("measure", path))?,
    };

    let mut bytes = metadata.blocks() * BLOCK_BYTES;
    if metadata.is_dir() {
        for child in list_dir(path)? {
            bytes += disk_usage_bytes(&child)?;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn missing_directories_are_created_for_their_owner_only() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/c");

        create_dirs(&dir).unwrap();
        create_dirs(&dir).unwrap();

        for created in dir.ancestors().take(3) {
            assert_eq!(fs::metadata(created).unwrap().permissions().mode() & 0o777, 0o700);
        }
    }
}
