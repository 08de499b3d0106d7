//! Checks that the disk under the cluster's home keeps data, and is fast enough for a raft log.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use quorate_agent::finding::Finding;
use quorate_io::clock::Clock;

/// `TMPFS_MAGIC` and `RAMFS_MAGIC` of `statfs(2)`.
const MEMORY_FILE_SYSTEMS: [i128; 2] = [0x0102_1994, 0x8584_58f6];
/// The longest median of `fdatasync` without a warning. This is a tenth of the default heartbeat
/// interval, which leaves room for the much slower syncs of a disk under load.
const MAX_SYNC_TIME: Duration = Duration::from_millis(10);
const MAX_SAMPLES: usize = 31;
/// After this time no further sample is taken, so that a slow disk does not delay the warning.
const MAX_MEASURING_TIME: Duration = Duration::from_secs(1);

/// Checks the file system that holds `home`, or will hold it once it is created.
pub(super) fn check(home: &Path) -> Option<Finding> {
    let existing = home.ancestors().find(|dir| dir.is_dir())?;
    let dir = existing.display();
    let mount_point = home.parent()?.display();

    let file_system = rustix::fs::statfs(existing);
    if file_system.is_ok_and(|stats| MEMORY_FILE_SYSTEMS.contains(&i128::from(stats.f_type))) {
        return Some(Finding::Error(format!(
            "{dir} is in memory (tmpfs), so a reboot would lose the node's data; mount a disk at \
             {mount_point}"
        )));
    }

    match measure_sync_time(existing) {
        Ok(median) if median <= MAX_SYNC_TIME => None,
        Ok(median) => Some(Finding::Warning(format!(
            "an fsync in {dir} takes {} ms, and every write waits for one; mount a disk that needs \
             less than {} ms at {mount_point}",
            median.as_millis(),
            MAX_SYNC_TIME.as_millis()
        ))),
        Err(error) => Some(Finding::Error(format!(
            "cannot write in {dir}: {error}; mount a writable disk with free space at {mount_point}"
        ))),
    }
}

/// The median time to append a block to a file in `dir` and sync it. The file has no name, so
/// nothing is left of it.
fn measure_sync_time(dir: &Path) -> io::Result<Duration> {
    let mut file = tempfile::tempfile_in(dir)?;
    let deadline = Clock.monotonic().plus(MAX_MEASURING_TIME);
    let mut samples = Vec::new();

    loop {
        let begun_at = Clock.monotonic();
        file.write_all(&[b'.'; 4096])?;
        file.sync_data()?;
        let now = Clock.monotonic();
        samples.push(now.since(begun_at));
        if samples.len() == MAX_SAMPLES || now >= deadline {
            samples.sort_unstable();
            return Ok(samples[samples.len() / 2]);
        }
    }
}
