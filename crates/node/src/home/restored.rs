//! The draft in which the data of a founding node is restored from a snapshot. It lies beside the
//! data directory, which is no mount point in the home of a reconciler's node.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::disk::STAMP_COPY_FILE;
use super::{HomeError, HomeLock, NodeHome, Stamp, durable_file, io_error};

impl NodeHome {
    fn restore_draft(&self) -> PathBuf {
        self.data.with_extension("restored")
    }

    /// Deletes what an interrupted restore has left, and returns the path of the draft.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn empty_restore_draft(&self) -> Result<PathBuf, HomeError> {
        let draft = self.restore_draft();
        match fs::remove_dir_all(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error("delete", &draft)(error))
            }
            _ => Ok(draft),
        }
    }

    /// Makes the complete draft the node's data, durably.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`], also if the data directory has more than the copy of the stamp.
    pub fn commit_restore_draft(
        &self,
        lock: &HomeLock,
        stamp: &Stamp,
        peer_urls: &[String],
    ) -> Result<(), HomeError> {
        let draft = self.restore_draft();
        let restored = self.clone().with_data(&draft);
        restored.create_data_dir()?;
        restored.write_stamp_copy(lock, stamp, peer_urls)?;
        let commit = || {
            // etcdutl does not sync all that it writes.
            sync_tree(&draft)?;
            fs::remove_file(self.data.join(STAMP_COPY_FILE))?;
            fs::rename(&draft, &self.data)
        };
        commit().map_err(io_error("restore", &self.data))?;
        durable_file::sync_dir(self.data.parent().unwrap_or(&self.dir))
    }
}

pub(crate) fn sync_tree(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync_tree(&entry?.path()))?;
    }
    File::open(path)?.sync_all()
}
