//! Reads the data of a stopped member of the embedded engine where it is: whole, or what is intact of it.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_cluster::with_causes;
use quorate_engine::apply::State;
use quorate_engine::apply::moves::Phase;
use quorate_engine::mvcc::StoreError;
use quorate_engine::raft::{self, Salvage, StartError};
use quorate_engine::snapshot_file::{FileFormat, Snapshot};
use quorate_io::proto::etcdserverpb::AlarmType;

use super::recovered::copy_dir;
use super::{HomeError, HomeLock, NodeHome, io_error};
use crate::disk_failure::is_disk_failure;

/// The state of a stopped member with its whole log applied. No member can start from its data meanwhile.
pub struct StoppedMember {
    state: State,
    source: PathBuf,
    _lock: HomeLock,
}

impl StoppedMember {
    /// The revision of the state.
    pub fn revision(&self) -> i64 {
        self.state.revision()
    }

    /// Whether the cluster has the alarm `CORRUPT`, which a snapshot does not keep.
    pub fn has_corrupt_alarm(&self) -> bool {
        !self.state.alarms(AlarmType::Corrupt).is_empty()
    }

    /// Verifies the records, and writes them to the empty `output`. With `raised_revision`, the snapshot
    /// has that revision and no history.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the store is damaged, or `output` fails.
    pub fn write_snapshot(
        self,
        output: &mut dyn Write,
        raised_revision: Option<i64>,
        format: FileFormat,
    ) -> Result<(), HomeError> {
        let snapshot = match raised_revision {
            Some(revision) => Snapshot::raised_to(self.state, revision),
            None => Snapshot::of(&self.state),
        };
        let written =
            snapshot.map_err(io::Error::other).and_then(|it| it.write_file(output, format));
        written.map_err(suggest_salvage).map_err(io_error("make a snapshot of", &self.source))
    }
}

impl NodeHome {
    /// Opens `source`, with this empty home as room for copies. This blocks the thread.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the data is in use, damaged or incomplete, or if the disk has no room.
    pub async fn open_stopped_member(&self, source: &Path) -> Result<StoppedMember, HomeError> {
        let (lock, dir) = (self.lock_stopped_member(source)?, super::engine_dir(source));
        let failed = |error| io_error("read", source)(suggest_salvage(error));
        copy_dir(&dir.join("store"), &self.data.join("store"), is_no_segment).map_err(failed)?;
        let state = raft::stored_state(&dir, &self.data).await.map_err(failed)?;
        if state.moves().phase() == Phase::Copying {
            let why = "it is a standby without a whole copy; use its source, or a backup";
            return Err(failed(io::Error::other(why)));
        }
        Ok(StoppedMember { state, source: source.to_owned(), _lock: lock })
    }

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

fn is_no_segment(path: &Path) -> bool {
    path.extension().is_none_or(|it| it != "records" && it != "index")
}

/// Names the way out, if a store could not be copied or opened because it is damaged.
pub(super) fn suggest_salvage(error: io::Error) -> io::Error {
    let text = with_causes(&error);
    let is_damage = error.get_ref().is_some_and(|it| {
        it.downcast_ref::<StartError>().is_some_and(StartError::is_damage)
            || matches!(it.downcast_ref(), Some(StoreError::Damaged(_)))
    });
    if !is_damage && !is_disk_failure(&text) {
        return error;
    }
    io::Error::other(format!(
        "{text}; with --salvage, `quorate snapshot extract` and `quorate recover --from` save what \
         is intact, and name the keys that are affected"
    ))
}
