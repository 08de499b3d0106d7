//! Salvages the data of a stopped member of the embedded engine, whose store is damaged.

use std::io;
use std::path::Path;

use quorate_engine::raft::{self, Salvage, StartError};

use super::recovered::copy_dir;
use super::{HomeError, HomeLock, NodeHome, io_error};
use crate::disk_failure::is_disk_failure;
use crate::embedded::text_with_sources;

impl NodeHome {
    /// Salvages `source`, with this empty home as room for copies. `bump` is as in
    /// [`raft::salvage`]. The snapshots read from `source`, which the lock keeps members away from.
    /// This blocks the thread.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the data is in use or cannot be salvaged, or if the disk has no room.
    pub fn salvage(&self, source: &Path, bump: u64) -> Result<(Salvage, HomeLock), HomeError> {
        let lock = self.lock_stopped_member(source)?;
        let source = &super::engine_dir(source);
        let is_no_segment =
            |it: &Path| it.extension().is_none_or(|it| it != "records" && it != "index");
        let parts = ["log", "store"].into_iter().filter(|it| source.join(it).exists());
        for part in parts {
            let from = source.join(part);
            copy_dir(&from, &self.data.join(part), is_no_segment)
                .map_err(io_error("copy", &from))?;
        }
        let salvage = raft::salvage(source, &self.data, bump);
        Ok((salvage.map_err(io_error("salvage", source))?, lock))
    }
}

/// Names the way out, if a store could not be copied or opened because it is damaged.
pub(super) fn suggest_salvage(error: io::Error) -> io::Error {
    let text = text_with_sources(&error);
    let of_start = error.get_ref().and_then(|it| it.downcast_ref::<StartError>());
    if !of_start.is_some_and(StartError::is_damage) && !is_disk_failure(&text) {
        return error;
    }
    io::Error::other(format!(
        "{text}; with --salvage, `quorate snapshot extract` and `quorate recover --from` save what \
         is intact, and name the keys that are affected"
    ))
}
