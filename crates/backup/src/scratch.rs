//! The directory for temporary files. They are not encrypted, so only their owner can read them.

use std::fs::{File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::room::SCRATCH_PREFIX;
use super::{BackupError, Location, Reserve, Result};

/// A file system needs less processor time for one write of this size than for several small ones.
pub(super) const WRITE_BUFFER_BYTES: usize = 256 << 10;
/// Is created once the directory is locked. Without it, a directory is never taken for abandoned.
const LOCKED_MARK: &str = ".locked";

/// A private directory, which is locked while this process runs.
#[derive(Clone, Debug)]
pub struct Scratch {
    dir: PathBuf,
    locked_dir: Arc<File>,
}

impl Scratch {
    /// Creates a directory in `parent`, and removes those that killed processes have left there.
    ///
    /// # Errors
    ///
    /// [`BackupError::Invalid`] if `parent` cannot be written.
    pub fn create(parent: &Path) -> Result<Scratch> {
        let create = || -> io::Result<Scratch> {
            let mut builder = tempfile::Builder::new();
            builder.prefix(SCRATCH_PREFIX).permissions(Permissions::from_mode(0o700));
            let dir = builder.tempdir_in(parent)?;
            let lock = File::open(&dir)?;
            // Some network file systems cannot lock a directory.
            if lock.lock().is_ok() {
                File::create(dir.path().join(LOCKED_MARK))?;
            }
            remove_abandoned(parent, lock.metadata()?.uid());
            Ok(Scratch { dir: dir.keep(), locked_dir: Arc::new(lock) })
        };
        create().map_err(|error| {
            let (parent, kind) = (parent.display(), error.kind());
            BackupError::Invalid(format!(
                "cannot write to {parent}: {kind}; name another directory with --scratch-dir"
            ))
        })
    }

    /// A file without a name, which disappears when it is closed. Whoever writes it has to leave a
    /// [`Reserve`].
    ///
    /// # Errors
    ///
    /// If it cannot be created.
    pub fn file(&self) -> io::Result<File> {
        tempfile::tempfile_in(&self.dir)
    }

    /// A directory, which is deleted when it is dropped.
    ///
    /// # Errors
    ///
    /// If it cannot be created.
    pub fn dir(&self) -> io::Result<tempfile::TempDir> {
        tempfile::tempdir_in(&self.dir)
    }

    /// Checks that so many bytes can be added, and leave the whole reserve.
    ///
    /// # Errors
    ///
    /// If they cannot.
    pub fn check_room(&self, bytes: u64) -> io::Result<()> {
        Reserve::Whole.check(&self.locked_dir, bytes)
    }

    /// Checks that an object leaves the reserve, if the store is a directory on this disk. A volume that
    /// has only the store may be filled.
    pub(crate) fn check_room_in_store(
        &self,
        store: &Location,
        bytes: u64,
        reserve: Reserve,
    ) -> Result<()> {
        let Location::Path(dir) = store else { return Ok(()) };
        let device = self.locked_dir.metadata()?.dev();
        if !dir.metadata().is_ok_and(|metadata| metadata.dev() == device) {
            return Ok(());
        }

        reserve.check(&self.locked_dir, bytes).map_err(|error| {
            BackupError::Store(format!(
                "cannot write to {store}: {error}; move the store to another disk"
            ))
        })
    }

    /// Removes the directory, even if other threads still use it.
    pub fn remove(&self) {
        // The member of a drill may create a file meanwhile, which fails the attempt.
        let _ = (0..5).find(|_| fs::remove_dir_all(&self.dir).is_ok());
    }
}

/// Errors are ignored, because the next process tries again.
fn remove_abandoned(parent: &Path, user: u32) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == user)
            && entry.path().join(LOCKED_MARK).exists()
            && File::open(entry.path()).is_ok_and(|it| it.try_lock().is_ok())
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}
