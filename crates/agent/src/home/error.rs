//! Why a cluster's home cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use quorate_home::HomeError;
use quorate_reconcile::TurnError;

use super::record::RECORD_FORMAT_VERSION;

/// Why a cluster's home directory could not be read, written or locked.
#[derive(Debug, thiserror::Error)]
pub enum ClusterHomeError {
    /// The file system refused an operation; check the path and its permissions.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried, as a verb for the message, such as `read`.
        action: &'static str,
        /// The file or directory on which it was tried.
        path: PathBuf,
        /// The file system's own error.
        source: io::Error,
    },
    /// A file with a status cannot be read or written.
    #[error(transparent)]
    File(#[from] HomeError),
    /// A file of the home is damaged, and nothing was changed. Restore the file from a backup, or
    /// move the home away.
    #[error("{} cannot be understood; nothing was changed", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Where parsing it failed.
        source: serde_json::Error,
    },
    /// The home was written by a later version of Quorate; use that version.
    #[error("{} has format {found}, and this quorate knows {RECORD_FORMAT_VERSION}: use the newer one", path.display())]
    Newer {
        /// The file with the newer format.
        path: PathBuf,
        /// The version of that format.
        found: u32,
    },
    /// The directory for a new home has a file of the user, which Quorate would replace.
    #[error("{} exists, and a cluster's home needs that name; choose another directory with --home", path.display())]
    Occupied {
        /// The user's file.
        path: PathBuf,
    },
    /// Another `quorate up` has locked this home; stop it first, or let it do the work.
    #[error("{} is held by another `quorate up`{}", home.display(), holder_text(*holder))]
    Held {
        /// The home directory that is locked.
        home: PathBuf,
        /// The pid of the `quorate up` that has the lock, if it could be read.
        holder: Option<u32>,
    },
    /// The home was deleted, moved or created again since it was locked. What is at its path now
    /// must not be changed, because it may belong to another `quorate up`.
    #[error("{} {how}", home.display())]
    Lost {
        /// The path at which the home directory was.
        home: PathBuf,
        /// What has happened to the directory, for the message.
        how: &'static str,
    },
}

impl TurnError for ClusterHomeError {}

fn holder_text(holder: Option<u32>) -> String {
    holder.map_or_else(String::new, |pid| format!(" (pid {pid}); stop it with: kill {pid}"))
}

/// Returns a function that turns a system's error into [`ClusterHomeError::Io`].
pub fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ClusterHomeError {
    let path = path.to_owned();
    move |source| ClusterHomeError::Io { action, path, source }
}
