//! Files that `quorate up` cannot use, while its nodes and other commands can.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use tempfile::{TempDir, TempPath};

use crate::built::preload_library;

/// What happens to a call for such a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It fails with `EIO`.
    Refused,
    /// It waits until the file is mended.
    Hanging,
}

/// All files work at first.
#[derive(Debug)]
pub struct BrokenFiles {
    library: Arc<TempPath>,
    links: TempDir,
}

impl BrokenFiles {
    #[allow(clippy::new_without_default, reason = "it runs a compiler")]
    pub fn new() -> BrokenFiles {
        BrokenFiles {
            library: preload_library("disks/broken_files"),
            links: TempDir::new().expect("a directory"),
        }
    }

    /// The variables with which `up` has to be started.
    pub fn env(&self) -> [(&'static str, &str); 2] {
        [("LD_PRELOAD", &**self.library), ("BROKEN_FILES", self.links.path())]
            .map(|(name, path)| (name, path.to_str().expect("the path is UTF-8")))
    }

    /// Breaks all paths that begin with this one, while `act` runs.
    pub fn during<T>(&self, fault: Fault, path: &Path, act: impl FnOnce() -> T) -> T {
        let link = self.links.path().join(format!("{fault:?}"));
        symlink(path, &link).expect("nothing is broken yet");
        let result = act();
        fs::remove_file(link).expect("the link is there");
        result
    }
}

/// Panics if a home has an entry that `rows` does not name.
#[track_caller]
pub fn assert_all_named(home: &Path, rows: &[&str]) {
    for entry in fs::read_dir(home).expect("the home exists").flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        assert!(
            rows.iter().any(|row| name == *row || name.trim_start_matches('.').starts_with(row)),
            "{name} has no row"
        );
    }
}
