//! Sets a member's data aside.
//!
//! If possible, the data directory is renamed as a whole. That fails for the root of a volume and
//! for a directory whose parent belongs to another user. There, the files in it are moved one by
//! one into a subdirectory of the data directory. If the process is killed meanwhile, the next
//! attempt continues with the same set-aside.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::{Disk, MemberId};
use quorate_io::clock::Clock;

use super::AsideTask;
use super::listing::{UNFINISHED_FILE, inner_aside_dir, list, list_in};
use crate::as_member::delegate;
use crate::data::{Layout, engine_files, has_engine_files, move_engine_files, unrelated_files};
use crate::error::{HomeError, io_error};
use crate::files::{create_dir, sync_dir, write_json, write_text};
use crate::node_home::{HomeLock, NodeHome};
use crate::stamp::{STAMP_FILE, ignore_corrupt_stamp};
use crate::wal;

/// What the `member/` of an etcd that has stored nothing is renamed to.
const UNUSED_MEMBER_DIR: &str = "member.unused";

/// Moves the node's data to a new directory in `aside/`, and returns that directory. `None` if
/// there is no data. Only the data of the member `expected` is moved.
///
/// The caller has made sure that the cluster no longer lists that member (safety 13).
///
/// # Errors
///
/// [`HomeError::OtherMember`] if the data is another member's or cannot be read. Nothing is
/// moved then.
pub fn set_aside(
    home: &NodeHome,
    lock: &HomeLock,
    expected: MemberId,
) -> Result<Option<PathBuf>, HomeError> {
    if let Some(result) = delegate(home, &AsideTask::SetAside(expected), Some(lock)) {
        return result;
    }

    let found = match home.disk() {
        Disk::Empty => return Ok(None),
        Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
            if owner.member == expected {
                return move_aside(home, lock, expected).map(Some);
            }
            format!("member {}", owner.member)
        }
        Disk::Foreign(what) | Disk::Unknown(what) => what,
    };
    Err(HomeError::OtherMember { path: home.data_dir(), expected, found })
}

/// Sets the data aside, whichever member of an ended cluster it belongs to.
///
/// # Errors
///
/// [`HomeError`] if the data cannot be read or moved.
pub fn set_any_data_aside(home: &NodeHome, lock: &HomeLock) -> Result<(), HomeError> {
    if let Some(result) = delegate(home, &AsideTask::SetAnyDataAside, Some(lock)) {
        return result;
    }

    match home.disk() {
        Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
            set_aside(home, lock, owner.member).map(drop)
        }
        Disk::Empty => home.clear_stamp(lock),
        // Such data is never moved. The planner reports it when the node is to join.
        Disk::Foreign(_) => Ok(()),
        Disk::Unknown(why) => Err(io_error("read", &home.data_dir())(io::Error::other(why))),
    }
}

/// Sets aside what a failed first start has left in the data directory, which has no log.
/// Otherwise the engine would take these files for its own at the next first start.
///
/// # Errors
///
/// [`HomeError::OtherMember`] if there is a log; nothing is moved then.
pub fn set_leftovers_aside(
    home: &NodeHome,
    lock: &HomeLock,
    member: MemberId,
) -> Result<Option<PathBuf>, HomeError> {
    let data = home.data_dir();
    if home.disk() != Disk::Empty {
        let found = "data with a log".to_owned();
        return Err(HomeError::OtherMember { path: data, expected: member, found });
    }

    if !data.exists() || !has_engine_files(&data)? {
        return Ok(None);
    }
    move_aside(home, lock, member).map(Some)
}

/// Sets aside whatever files of an engine the data directory has, or completes an interrupted
/// attempt at that. They are named after `unknown_owner` if nothing shows their member. The
/// directory itself and the home's stamp stay.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn move_any_data_files(
    home: &NodeHome,
    _lock: &HomeLock,
    unknown_owner: MemberId,
) -> Result<(), HomeError> {
    let inner = list_in(&inner_aside_dir(home))?;
    if let Some(begun) = inner.iter().find(|aside| !aside.is_finished()) {
        return move_data_files(home, begun.member).map(drop);
    }

    let member = match home.disk() {
        Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
            owner.member
        }
        _ if engine_files(&home.data_dir())?.is_empty() => return Ok(()),
        _ => ignore_corrupt_stamp(home.read_stamp())?.map_or(unknown_owner, |stamp| stamp.member),
    };
    move_data_files(home, member).map(drop)
}

/// Moves the files of an etcd that has run beside the embedded engine's data out of the way.
/// Returns false and moves nothing if clients may have written to that etcd, or if `member/` also has
/// the embedded engine's data.
///
/// # Errors
///
/// [`HomeError::Io`].
pub fn move_unused_etcd(home: &NodeHome, _lock: &HomeLock) -> Result<bool, HomeError> {
    let data = home.data_dir();
    let log = match wal::summarize(&data) {
        Ok(Some(log)) => log,
        Ok(None) => return Ok(true),
        Err(error) => {
            tracing::warn!(%error, "etcd's log beside the data cannot be read");
            return Ok(false);
        }
    };
    if log.may_have_client_writes || Layout::of(&data) == Layout::Member {
        return Ok(false);
    }

    let member = data.join("member");
    let unused = data.join(UNUSED_MEMBER_DIR);
    match fs::remove_dir_all(&unused) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        removed => removed.map_err(io_error("replace", &unused))?,
    }
    fs::rename(&member, &unused).map_err(io_error("move", &member))?;
    sync_dir(&data)?;

    tracing::warn!(
        "an etcd has run in the data directory, and has stored nothing; its files are now in \
         {}, and can be deleted",
        unused.display()
    );
    Ok(true)
}

pub(super) fn move_aside(
    home: &NodeHome,
    lock: &HomeLock,
    member: MemberId,
) -> Result<PathBuf, HomeError> {
    // Files of other programs in the data directory must not be moved. Neither must set-asides in
    // it, which would no longer be listed, and would be deleted together with this one.
    let must_stay_in_place = home.is_inside_data()
        || !unrelated_files(&home.data_dir())?.is_empty()
        || !list_in(&inner_aside_dir(home))?.is_empty();

    let renamed = if must_stay_in_place { None } else { move_data_dir(home, member)? };
    let target = match renamed {
        Some(target) => target,
        None => move_data_files(home, member)?,
    };

    // The stamp, which says whose data the home has, is removed last. If the process ends before
    // that, the data counts as lost, and not as if there had never been any.
    home.clear_stamp(lock)?;
    Ok(target)
}

/// The name for this member's data if it is set aside now. Its time is later than all others,
/// even those in the future, because the oldest set-asides are deleted first.
fn new_name(home: &NodeHome, member: MemberId) -> Result<String, HomeError> {
    let after_newest = list(home)?.last().map_or(0, |newest| newest.at.0.saturating_add(1));
    Ok(format!("{member}-{}", Clock.now().0.max(after_newest)))
}

/// Renames the data directory; `None` if it cannot be renamed.
fn move_data_dir(home: &NodeHome, member: MemberId) -> Result<Option<PathBuf>, HomeError> {
    let target = home.aside_dir().join(new_name(home, member)?);
    create_dir(&target)?;
    copy_home_stamp(home, &target)?;

    let data = home.data_dir();
    match fs::rename(&data, target.join("data")) {
        Err(error) if cannot_be_renamed(&error) => {
            fs::remove_dir_all(&target).map_err(io_error("delete", &target))?;
            return Ok(None);
        }
        renamed => renamed.map_err(io_error("set aside", &data))?,
    }

    sync_dir(&target)?;
    sync_dir(&home.aside_dir())?;
    sync_dir(data.parent().unwrap_or(home.dir()))?;
    Ok(Some(target))
}

/// Whether renaming the data directory failed for a reason that still allows moving its files: it
/// is the root of a volume, lies on another volume than the home, or its parent is not writable.
fn cannot_be_renamed(error: &io::Error) -> bool {
    use io::ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(error.kind(), CrossesDevices | PermissionDenied | ReadOnlyFilesystem | ResourceBusy)
}

/// Moves the files in the data directory into a subdirectory of it.
fn move_data_files(home: &NodeHome, member: MemberId) -> Result<PathBuf, HomeError> {
    let dir = inner_aside_dir(home);
    let inner = list_in(&dir)?;
    let begun = inner.into_iter().find(|aside| aside.member == member && !aside.is_finished());
    let target = match begun {
        Some(begun) => begun.path,
        None => dir.join(new_name(home, member)?),
    };

    create_dir(&target)?;
    write_text(&target, UNFINISHED_FILE, "")?;
    copy_home_stamp(home, &target)?;

    let data = home.data_dir();
    let moved_data = target.join("data");
    create_dir(&moved_data)?;
    move_engine_files(&data, &moved_data)?;
    sync_dir(&data)?;

    let marker = target.join(UNFINISHED_FILE);
    fs::remove_file(&marker).map_err(io_error("remove", &marker))?;
    sync_dir(&target)?;
    Ok(target)
}

fn copy_home_stamp(home: &NodeHome, target: &Path) -> Result<(), HomeError> {
    match ignore_corrupt_stamp(home.read_stamp())? {
        Some(stamp) => write_json(target, STAMP_FILE, &stamp),
        None => Ok(()),
    }
}
