//! Creates, replaces and removes files and directories durably, and turns file system errors into
//! [`StoreError`]s.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::mvcc::StoreError;
use crate::platform::disk;
use crate::platform::disk::File;

/// Returns a function that turns a file system error into a [`StoreError`]. Its text says what was
/// tried, such as `read`, and on which path.
pub(super) fn failed_to(action: &str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    move |error| store_error(&format!("{action} {}", path.display()), &error)
}

/// Turns an error into [`StoreError::Damaged`], [`StoreError::Full`] or [`StoreError::Io`],
/// depending on its kind.
pub(super) fn store_error(action: &str, error: &io::Error) -> StoreError {
    let message = format!("{action}: {error}");
    match error.kind() {
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => StoreError::Damaged(message),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::Full(message),
        _ => StoreError::Io(message),
    }
}

/// Makes the creation, renaming and removal of files in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    disk::sync_dir(dir).map_err(failed_to("sync", dir))
}

/// Creates a directory that only its owner can access, together with missing ancestors, and makes
/// its name durable.
pub(super) fn create_dir_all(dir: &Path) -> Result<(), StoreError> {
    disk::create_dir_all(dir).map_err(failed_to("create", dir))?;
    dir.parent().map_or(Ok(()), sync_dir)
}

/// Replaces a file atomically and durably: writes a draft beside it, syncs that, renames it, and
/// syncs the directory.
pub(super) fn replace_file(dir: &Path, name: &str, content: &[u8]) -> Result<(), StoreError> {
    let (path, draft) = (dir.join(name), dir.join(format!(".{name}.new")));
    let write = || {
        let file = File::create(&draft)?;
        file.write_all_at(content, 0)?;
        file.sync_all()?;
        disk::rename(&draft, &path)
    };
    write().map_err(failed_to("write", &path))?;
    sync_dir(dir)
}

/// Reads a file; `None` if it does not exist.
pub(super) fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    match disk::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some).map_err(failed_to("read", path)),
    }
}

/// Removes a file durably. It is no error if the file does not exist.
pub(super) fn remove_file(dir: &Path, name: &str) -> Result<(), StoreError> {
    let path = dir.join(name);
    match disk::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other.map_err(failed_to("remove", &path)),
    }?;
    sync_dir(dir)
}

/// Removes a directory with everything in it, durably. It is no error if the directory does not
/// exist.
pub(super) fn remove_dir_all(dir: &Path) -> Result<(), StoreError> {
    match disk::remove_dir_all(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other.map_err(failed_to("remove", dir)),
    }?;
    dir.parent().map_or(Ok(()), sync_dir)
}
