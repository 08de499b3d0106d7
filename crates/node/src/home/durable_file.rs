//! Writes small files atomically: after a crash a file has either its old or its new contents,
//! never a part of one.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{HomeError, io_error};

/// Reads a JSON file; `None` if there is none.
///
/// # Errors
///
/// [`HomeError::Corrupt`] if the contents cannot be parsed, or [`HomeError::Io`].
pub fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, HomeError> {
    let text = match fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(io_error("read", path))?,
    };
    serde_json::from_str(&text)
        .map(Some)
        .map_err(|source| HomeError::Corrupt { path: path.to_owned(), source })
}

/// Writes a JSON file. The file is durable when this returns.
///
/// # Errors
///
/// [`HomeError::Io`]; the old file is then unchanged.
pub fn write_json<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<(), HomeError> {
    let mut text = serde_json::to_string_pretty(value)
        .map_err(|e| io_error("write", &dir.join(name))(io::Error::other(e)))?;
    text.push('\n');
    write_text(dir, name, &text)
}

/// Writes a text file under a temporary name, syncs it, and renames it. The file is durable when
/// this returns.
///
/// # Errors
///
/// [`HomeError::Io`]; the old file is then unchanged.
pub fn write_text(dir: &Path, name: &str, text: &str) -> Result<(), HomeError> {
    let path = dir.join(name);
    replace_with_mode(&path, text.as_bytes(), 0o666, |_| Ok(())).map_err(io_error("write", &path))
}

/// As [`write_text`], for any content. `prepare` gets the new file while it is still empty, and can
/// set its owner and mode. Until then only this user can open it, because an open file stays readable.
///
/// # Errors
///
/// Those of the file system and of `prepare`.
pub fn replace_file(
    path: &Path,
    content: &[u8],
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    replace_with_mode(path, content, 0o600, prepare)
}

fn replace_with_mode(
    path: &Path,
    content: &[u8],
    mode: u32,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().display();
    let draft = path.with_file_name(format!(".{name}.new"));
    // The directory may belong to another user, who could have put a link under this name.
    let _ = fs::remove_file(&draft);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&draft)?;
    let written = prepare(&file).and_then(|()| file.write_all(content));
    if let Err(error) = written.and_then(|()| file.sync_all()) {
        let _ = fs::remove_file(&draft);
        return Err(error);
    }
    fs::rename(&draft, path)?;
    File::open(path.with_file_name("."))?.sync_all()
}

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

pub(super) fn create_dirs_with_mode(dir: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.is_dir();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    for created in missing {
        let parent = created.parent().filter(|it| !it.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()?;
    }
    Ok(())
}

/// Makes all entries that were created, renamed or removed in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), HomeError> {
    File::open(dir).and_then(|d| d.sync_all()).map_err(io_error("sync", dir))
}

/// Creates a file of 8 KiB, if there is space for it. It reserves that space: it can be deleted
/// when the file system is full and a small file has to be written.
pub(super) fn create_spare_file(path: &Path) {
    const CONTENTS: [u8; 8192] = [b'.'; 8192];
    if fs::metadata(path).is_ok_and(|it| it.len() == CONTENTS.len() as u64) {
        return;
    }
    let write = || {
        let mut file = File::create(path)?;
        file.write_all(&CONTENTS)?;
        file.sync_all()
    };
    if write().is_err() {
        // An incomplete spare file is deleted, because it takes space and reserves too little.
        let _ = fs::remove_file(path);
    }
}

/// The disk space that a file or a directory takes, in bytes; 0 if it does not exist.
pub(super) fn disk_usage_bytes(path: &Path) -> Result<u64, HomeError> {
    use std::os::unix::fs::MetadataExt;
    let meta = match fs::symlink_metadata(path) {
        // A running engine renames and deletes files meanwhile.
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        other => other.map_err(io_error("measure", path))?,
    };
    let mut bytes = meta.blocks() * 512;
    if meta.is_dir() {
        for entry in fs::read_dir(path).map_err(io_error("list", path))? {
            bytes += disk_usage_bytes(&entry.map_err(io_error("list", path))?.path())?;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_directories_are_created_for_their_owner_only() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("a/b/c");
        create_dirs(&dir).unwrap();
        create_dirs(&dir).unwrap();
        for created in dir.ancestors().take(3) {
            assert_eq!(fs::metadata(created).unwrap().permissions().mode() & 0o777, 0o700);
        }
    }
}
