//! The error of this crate.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};

use quorate_cluster::{MemberId, with_causes};

/// Why a node's home could not be used.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// The file system refused; check the path and its permissions.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried, such as `read`.
        action: &'static str,
        /// The path on which it was tried.
        path: PathBuf,
        /// The file system's own error.
        source: io::Error,
    },
    /// A file of `quorate` cannot be understood; it is left as it is. Restore it, or set the whole
    /// home aside by hand.
    #[error("{} cannot be understood", path.display())]
    Corrupt {
        /// The file that cannot be understood.
        path: PathBuf,
        /// Where reading it failed.
        source: serde_json::Error,
    },
    /// The data belongs to another member than the caller expected. The caller has decided on
    /// outdated information, and has to decide again.
    #[error("{} holds the data of {found}, not of member {expected}: left alone", path.display())]
    OtherMember {
        /// The data directory.
        path: PathBuf,
        /// The member whose data was expected.
        expected: MemberId,
        /// What is there instead, in words.
        found: String,
    },
    /// No data was set aside under that name. `quorate aside list` shows the existing names.
    #[error("{} has no set-aside {name}", path.display())]
    NoSuchAside {
        /// The directory to which data is set aside.
        path: PathBuf,
        /// The name that was asked for.
        name: String,
    },
    /// An error that a child process or a reader of the data has described.
    #[error("{text}")]
    Described {
        /// What has failed, with its cause.
        text: String,
        /// Whether that is a full disk.
        is_disk_full: bool,
    },
}

impl HomeError {
    /// Keeps only the text of an error and of its causes, as the answer of a child process does.
    pub fn described(error: &dyn Error) -> HomeError {
        HomeError::Described { text: with_causes(error), is_disk_full: false }
    }

    /// Whether the file system is full, or the user's quota on it is used up.
    pub fn is_disk_full(&self) -> bool {
        match self {
            HomeError::Io { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            HomeError::Described { is_disk_full, .. } => *is_disk_full,
            _ => false,
        }
    }

    /// Whether the user lacks the permission for what was tried.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, HomeError::Io { source, .. }
            if source.kind() == io::ErrorKind::PermissionDenied)
    }
}

/// Returns a function that turns a system's error into [`HomeError::Io`].
pub fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> HomeError + use<> {
    let path = path.to_owned();
    move |source| HomeError::Io { action, path, source }
}
