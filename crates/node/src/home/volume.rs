//! Measures the file system of a node's data, and notices when an upstream etcd defragments.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use quorate_cluster::DataVolume;
use quorate_io::clock::Clock;

use super::NodeHome;
use super::lock::ETCD_DATABASE;
use crate::data::log_dir;

/// A defragmentation that has written nothing for this long hangs, or has left its copy behind.
/// etcd writes after every 10,000 keys.
const MAX_DEFRAGMENTATION_STALL: Duration = Duration::from_secs(300);

impl NodeHome {
    /// The file system of the data directory; `None` if it cannot be read or has no size.
    pub fn data_volume(&self) -> Option<DataVolume> {
        let stat = rustix::fs::statvfs(&self.data).ok().filter(|it| it.f_blocks > 0)?;
        let database = self.data.join(ETCD_DATABASE);
        // An etcd that the guard stops has created its file by then.
        let has_etcd_file = database.try_exists().ok()? && !log_dir(&self.data).exists();
        Some(DataVolume {
            capacity_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
            free_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
            has_etcd_file,
            is_defragmenting: has_etcd_file && database.parent().is_some_and(has_recent_copy),
        })
    }
}

/// A member that defragments answers no Status call, but it writes `db.tmp.*` beside its file
/// (`defrag` in etcd's `backend.go`), and deletes a leftover when it starts.
fn has_recent_copy(dir: &Path) -> bool {
    let now = Duration::from_millis(Clock.now().0);
    let entries = dir.read_dir().into_iter().flatten().flatten();
    entries
        .filter(|it| it.file_name().to_string_lossy().starts_with("db.tmp"))
        .filter_map(|it| it.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok())
        .any(|written| written.abs_diff(now) < MAX_DEFRAGMENTATION_STALL)
}
