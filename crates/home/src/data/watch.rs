//! Notices when the data directory of a running engine is deleted or replaced (safety 10). The engine
//! itself does not notice it, because it keeps its files open.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::layout::log_dir;
use crate::wal;

/// Compares a data directory with what it was at the last check.
#[derive(Clone, Debug)]
pub struct DataWatch {
    data: PathBuf,
    id: Option<FileId>,
    segments: BTreeMap<OsString, FileId>,
    was_gone: bool,
}

/// What stays the same when a file is renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl DataWatch {
    /// Watches this data directory from now on.
    pub fn new(data: PathBuf) -> Self {
        DataWatch { data, id: None, segments: BTreeMap::new(), was_gone: false }
    }

    /// Whether the directory, or its newest log file, was deleted or replaced. If the check fails,
    /// the last result is returned again, because a failed check proves nothing.
    pub fn is_gone(&mut self) -> bool {
        self.was_gone = self.are_files_gone().unwrap_or(self.was_gone);
        self.was_gone
    }

    fn are_files_gone(&mut self) -> io::Result<bool> {
        let id = file_id(&self.data)?;
        if self.id.is_none() {
            self.id = id;
        }
        if id.is_none() || id != self.id {
            return Ok(true);
        }

        // The engine deletes old log files. The newest one stays until there is a newer one.
        let segments = find_log_files(&self.data)?;
        if let Some((newest, former_id)) = self.segments.last_key_value() {
            let is_gone = match segments.get(newest) {
                Some(present_id) => present_id != former_id,
                None => segments.keys().all(|name| name < newest),
            };
            if is_gone {
                return Ok(true);
            }
        }

        self.segments = segments;
        Ok(false)
    }
}

/// The log files of both engines in a data directory, by name.
fn find_log_files(data: &Path) -> io::Result<BTreeMap<OsString, FileId>> {
    let mut found = BTreeMap::new();

    for (dir, extension) in [(wal::wal_dir(data), "wal"), (log_dir(data), "log")] {
        let entries = match fs::read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            listed => listed?,
        };

        for entry in entries {
            let entry = entry?;
            let path = entry.path();
            let is_segment =
                path.extension() == Some(extension.as_ref()) && !path.ends_with(wal::GUARD_SEGMENT);
            if is_segment && let Some(id) = file_id(&path)? {
                found.insert(entry.file_name(), id);
            }
        }
    }
    Ok(found)
}

/// `None` if there is no file at this path.
fn file_id(path: &Path) -> io::Result<Option<FileId>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(FileId { device: metadata.dev(), inode: metadata.ino() })),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn safety_10_a_deleted_or_replaced_data_dir_is_noticed_and_a_purged_segment_is_not() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let wal = wal::wal_dir(&data);
        fs::create_dir_all(&wal).unwrap();
        let mut watch = DataWatch::new(data.clone());
        assert!(!watch.is_gone());
        fs::write(wal.join("0.wal"), "a").unwrap();
        assert!(!watch.is_gone());
        fs::write(wal.join("1.wal"), "b").unwrap();
        assert!(!watch.is_gone());
        fs::remove_file(wal.join("0.wal")).unwrap();
        assert!(!watch.is_gone(), "an old segment was purged");

        let mut inside = DataWatch::new(data.clone());
        assert!(!inside.is_gone());
        fs::remove_dir_all(data.join("member")).unwrap();
        assert!(inside.is_gone(), "the log was deleted");

        fs::rename(&data, root.path().join("old")).unwrap();
        assert!(watch.is_gone(), "the directory was moved away");
        fs::create_dir_all(&wal).unwrap();
        assert!(watch.is_gone(), "another directory took its place");
    }

    #[test]
    fn a_data_dir_that_cannot_be_checked_does_not_count_as_deleted() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("node/data");
        fs::create_dir_all(wal::wal_dir(&data)).unwrap();
        fs::write(wal::wal_dir(&data).join("0.wal"), "a").unwrap();
        let mut watch = DataWatch::new(data.clone());
        assert!(!watch.is_gone());

        // With a file in the place of the parent directory, the check fails with "not a directory",
        // which does not mean that the data directory is missing.
        fs::rename(root.path().join("node"), root.path().join("elsewhere")).unwrap();
        fs::write(root.path().join("node"), "").unwrap();
        assert!(!watch.is_gone(), "nobody could look");

        fs::remove_file(root.path().join("node")).unwrap();
        assert!(watch.is_gone(), "now it is known");
    }
}
