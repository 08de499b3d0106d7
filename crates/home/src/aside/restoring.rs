//! Makes data that was set aside the node's data again.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::{Disk, MemberId};
use serde::{Deserialize, Serialize};

use super::AsideTask;
use super::listing::list;
use super::moving::{move_aside, set_leftovers_aside};
use crate::as_member::delegate;
use crate::data::{engine_files, move_engine_files};
use crate::error::{HomeError, io_error};
use crate::files::{read_json, write_json};
use crate::node_home::{HomeLock, NodeHome};
use crate::stamp::{STAMP_FILE, Stamp};

/// A file that records which member's data was restored, and which member's data it replaced.
const RESTORED_FILE: &str = "restored.json";

/// What is remembered when data that was set aside is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RestoreRecord {
    restored: MemberId,
    instead_of: MemberId,
}

/// Makes the set-aside with this name the node's data again. The data that the node has now is set
/// aside instead. Returns the directory to which it was moved; `None` if there was no data.
///
/// # Errors
///
/// [`HomeError::NoSuchAside`], [`HomeError::OtherMember`] if it is unknown whose data the node
/// has now, or [`HomeError::Io`].
pub fn restore(home: &NodeHome, lock: &HomeLock, name: &str) -> Result<Option<PathBuf>, HomeError> {
    if let Some(result) = delegate(home, &AsideTask::RestoreSetAside(name.to_owned()), Some(lock)) {
        return result;
    }

    let Some(aside) = list(home)?.into_iter().find(|aside| aside.name == name) else {
        return Err(HomeError::NoSuchAside { path: home.aside_dir(), name: name.to_owned() });
    };
    let stamp: Option<Stamp> = read_json(&aside.path.join(STAMP_FILE))?;

    let displaced = make_room_for(home, lock, aside.member)?;
    match &stamp {
        Some(stamp) => home.write_stamp(lock, stamp)?,
        None => home.clear_stamp(lock)?,
    }

    put_back(&aside.path.join("data"), &home.data_dir())?;
    home.sync_data_dir_entry()?;
    fs::remove_dir_all(&aside.path).map_err(io_error("delete", &aside.path))?;
    Ok(displaced)
}

/// Sets the present data aside, and returns where it is now.
fn make_room_for(
    home: &NodeHome,
    lock: &HomeLock,
    restored: MemberId,
) -> Result<Option<PathBuf>, HomeError> {
    let member_before = member_before_restore(home)?;

    match home.disk() {
        Disk::Empty => set_leftovers_aside(home, lock, restored),
        Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
            let instead_of = member_before.unwrap_or(owner.member);
            write_json(home.dir(), RESTORED_FILE, &RestoreRecord { restored, instead_of })?;
            move_aside(home, lock, owner.member).map(Some)
        }
        Disk::Foreign(found) | Disk::Unknown(found) => {
            Err(HomeError::OtherMember { path: home.data_dir(), expected: restored, found })
        }
    }
}

/// Moves the data of a set-aside back into the data directory. If that still exists, it has only
/// `quorate-stamp.json` and empty directories, which are replaced, and files of other programs,
/// which are kept.
fn put_back(from: &Path, data: &Path) -> Result<(), HomeError> {
    for leftover in engine_files(data)? {
        let is_dir = leftover.is_dir() && !leftover.is_symlink();
        let removed =
            if is_dir { fs::remove_dir_all(&leftover) } else { fs::remove_file(&leftover) };
        removed.map_err(io_error("replace", &leftover))?;
    }

    match fs::remove_dir(data) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => move_engine_files(from, data),
        _ => fs::rename(from, data).map_err(io_error("restore", from)),
    }
}

/// If data that was set aside was restored and is in use: the member whose data was there before.
/// Otherwise `None`.
///
/// # Errors
///
/// [`HomeError`] if one of the files that say this cannot be read.
pub fn member_before_restore(home: &NodeHome) -> Result<Option<MemberId>, HomeError> {
    let record: Option<RestoreRecord> = read_json(&home.dir().join(RESTORED_FILE))?;
    let Some(RestoreRecord { restored, instead_of }) = record else { return Ok(None) };

    let is_in_use = home.read_stamp()?.is_some_and(|stamp| stamp.member == restored);
    Ok((is_in_use && restored != instead_of).then_some(instead_of))
}
