//! Imports a snapshot that the leader sends. Its records are written to a new checkpoint.
//!
//! The current checkpoint stays in use until [`ImportedSnapshot::make_current`]. If the transfer is
//! interrupted, the records that were flushed are kept, and the leader continues after
//! [`SnapshotImport::last_received`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::directory::CheckpointDirectory;
use super::durable_files::{read_if_exists, remove_file, replace_file};
use super::{Block, Catalog, Checkpoint, DiskCheckpoint};
use crate::mvcc::{Record, Revision, StoreError};

/// The name of the file with the ID of the snapshot. Only a checkpoint that is still being imported
/// has this file.
const ID_FILE: &str = "import";

/// A snapshot that is being imported.
#[derive(Debug)]
pub struct SnapshotImport {
    checkpoint_directory: CheckpointDirectory,
    dir: PathBuf,
    checkpoint: DiskCheckpoint,
}

/// Whether the checkpoint in `dir` is an interrupted import that can be resumed.
pub(super) fn can_resume(dir: &Path) -> bool {
    read_if_exists(&dir.join(ID_FILE)).is_ok_and(|it| it.is_some())
        && Catalog::is_created(dir).unwrap_or(false)
}

/// Whether the checkpoint in `dir` is an interrupted import of the snapshot with this ID.
pub(super) fn is_import_of(dir: &Path, id: &[u8]) -> bool {
    can_resume(dir) && read_if_exists(&dir.join(ID_FILE)).is_ok_and(|it| it.as_deref() == Some(id))
}

/// Removes the snapshot ID from the checkpoint in `dir`, so that it no longer counts as an import.
pub(super) fn remove_snapshot_id(dir: &Path) -> Result<(), StoreError> {
    if read_if_exists(&dir.join(ID_FILE))?.is_some() { remove_file(dir, ID_FILE) } else { Ok(()) }
}

impl SnapshotImport {
    pub(super) fn begin(
        checkpoint_directory: CheckpointDirectory,
        dir: &Path,
        id: &[u8],
    ) -> Result<SnapshotImport, StoreError> {
        let checkpoint = DiskCheckpoint::create(dir)?;
        // The ID is written last. So if it exists, the checkpoint was created completely.
        replace_file(dir, ID_FILE, id)?;
        Ok(SnapshotImport { checkpoint_directory, dir: dir.to_owned(), checkpoint })
    }

    pub(super) fn resume(
        checkpoint_directory: CheckpointDirectory,
        dir: &Path,
    ) -> Result<SnapshotImport, StoreError> {
        let checkpoint = DiskCheckpoint::open(dir)?;
        Ok(SnapshotImport { checkpoint_directory, dir: dir.to_owned(), checkpoint })
    }

    /// The revision of the last record that was received, or the default revision if there is none.
    /// The leader has to continue after this record. Directly after
    /// [`CheckpointDirectory::begin_import`], all records up to this one are durable.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn last_received(&self) -> Result<Revision, StoreError> {
        self.checkpoint.last_revision()
    }

    /// Appends records, which must be in the order of their revisions. Records that were received
    /// before are skipped, so it does no harm to send some twice.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn append(&self, mut records: Vec<Record>) -> Result<(), StoreError> {
        let last = self.checkpoint.last_revision()?;
        records.retain(|it| it.revision > last);
        self.checkpoint.write_imported(&records)
    }

    /// As [`SnapshotImport::append`], for records in the form in which they are stored.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn append_block(&self, block: &Block<'_>) -> Result<(), StoreError> {
        self.checkpoint.write_block(block)
    }

    /// Makes the received records durable. After a crash, only records that come later have to be
    /// sent again.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn flush(&self) -> Result<(), StoreError> {
        self.checkpoint.flush()
    }

    /// Adds the metadata, by name, and the index of the last log entry in the snapshot. Then makes
    /// everything durable. The result can be read, but is not the current checkpoint yet.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn complete(
        self,
        metadata: Vec<(Bytes, Bytes)>,
        applied: u64,
    ) -> Result<ImportedSnapshot, StoreError> {
        let SnapshotImport { checkpoint_directory, dir, checkpoint } = self;
        checkpoint.commit_imported(metadata, applied)?;
        Ok(ImportedSnapshot { checkpoint_directory, dir, checkpoint: Arc::new(checkpoint) })
    }

    /// Completes the import and makes it the current checkpoint, durably. This blocks the thread
    /// while it writes to disk. The former checkpoint must be closed before. Afterwards,
    /// [`CheckpointDirectory::open`] opens the new one.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. The former checkpoint is still the current one then, unless the error
    /// occurred when CURRENT was synced.
    pub fn complete_and_make_current(
        self,
        metadata: Vec<(Bytes, Bytes)>,
        applied: u64,
    ) -> Result<(), StoreError> {
        let imported = self.complete(metadata, applied)?;
        imported.make_current()
    }
}

/// A snapshot that was imported completely. It can be checked before it becomes the current
/// checkpoint.
#[derive(Debug)]
pub struct ImportedSnapshot {
    checkpoint_directory: CheckpointDirectory,
    dir: PathBuf,
    checkpoint: Arc<DiskCheckpoint>,
}

impl ImportedSnapshot {
    /// The checkpoint to which the snapshot was imported.
    pub fn checkpoint(&self) -> Arc<DiskCheckpoint> {
        Arc::clone(&self.checkpoint)
    }

    /// Makes this the current checkpoint, durably, by renaming one file. The handle from
    /// [`ImportedSnapshot::checkpoint`] stays usable. The former checkpoint must not be used any
    /// more; [`CheckpointDirectory::remove_import`] removes its files.
    ///
    /// # Errors
    ///
    /// [`StoreError`]. The former checkpoint is still the current one then, unless the error
    /// occurred when CURRENT was synced.
    pub fn make_current(&self) -> Result<(), StoreError> {
        self.checkpoint_directory.make_current(&self.dir)?;
        remove_snapshot_id(&self.dir)
    }
}
