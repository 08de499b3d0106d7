//! A disk that returns `EIO` to Quorate's engine, without root.

use std::sync::Arc;

use tempfile::{TempDir, TempPath};

use crate::built::preload_library;

/// A disk that works until [`FailingDisk::fail`].
#[derive(Debug)]
pub struct FailingDisk {
    library: Arc<TempPath>,
    dir: TempDir,
}

impl FailingDisk {
    pub fn new() -> FailingDisk {
        let dir = TempDir::new().expect("a directory");
        FailingDisk { library: preload_library("disks/failing_disk"), dir }
    }

    /// The variables for a process whose files are on this disk if their path contains `part`.
    pub fn env(&self, part: &str) -> [(&'static str, String); 3] {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAILING_DISK", self.dir.path().join("fails").display().to_string()),
            ("FAILING_FILES", part.to_owned()),
        ]
    }

    /// From now on, those files cannot be synced, and their bytes 4096 to 8191 cannot be read.
    pub fn fail(&self) {
        std::fs::write(self.dir.path().join("fails"), "").expect("a file");
    }
}
