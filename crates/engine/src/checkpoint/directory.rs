//! The directory `data/store`, which contains the current checkpoint, and a new one while a
//! snapshot is being received.
//!
//! ```text
//! data/store/CURRENT     the number of the current checkpoint, 0 for none, and a checksum
//! data/store/7/          the current checkpoint, if CURRENT contains 7
//! data/store/8/          a snapshot that is being imported; its file `import` has its ID
//! ```
//!
//! Each checkpoint gets a new number. Another one becomes the current checkpoint when CURRENT is
//! replaced, by an atomic rename. The new checkpoint is durable before that, and the old one is
//! removed afterwards. If CURRENT is missing although there are checkpoints, this counts as damage
//! and nothing is removed.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::disk::listed_segments;
use super::durable_files::{
    create_dir_all, failed_to, read_if_exists, remove_dir_all, replace_file, sync_dir,
};
use super::import::{self, SnapshotImport};
use super::segments::SalvagedRecords;
use super::{Catalog, DiskCheckpoint, migration};
use crate::mvcc::StoreError;
use crate::platform::disk;

const CURRENT_FILE: &str = "CURRENT";
/// The content of CURRENT if there is no current checkpoint. No checkpoint has this number.
const NO_CHECKPOINT: u64 = 0;

/// Items of metadata, by name.
type Metadata = Vec<(Bytes, Bytes)>;

/// The directory of a member's checkpoints; see [the module](self).
#[derive(Clone, Debug)]
pub struct CheckpointDirectory {
    dir: PathBuf,
    /// The directory that has the current checkpoint's segments, if this is a copy without them.
    original: Option<PathBuf>,
}

impl CheckpointDirectory {
    /// Uses the checkpoints in `dir`, which is created when it is first needed.
    pub fn new(dir: impl Into<PathBuf>) -> CheckpointDirectory {
        CheckpointDirectory { dir: dir.into(), original: None }
    }

    /// Uses `dir`, which is a copy of `original` without the segments. These are only read, and new
    /// records go to `dir`. No record can be removed from such a checkpoint.
    pub(crate) fn copy_of(original: PathBuf, dir: PathBuf) -> CheckpointDirectory {
        CheckpointDirectory { dir, original: Some(original) }
    }

    /// Opens the current checkpoint; `None` if there is none. Removes all other checkpoints except
    /// an interrupted import that can be resumed. One of the former format is migrated.
    ///
    /// # Errors
    ///
    /// [`StoreError::Damaged`] if the current checkpoint cannot be read.
    pub fn open(&self) -> Result<Option<DiskCheckpoint>, StoreError> {
        let current = self.read_current()?;
        // A killed process may have replaced `current` without making that durable.
        sync_dir(&self.dir)?;
        self.remove_other_checkpoints(current, import::can_resume)?;
        let Some(number) = current else { return Ok(None) };
        let dir = self.checkpoint_path(number);
        import::remove_snapshot_id(&dir)?;
        let catalog = Catalog::open(&dir)?;
        if !catalog.has_former_format() {
            let original = self.original_path(number);
            return DiskCheckpoint::with_catalog(&dir, catalog, original.as_deref()).map(Some);
        }
        self.remove_import()?;
        let number = self.unused_number(current)?;
        let copy = migration::copy(&catalog, &self.checkpoint_path(number));
        drop(catalog);
        if copy.is_ok() {
            self.write_current(number)?;
        }
        // This removes either the former checkpoint or the failed copy.
        self.remove_import()?;
        copy.map(Some)
    }

    /// Reads metadata of the current checkpoint, which is not migrated for this.
    ///
    /// # Errors
    ///
    /// [`StoreError::Damaged`] if the current checkpoint cannot be read.
    pub fn read_metadata(&self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let Some(number) = self.read_current()? else { return Ok(None) };
        let found = Catalog::open(&self.checkpoint_path(number))?.all_metadata(name)?;
        Ok(found.into_iter().find(|it| it.0 == name).map(|it| it.1))
    }

    /// What is left of the current checkpoint; `None` if there is none. `history_of` finds the
    /// compacted and the current revision in the metadata.
    pub(crate) fn salvage(
        &self,
        history_of: impl FnOnce(&[(Bytes, Bytes)]) -> RangeInclusive<i64>,
    ) -> Result<Option<(SalvagedRecords, Metadata)>, StoreError> {
        let Some(number) = self.read_current()? else { return Ok(None) };
        let catalog = Catalog::open(&self.checkpoint_path(number))?;
        let dir = self.original_path(number).unwrap_or_else(|| self.checkpoint_path(number));
        let (listed, metadata) = (listed_segments(&dir, &catalog)?, catalog.all_metadata(b"")?);
        Ok(Some((SalvagedRecords::read(&dir, &listed, &history_of(&metadata))?, metadata)))
    }

    /// Creates an empty checkpoint and makes it the current one. All other checkpoints are removed.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn create(&self) -> Result<DiskCheckpoint, StoreError> {
        let current = self.read_current()?;
        self.remove_other_checkpoints(current, |_| false)?;
        let number = self.unused_number(current)?;
        let checkpoint = DiskCheckpoint::create(&self.checkpoint_path(number))?;
        self.write_current(number)?;
        Ok(checkpoint)
    }

    /// Removes the current checkpoint, so that none is the current one. This is for a damaged
    /// checkpoint whose content the log still has.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn remove_current(&self) -> Result<(), StoreError> {
        match self.read_current() {
            Ok(Some(number)) => {
                // With its import ID, the damaged checkpoint would be mistaken for an interrupted
                // import.
                import::remove_snapshot_id(&self.checkpoint_path(number))?;
                self.write_current(NO_CHECKPOINT)?;
            }
            Ok(None) => {}
            // CURRENT cannot be read, so any of the checkpoints may be the damaged one. Therefore
            // all of them are removed, including interrupted imports.
            Err(StoreError::Damaged(_)) => {
                self.remove_other_checkpoints(None, |_| false)?;
                self.write_current(NO_CHECKPOINT)?;
            }
            Err(error) => return Err(error),
        }
        self.remove_other_checkpoints(None, import::can_resume)
    }

    /// Begins to import the snapshot with this ID, or resumes an interrupted import of it. Imports
    /// of other snapshots are removed. The current checkpoint is not changed.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn begin_import(&self, id: &[u8]) -> Result<SnapshotImport, StoreError> {
        let current = self.read_current()?;
        let mut interrupted = None;
        self.remove_other_checkpoints(current, |dir| {
            let is_wanted = interrupted.is_none() && import::is_import_of(dir, id);
            if is_wanted {
                interrupted = Some(dir.to_owned());
            }
            is_wanted
        })?;
        if let Some(dir) = interrupted {
            match SnapshotImport::resume(self.clone(), &dir) {
                Ok(import) => return Ok(import),
                // This import is started anew: the leader can send the records again.
                Err(StoreError::Damaged(_)) => remove_dir_all(&dir)?,
                Err(error) => return Err(error),
            }
        }
        let number = self.unused_number(current)?;
        SnapshotImport::begin(self.clone(), &self.checkpoint_path(number), id)
    }

    /// Removes an import that is not needed any more, if there is one.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn remove_import(&self) -> Result<(), StoreError> {
        self.remove_other_checkpoints(self.read_current()?, |_| false)
    }

    /// As [`CheckpointDirectory::remove_import`], but only logs a failure, and does not create the
    /// directory again if it was deleted.
    pub fn discard_import(&self) {
        if disk::exists(&self.dir.join(CURRENT_FILE))
            && let Err(error) = self.remove_import()
        {
            tracing::warn!(%error, "an incomplete snapshot could not be removed");
        }
    }

    /// The free space of the file system in bytes; `u64::MAX` if it is unknown.
    pub fn available_bytes(&self) -> u64 {
        disk::available_bytes(&self.dir)
    }

    /// Makes the checkpoint in `dir` the current one. It must be durable already. The former one is
    /// removed later, by [`CheckpointDirectory::open`] or [`CheckpointDirectory::remove_import`].
    pub(super) fn make_current(&self, dir: &Path) -> Result<(), StoreError> {
        let number = dir.file_name().and_then(|it| it.to_str()).and_then(|it| it.parse().ok());
        let not_a_checkpoint =
            || StoreError::Io(format!("{} is no checkpoint's name", dir.display()));
        self.write_current(number.ok_or_else(not_a_checkpoint)?)
    }

    fn write_current(&self, number: u64) -> Result<(), StoreError> {
        let text = number.to_string();
        let text = format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()));
        replace_file(&self.dir, CURRENT_FILE, text.as_bytes())
    }

    fn read_current(&self) -> Result<Option<u64>, StoreError> {
        create_dir_all(&self.dir)?;
        let path = self.dir.join(CURRENT_FILE);
        let damaged = |what| StoreError::Damaged(format!("{} {what}", path.display()));
        let Some(bytes) = read_if_exists(&path)? else {
            if !self.checkpoint_numbers()?.is_empty() {
                return Err(damaged("is missing, and there are checkpoints"));
            }
            self.write_current(NO_CHECKPOINT)?;
            return Ok(None);
        };
        let number = std::str::from_utf8(&bytes).ok().and_then(|text| {
            let (number, sum) = text.strip_suffix('\n')?.split_once(' ')?;
            let same = u32::from_str_radix(sum, 16).ok()? == crc32c::crc32c(number.as_bytes());
            if same { number.parse().ok() } else { None }
        });
        let number = number.ok_or_else(|| damaged("cannot be read"))?;
        Ok((number != NO_CHECKPOINT).then_some(number))
    }

    fn checkpoint_path(&self, number: u64) -> PathBuf {
        self.dir.join(number.to_string())
    }

    fn original_path(&self, number: u64) -> Option<PathBuf> {
        Some(self.original.as_ref()?.join(number.to_string()))
    }

    /// The numbers of all checkpoints, ascending.
    fn checkpoint_numbers(&self) -> Result<Vec<u64>, StoreError> {
        let mut numbers = Vec::new();
        for path in disk::list_dir(&self.dir).map_err(failed_to("list", &self.dir))? {
            let name = path.file_name().and_then(|it| it.to_str());
            numbers.extend(name.and_then(|it| it.parse::<u64>().ok()));
        }
        numbers.sort_unstable();
        Ok(numbers)
    }

    fn unused_number(&self, current: Option<u64>) -> Result<u64, StoreError> {
        let last = self.checkpoint_numbers()?.last().copied().max(current);
        Ok(last.map_or(1, |it| it + 1))
    }

    /// Removes all checkpoints except the current one and those for which `keep` returns true.
    fn remove_other_checkpoints(
        &self,
        current: Option<u64>,
        mut keep: impl FnMut(&Path) -> bool,
    ) -> Result<(), StoreError> {
        for number in self.checkpoint_numbers()? {
            let dir = self.checkpoint_path(number);
            if Some(number) != current && !keep(&dir) {
                // A process may have been killed before its change of CURRENT was durable.
                sync_dir(&self.dir)?;
                remove_dir_all(&dir)?;
            }
        }
        Ok(())
    }
}
