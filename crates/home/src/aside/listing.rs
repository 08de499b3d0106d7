//! Finds the set-asides of a home.

use std::path::{Path, PathBuf};

use quorate_cluster::{MemberId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::data::INNER_HOME_DIR;
use crate::error::HomeError;
use crate::files::{disk_usage_bytes, list_dir};
use crate::node_home::NodeHome;

/// A marker file beside data that is being set aside. While it exists, not all files have been
/// moved.
pub(super) const UNFINISHED_FILE: &str = "unfinished";

/// The data of a former member, which was renamed and kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAside {
    /// Its name: the member's ID and the time, `ID-MILLISECONDS`.
    pub name: String,
    /// The member whose data it is.
    pub member: MemberId,
    /// When the data was set aside.
    pub at: Timestamp,
    /// The directory with the data.
    pub path: PathBuf,
}

impl SetAside {
    /// The set-aside in this directory; `None` if it is none.
    fn at_path(path: PathBuf) -> Option<SetAside> {
        let name = path.file_name()?.to_string_lossy().into_owned();
        let (member, millis) = name.split_once('-')?;
        let member = member.parse().ok()?;
        let at = Timestamp(millis.parse().ok()?);

        // If there is no data, the process was killed before it had moved anything.
        if !path.join("data").exists() {
            return None;
        }
        Some(SetAside { name, member, at, path })
    }

    /// Whether all files of the data were moved here.
    pub(super) fn is_finished(&self) -> bool {
        !self.path.join(UNFINISHED_FILE).exists()
    }

    /// The disk space that it takes, in bytes.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn bytes(&self) -> Result<u64, HomeError> {
        disk_usage_bytes(&self.path)
    }
}

/// The data of former members that was set aside, oldest first.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn list(home: &NodeHome) -> Result<Vec<SetAside>, HomeError> {
    let mut found = Vec::new();
    for dir in aside_dirs(home) {
        found.extend(list_in(&dir)?.into_iter().filter(SetAside::is_finished));
    }

    found.sort_by_key(|aside| aside.at);
    Ok(found)
}

/// The data that was set aside in one directory, including data of which not all files were moved.
pub(super) fn list_in(dir: &Path) -> Result<Vec<SetAside>, HomeError> {
    Ok(list_dir(dir)?.into_iter().filter_map(SetAside::at_path).collect())
}

/// The directories to which data can be set aside.
pub(super) fn aside_dirs(home: &NodeHome) -> Vec<PathBuf> {
    let mut dirs = vec![home.aside_dir(), inner_aside_dir(home)];
    dirs.dedup();
    dirs
}

/// The directory for data that is set aside but cannot leave the data directory. The root of a
/// volume cannot be renamed, and neither can a directory whose parent belongs to another user.
pub(super) fn inner_aside_dir(home: &NodeHome) -> PathBuf {
    home.data_dir().join(INNER_HOME_DIR).join("aside")
}
