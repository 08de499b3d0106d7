//! Measures the file system of a data directory, and notices when an upstream etcd defragments.

use std::fs::DirEntry;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use quorate_cluster::DataVolume;
use quorate_io::clock::Clock;

use super::ETCD_DATABASE;
use super::layout::log_dir;
use crate::error::{HomeError, io_error};

/// A defragmentation that has written nothing for this long hangs, or has left its copy behind.
/// etcd writes after every 10,000 keys.
const MAX_DEFRAGMENTATION_STALL: Duration = Duration::from_secs(300);

/// The bytes that can still be written on the file system of an existing directory.
pub(crate) fn free_bytes(dir: &Path) -> Result<u64, HomeError> {
    let stat = rustix::fs::statvfs(dir).map_err(|error| io_error("measure", dir)(error.into()))?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// The file system of a data directory; `None` if it cannot be read or has no size.
pub(crate) fn measure_volume(data: &Path) -> Option<DataVolume> {
    let stat = rustix::fs::statvfs(data).ok()?;
    if stat.f_blocks == 0 {
        return None;
    }

    // An etcd that the guard stops has created its file by then.
    let database = data.join(ETCD_DATABASE);
    let has_etcd_file = database.try_exists().ok()? && !log_dir(data).exists();

    Some(DataVolume {
        capacity_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        has_etcd_file,
        is_defragmenting: has_etcd_file && database.parent().is_some_and(has_recent_copy),
    })
}

/// A member that defragments answers no Status call, but it writes `db.tmp.*` beside its file
/// (`defrag` in etcd's `backend.go`), and deletes a leftover when it starts.
fn has_recent_copy(dir: &Path) -> bool {
    let now = Duration::from_millis(Clock.now().0);

    for entry in dir.read_dir().into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with("db.tmp")
            && let Some(written) = modified_since_epoch(&entry)
            && written.abs_diff(now) < MAX_DEFRAGMENTATION_STALL
        {
            return true;
        }
    }
    false
}

fn modified_since_epoch(entry: &DirEntry) -> Option<Duration> {
    let modified = entry.metadata().ok()?.modified().ok()?;
    modified.duration_since(UNIX_EPOCH).ok()
}
