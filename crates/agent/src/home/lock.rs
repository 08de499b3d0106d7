//! Locks the home directory of a cluster, so that only one `quorate up` changes it at a time.
//!
//! A flock belongs to a file and not to its path. If somebody deletes the directory, the running
//! `quorate up` keeps its lock on the deleted file. A directory that is created again at the same
//! path has a new lock file, which a second `quorate up` can lock. So before each change, `quorate
//! up` compares the file that it has locked with the one at the path, and changes nothing if they
//! differ.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_home::ProcessRef;

use super::{ClusterHome, ClusterHomeError, io_error};
use crate::paths::real_path;

const LOCK_FILE: &str = "up.lock";

impl ClusterHome {
    /// Locks this home. The lock is released when the returned value and all its clones are
    /// dropped.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Held`] while another process holds the lock.
    pub fn lock(&self) -> Result<ClusterHome, ClusterHomeError> {
        let path = self.dir().join(LOCK_FILE);
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(&path)
            .map_err(io_error("open", &path))?;

        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut text = String::new();
                let holder =
                    file.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
                return Err(ClusterHomeError::Held { home: self.dir().to_owned(), holder });
            }
            Err(TryLockError::Error(source)) => return Err(io_error("lock", &path)(source)),
        }

        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| writeln!(file, "{}", std::process::id()))
            .map_err(io_error("write", &path))?;

        let home = self.with_lock(Arc::new(file));
        // Somebody may have deleted the home between opening and locking the file.
        home.check_lock()?;
        Ok(home)
    }

    /// Checks that the home at this path is still the one that was locked. Without a lock, this
    /// always succeeds: commands other than `quorate up` only read the record and leave requests.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Lost`] if it was deleted, moved or created again.
    pub fn check_lock(&self) -> Result<(), ClusterHomeError> {
        let Some(lock) = self.held_lock() else { return Ok(()) };

        let path = self.dir().join(LOCK_FILE);
        let locked = lock.metadata().map(identity).map_err(io_error("look at", &path))?;
        match fs::metadata(&path).map(identity) {
            Ok(found) if found == locked => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error("look at", &path)(error))
            }
            found => {
                let how = match found {
                    Ok(_) => "was deleted and made anew since this command locked it",
                    Err(_) if self.dir().join("cluster.json").exists() => {
                        "has lost its up.lock, so that another `quorate up` could begin there"
                    }
                    Err(_) => "was deleted or moved away since this command locked it",
                };
                Err(ClusterHomeError::Lost { home: self.dir().to_owned(), how })
            }
        }
    }

    /// Whether `process` has this home's lock file open. True if that cannot be found out. False if
    /// this home was copied from the one that the process has locked.
    pub(super) fn may_be_locked_by(&self, process: &ProcessRef) -> bool {
        let Ok(lock) = fs::metadata(self.dir().join(LOCK_FILE)).map(identity) else { return true };
        let Ok(open_files) = fs::read_dir(format!("/proc/{}/fd", process.pid)) else { return true };

        open_files.flatten().any(|descriptor| {
            fs::metadata(descriptor.path()).map(identity).is_ok_and(|file| file == lock)
        })
    }

    /// The path of the locked home now, if it was moved since.
    pub fn moved_to(&self) -> Option<PathBuf> {
        let descriptor = self.held_lock()?.as_raw_fd();
        let path = fs::read_link(format!("/proc/self/fd/{descriptor}")).ok()?;
        // For a deleted file, the link ends with " (deleted)".
        let exists = path.file_name()? == LOCK_FILE && path.exists();
        if !exists {
            return None;
        }

        path.parent().filter(|dir| *dir != real_path(self.dir())).map(Path::to_owned)
    }
}

/// The device and the inode of a file, which stay the same when it is moved.
fn identity(metadata: fs::Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// The open lock file, which this process has locked.
pub(super) type UpLock = Arc<File>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_that_was_deleted_or_made_anew_is_no_longer_held() {
        let root = tempfile::tempdir().unwrap();
        let home = ClusterHome::new(root.path().join("home"));
        home.create().unwrap();
        let held = home.lock().unwrap();
        assert!(matches!(home.lock(), Err(ClusterHomeError::Held { holder: Some(_), .. })));
        held.write_text("a", "b").unwrap();

        let me = ProcessRef::current().unwrap();
        assert!(home.may_be_locked_by(&me));
        let copy = ClusterHome::new(root.path().join("copy"));
        copy.create().unwrap();
        fs::copy(home.dir().join(LOCK_FILE), copy.dir().join(LOCK_FILE)).unwrap();
        assert!(!copy.may_be_locked_by(&me), "nobody has locked the copy");

        let aside = root.path().canonicalize().unwrap().join("aside");
        fs::rename(home.dir(), &aside).unwrap();
        assert_eq!(held.moved_to(), Some(aside.clone()));
        fs::remove_dir_all(aside).unwrap();
        assert_eq!(held.moved_to(), None);
        let lost = held.check_lock();
        assert!(lost.is_err_and(|error| error.to_string().contains("moved away")));

        home.create().unwrap();
        let second = home.lock().unwrap();
        let lost = held.write_text("a", "c");
        assert!(lost.is_err_and(|error| error.to_string().contains("made anew")));
        assert!(!home.dir().join("a").exists(), "the first one wrote into the other's home");
        second.write_text("a", "d").unwrap();
    }
}
