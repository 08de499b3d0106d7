//! Detects when the cluster file changes while `quorate up` runs.

use std::path::{Path, PathBuf};

use quorate_cluster::Timestamp;

use crate::BadInput;
use crate::cluster_file::{is_rereadable, read_file};

/// A change is reported once the file has stayed the same for this time, in milliseconds. Before
/// that, an editor may still be writing the file, and the first half of a node list can be valid
/// YAML.
const SETTLE_MS: u64 = 500;

/// How the cluster file has changed since the last report.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClusterFileChange {
    /// Not at all, or only within the last [`SETTLE_MS`] milliseconds.
    None,
    /// The file cannot be read any more, for this reason.
    Unreadable(String),
    /// The file has this new content.
    Content(Vec<u8>),
}

/// Reads the cluster file again and again, and reports each change once.
#[derive(Debug)]
pub(crate) struct ClusterFileWatcher {
    /// The path as the user wrote it.
    pub(crate) path: PathBuf,
    /// The content that was last reported, or the error with which reading failed then.
    reported: Result<Vec<u8>, String>,
    /// A new content or read error that is not reported yet, and when it was first found.
    unreported: Option<(Result<Vec<u8>, String>, Timestamp)>,
    is_rereadable: bool,
}

impl ClusterFileWatcher {
    /// Watches the file with this path. `bytes` is its present content, which `up` has already
    /// read.
    pub(crate) fn new(path: &Path, bytes: Vec<u8>) -> Self {
        ClusterFileWatcher {
            path: path.to_owned(),
            reported: Ok(bytes),
            unreported: None,
            is_rereadable: is_rereadable(path),
        }
    }

    /// Reads the file and returns how it has changed. `now` is a time that never goes back when
    /// somebody sets the clock.
    pub(crate) fn poll(&mut self, now: Timestamp) -> ClusterFileChange {
        if !self.is_rereadable {
            return ClusterFileChange::None;
        }
        self.detect_change(read_file(&self.path).map_err(|BadInput(why)| why), now)
    }

    /// Makes [`ClusterFileWatcher::poll`] report the present content once more. The caller needs
    /// that if it could not apply the content for a reason that may go away, such as a full disk.
    pub(crate) fn report_again(&mut self) {
        self.reported = Err(String::new());
    }

    /// Compares `read`, the present content or read error, with what was reported. Returns the
    /// change if the file has stayed like this for [`SETTLE_MS`].
    fn detect_change(
        &mut self,
        read: Result<Vec<u8>, String>,
        now: Timestamp,
    ) -> ClusterFileChange {
        if read == self.reported {
            self.unreported = None;
            return ClusterFileChange::None;
        }

        match &self.unreported {
            Some((previous, since)) if *previous == read => {
                if now.since(*since) < SETTLE_MS {
                    return ClusterFileChange::None;
                }
            }
            _ => {
                self.unreported = Some((read, now));
                return ClusterFileChange::None;
            }
        }

        self.unreported = None;
        self.reported.clone_from(&read);
        match read {
            Ok(bytes) => ClusterFileChange::Content(bytes),
            Err(problem) => ClusterFileChange::Unreadable(problem),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_reported_once_and_only_after_the_file_has_settled() {
        let path = PathBuf::from("cluster.yaml");
        let mut file = ClusterFileWatcher::new(&path, b"three".to_vec());
        let mut read =
            |text: &str, at| file.detect_change(Ok(text.as_bytes().to_vec()), Timestamp(at));

        assert_eq!(read("three", 0), ClusterFileChange::None);
        assert_eq!(read("", 100), ClusterFileChange::None, "truncated by an editor");
        assert_eq!(read("thr", 400), ClusterFileChange::None, "still being written");
        assert_eq!(read("five", 700), ClusterFileChange::None);
        assert_eq!(read("five", 1100), ClusterFileChange::None);
        assert_eq!(read("five", 1200), ClusterFileChange::Content(b"five".to_vec()));
        assert_eq!(read("five", 9000), ClusterFileChange::None);
    }
}
