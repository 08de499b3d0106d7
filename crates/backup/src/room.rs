//! Leaves a reserve on each file system to which backups write large files, because it may also hold
//! the data of a member, which ends when it cannot write its log (safety 48).

use std::borrow::Borrow;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;

use quorate_cluster::scratch_reserve_bytes;

/// How much is written between two checks.
const STEP_BYTES: u64 = 1 << 20;
/// How the name of a scratch directory begins. The rest is random, so a refusal names the directory above it.
pub(super) const SCRATCH_PREFIX: &str = "quorate-backup-scratch-";

/// What a file is for, which decides how much has to stay free.
#[derive(Clone, Copy, Debug)]
pub enum Reserve {
    /// For all that grows with the data.
    Whole,
    /// For the latest changes. They take little room, and are lost if the cluster is, so they are still
    /// stored when nothing else is.
    Quarter,
}

impl Reserve {
    fn bytes(self, capacity_bytes: u64) -> u64 {
        match self {
            Reserve::Whole => scratch_reserve_bytes(capacity_bytes),
            Reserve::Quarter => scratch_reserve_bytes(capacity_bytes) / 4,
        }
    }

    /// Checks that the reserve is left after `bytes` more on the file system of a file or directory.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::StorageFull`] if it is not.
    pub fn check(self, file: &File, bytes: u64) -> io::Result<()> {
        let disk = rustix::fs::fstatvfs(file)?;
        let capacity_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        if self.fits(bytes, free_bytes, capacity_bytes) {
            return Ok(());
        }

        // The free space is left out, because a changed text is reported as a new problem.
        let text = format!(
            "{} has no room beyond the {} MiB that are left to members and other programs",
            describe_disk(file),
            self.bytes(capacity_bytes).div_ceil(1 << 20)
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Some network and FUSE file systems report no size at all.
    fn fits(self, bytes: u64, free_bytes: u64, capacity_bytes: u64) -> bool {
        capacity_bytes == 0 || free_bytes >= bytes.saturating_add(self.bytes(capacity_bytes))
    }
}

/// Linux also tells the directory of a file without a name.
fn describe_disk(file: &File) -> String {
    let Ok(mut path) = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())) else {
        return "its disk".to_owned();
    };
    while !path.is_dir() || is_scratch(&path) {
        if !path.pop() {
            break;
        }
    }
    format!("the disk of {}", path.display())
}

/// Whether this is a scratch directory, or is in one.
fn is_scratch(path: &Path) -> bool {
    path.iter().any(|name| name.to_string_lossy().starts_with(SCRATCH_PREFIX))
}

/// Checks the reserve while a file grows, because others write to its disk too.
#[derive(Debug)]
pub(crate) struct RoomCheck {
    reserve: Reserve,
    /// The length up to which the file may grow without another check.
    allowed_length: u64,
}

impl RoomCheck {
    pub(crate) fn new(reserve: Reserve) -> RoomCheck {
        RoomCheck { reserve, allowed_length: 0 }
    }

    /// Has to be called before the file grows to this length.
    pub(crate) fn allow(&mut self, file: &File, length: u64) -> io::Result<()> {
        if length > self.allowed_length {
            self.reserve.check(file, STEP_BYTES.max(length - self.allowed_length))?;
            self.allowed_length = length.max(self.allowed_length + STEP_BYTES);
        }
        Ok(())
    }
}

/// Appends to a file, and fails before that would touch the reserve.
#[derive(Debug)]
pub struct SparingWriter<F> {
    file: F,
    length: u64,
    room: RoomCheck,
}

impl<F: Borrow<File>> SparingWriter<F> {
    /// A writer for an empty file.
    pub fn new(file: F, reserve: Reserve) -> SparingWriter<F> {
        SparingWriter { file, length: 0, room: RoomCheck::new(reserve) }
    }

    pub(crate) fn into_file(self) -> F {
        self.file
    }
}

impl<F: Borrow<File>> Write for SparingWriter<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.file.borrow();
        self.room.allow(file, self.length + bytes.len() as u64)?;

        let written = file.write(bytes)?;
        self.length += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_fits_only_if_the_reserve_stays_free() {
        const MIB: u64 = 1 << 20;
        for (reserve, capacity_mib, reserve_mib) in [
            (Reserve::Whole, 1000, 200),
            (Reserve::Whole, 100_000, 512),
            (Reserve::Quarter, 1000, 50),
            (Reserve::Quarter, 100_000, 128),
        ] {
            let free_bytes = reserve_mib * MIB + 7;
            assert!(reserve.fits(7, free_bytes, capacity_mib * MIB));
            assert!(!reserve.fits(8, free_bytes, capacity_mib * MIB));
        }
        assert!(Reserve::Whole.fits(u64::MAX, 0, 0));
    }
}
