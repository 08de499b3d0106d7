//! How reads of records use the operating system's page cache.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

use crate::platform::disk::File;
use crate::platform::locks::Mutex;

/// A cloud disk counts a read of up to this size as one operation.
const BLOCK_BYTES: u64 = 256 << 10;
/// If a block is missed again within this time, the page cache is too small to keep it. Reading it
/// again would only displace others.
const READ_AHEAD_INTERVAL: Duration = Duration::from_mins(10);

thread_local! {
    static MAY_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// Runs `work`, in which a read of a record fails unless the page cache has it. Such a failure, like
/// any other in there, has no consequence for the checkpoint: the caller has to repeat the read on
/// a thread that may wait for the disk.
pub(crate) fn without_waiting<T>(work: impl FnOnce() -> T) -> T {
    struct Restore(bool);
    impl Drop for Restore {
        fn drop(&mut self) {
            MAY_WAIT.set(self.0);
        }
    }
    let _restore = Restore(MAY_WAIT.replace(false));
    work()
}

/// Whether this thread is outside of [`without_waiting`].
pub(super) fn may_wait() -> bool {
    MAY_WAIT.get()
}

/// Has a file read in whole blocks. Records are in the order of their revisions, so a list of keys
/// jumps through the file, and the kernel's own read-ahead never begins.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// When each block was last requested, by its number.
    requested_at: Mutex<BTreeMap<u64, Moment>>,
}

impl ReadAhead {
    /// Has to be called before these bytes are read.
    pub(super) fn request_blocks(&self, file: &File, offset: u64, length: u64) {
        let now = Clock.monotonic();
        for block in offset / BLOCK_BYTES..(offset + length).div_ceil(BLOCK_BYTES) {
            let mut requested_at = self.requested_at.lock();
            if requested_at.get(&block).is_none_or(|it| now.since(*it) > READ_AHEAD_INTERVAL) {
                requested_at.insert(block, now);
                drop(requested_at);
                file.prefetch(block * BLOCK_BYTES, BLOCK_BYTES);
            }
        }
    }
}
