//! Keeps an upstream etcd from starting on the embedded engine's data (safety 12).
//!
//! etcd looks only into `member/`. If a rollback of a package or an image starts it here, it finds
//! nothing, bootstraps, and serves an empty store under the cluster's ID. The *guard* is a file in
//! `member/wal/` whose name ends in `.wal`, but is not that of a segment. etcd 3.4 to 3.7 then
//! takes the directory for a member's (`wal.Exist`), and ends because it finds no segment to read
//! (`readWALNames`).

use std::path::Path;
use std::{fs, io};

use super::{HomeError, HomeLock, NodeHome, create_dir, durable_file, io_error, write_text};
use crate::wal;

/// etcd logs this name before it ends. It sorts before the embedded engine's segments, because
/// version 0.2 watches the last of all `.wal` and `.log` files to notice a deleted log.
const GUARD_FILE: &str = "0-not-etcd-data-start-quorate.wal";
const GUARD_TEXT: &str = "This data directory belongs to Quorate's engine, and etcd cannot read it.\n\
    This file stops etcd, which would otherwise serve an empty store here.\n";
/// What the `member/` of an etcd that has stored nothing is renamed to.
const UNUSED_MEMBER_DIR: &str = "member.unused";

/// Whether a data directory has the guard.
pub(crate) fn has_guard(data: &Path) -> bool {
    wal::wal_dir(data).join(GUARD_FILE).exists()
}

/// Puts the guard into a data directory of the embedded engine, unless it is there.
pub(crate) fn write_guard(data: &Path) -> Result<(), HomeError> {
    if has_guard(data) {
        return Ok(());
    }
    let dir = wal::wal_dir(data);
    create_dir(&dir)?;
    write_text(&dir, GUARD_FILE, GUARD_TEXT)
}

impl NodeHome {
    /// Moves the files of an etcd that has run beside the embedded engine's data out of the way.
    /// Returns false and moves nothing if clients may have written to that etcd.
    pub(crate) fn move_unused_etcd_aside(&self, _lock: &HomeLock) -> Result<bool, HomeError> {
        match wal::summarize(&self.data) {
            Ok(None) => return Ok(true),
            Ok(Some(log)) if !log.may_have_client_writes => {}
            Ok(Some(_)) => return Ok(false),
            Err(error) => {
                tracing::warn!(%error, "etcd's log beside the data cannot be read");
                return Ok(false);
            }
        }
        let (member, unused) = (self.data.join("member"), self.data.join(UNUSED_MEMBER_DIR));
        match fs::remove_dir_all(&unused) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other.map_err(io_error("replace", &unused))?,
        }
        fs::rename(&member, &unused).map_err(io_error("move", &member))?;
        durable_file::sync_dir(&self.data)?;
        tracing::warn!(
            "an etcd has run in the data directory, and has stored nothing; its files are now in \
             {}, and can be deleted",
            unused.display()
        );
        Ok(true)
    }
}
