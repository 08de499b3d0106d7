//! Records that an upstream etcd was started here but has not written a log yet.
//!
//! An etcd that refuses a setting or is killed in its first moments leaves no log, and can be
//! started again as if for the first time. A data directory that somebody has emptied looks the
//! same, but its member may have voted, so it must not start without its data. To distinguish the
//! two, a marker file is created in `member/`, where etcd will write its log, before the first
//! start. Whoever deletes the data deletes the marker too. The marker is removed as soon as there
//! is a log.
//!
//! etcd creates its log before it writes the founding members into it. If it is killed in between, it
//! would restart from that log as a member of no cluster, and never vote. Beside the marker, such a log
//! counts as none.

use std::{fs, io};

use quorate_cluster::FoundingId;

use crate::data::{FIRST_START_MARKER, has_unused_log};
use crate::error::{HomeError, io_error};
use crate::files::{create_dir, sync_dir, write_text};
use crate::node_home::{HomeLock, NodeHome};
use crate::wal;

/// Creates the marker if there is no log yet. Called before etcd is started.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn mark(home: &NodeHome, _lock: &HomeLock) -> Result<(), HomeError> {
    if has_log(home) {
        return Ok(());
    }

    let data = home.data_dir();
    create_dir(&data.join("member"))?;
    write_text(&data, FIRST_START_MARKER, "")
}

/// Removes the marker if etcd has written a log by now.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn unmark_if_log_exists(home: &NodeHome, lock: &HomeLock) -> Result<(), HomeError> {
    if is_marked(home) && has_log(home) { unmark(home, lock) } else { Ok(()) }
}

/// Removes the marker, if there is one, and a log that counts as none beside it.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn unmark(home: &NodeHome, _lock: &HomeLock) -> Result<(), HomeError> {
    let data = home.data_dir();
    let member_dir = data.join("member");

    if has_unused_log(&data) {
        let log = wal::wal_dir(&data);
        fs::remove_dir_all(&log).map_err(io_error("remove", &log))?;
        sync_dir(&member_dir)?;
    }

    let marker = data.join(FIRST_START_MARKER);
    match fs::remove_file(&marker) {
        Ok(()) => sync_dir(&member_dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error("remove", &marker)(error)),
    }
}

/// Whether etcd was started here and has never written a log.
pub fn has_started_without_log(home: &NodeHome) -> bool {
    is_marked(home) && !has_log(home)
}

/// The founding in which the node may still take part: the one that it has agreed to, or the one
/// for which etcd was started and has never written a log.
///
/// # Errors
///
/// [`HomeError`] if the promise or the stamp cannot be read.
pub fn promised_founding(home: &NodeHome) -> Result<Option<FoundingId>, HomeError> {
    let promise = home.read_promise()?;
    if promise.is_none() && has_started_without_log(home) {
        return Ok(home.read_stamp()?.and_then(|stamp| stamp.founding));
    }
    Ok(promise)
}

fn is_marked(home: &NodeHome) -> bool {
    home.data_dir().join(FIRST_START_MARKER).exists()
}

/// Whether there is a log. A log that cannot be read counts too.
fn has_log(home: &NodeHome) -> bool {
    !matches!(home.log_ids(), Ok(None))
}
