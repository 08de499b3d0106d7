//! Sets a member's data aside, which means that it is renamed and kept, and restores it.
//!
//! A set-aside is a directory `aside/MEMBER-TIME/` with the data of one member and its stamp, the
//! file that says whose data it is. Data is set aside by renaming it, so it takes no additional
//! space.
//!
//! If possible, the data directory is renamed as a whole. That fails for the root of a volume and
//! for a directory whose parent belongs to another user. There, the files in it are moved one by
//! one into a subdirectory of the data directory. If the process is killed meanwhile, the next
//! attempt continues with the same set-aside.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::{DataOwner, Disk, MemberId, Timestamp};
use quorate_io::clock::Clock;
use serde::{Deserialize, Serialize};

use super::Task;
use super::disk::{
    STAMP_COPY_FILE, engine_files, has_engine_files, ignore_corrupt_stamp, unrelated_files,
};
use super::{
    HomeError, HomeLock, NodeHome, STAMP_FILE, Stamp, create_dir, durable_file, io_error,
    read_json, write_json, write_text,
};

/// A marker file beside data that is being set aside. While it exists, not all files have been
/// moved.
const UNFINISHED_FILE: &str = "unfinished";
/// A file that records which member's data was restored, and which member's data it replaced.
const RESTORED_FILE: &str = "restored.json";

/// What is remembered when data that was set aside is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RestoreRecord {
    restored: MemberId,
    instead_of: MemberId,
}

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

impl NodeHome {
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
        &self,
        lock: &HomeLock,
        expected: MemberId,
    ) -> Result<Option<PathBuf>, HomeError> {
        if let Some(result) = self.delegate(|| Task::SetAside(expected), Some(lock)) {
            return result;
        }
        let other =
            |found: String| HomeError::OtherMember { path: self.data_dir(), expected, found };
        match self.disk() {
            Disk::Empty => return Ok(None),
            Disk::Holds(DataOwner { member, .. })
            | Disk::Stale { log: DataOwner { member, .. } }
            | Disk::Damaged { stamp: DataOwner { member, .. } } => {
                if member != expected {
                    return Err(other(format!("member {member}")));
                }
            }
            Disk::Foreign(what) | Disk::Unknown(what) => return Err(other(what)),
        }
        self.move_aside(lock, expected).map(Some)
    }

    /// Sets aside what a failed first start has left in the data directory, which has no log.
    /// Otherwise the engine would take these files for its own at the next first start.
    ///
    /// # Errors
    ///
    /// [`HomeError::OtherMember`] if there is a log; nothing is moved then.
    pub fn set_leftovers_aside(
        &self,
        lock: &HomeLock,
        member: MemberId,
    ) -> Result<Option<PathBuf>, HomeError> {
        let data = self.data_dir();
        if self.disk() != Disk::Empty {
            let found = "data with a log".to_owned();
            return Err(HomeError::OtherMember { path: data, expected: member, found });
        }
        if !data.exists() || !has_engine_files(&data)? {
            return Ok(None);
        }
        self.move_aside(lock, member).map(Some)
    }

    fn move_aside(&self, lock: &HomeLock, member: MemberId) -> Result<PathBuf, HomeError> {
        // Files of other programs in the data directory must not be moved. Neither must set-asides in
        // it, which would no longer be listed, and would be deleted together with this one.
        let must_stay_in_place = self.is_inside_data()
            || !unrelated_files(&self.data_dir())?.is_empty()
            || !set_asides_in(&self.inner_aside_dir())?.is_empty();
        let moved = if must_stay_in_place { None } else { self.move_data_dir(member)? };
        let target = match moved {
            Some(target) => target,
            None => self.move_data_files(member)?,
        };
        // The stamp, which says whose data the home has, is removed last. If the process ends
        // before that, the data counts as lost, and not as if there had never been any.
        self.clear_stamp(lock)?;
        Ok(target)
    }

    /// The name for this member's data if it is set aside now. Its time is later than all others,
    /// even those in the future, because the oldest set-asides are deleted first.
    fn new_aside_name(&self, member: MemberId) -> Result<String, HomeError> {
        let after_last = self.set_asides()?.last().map_or(0, |it| it.at.0.saturating_add(1));
        Ok(format!("{member}-{}", Clock.now().0.max(after_last)))
    }

    /// Renames the data directory; `None` if it cannot be renamed.
    fn move_data_dir(&self, member: MemberId) -> Result<Option<PathBuf>, HomeError> {
        let target = self.aside_dir().join(self.new_aside_name(member)?);
        create_dir(&target)?;
        self.copy_home_stamp(&target)?;
        let (from, to) = (self.data_dir(), target.join("data"));
        match fs::rename(&from, &to) {
            Err(error) if cannot_be_renamed(&error) => {
                fs::remove_dir_all(&target).map_err(io_error("delete", &target))?;
                return Ok(None);
            }
            other => other.map_err(io_error("set aside", &from))?,
        }
        durable_file::sync_dir(&target)?;
        durable_file::sync_dir(&self.aside_dir())?;
        durable_file::sync_dir(from.parent().unwrap_or(self.dir()))?;
        Ok(Some(target))
    }

    /// Moves the files in the data directory into a subdirectory of it. The copy of the stamp,
    /// which says whose data this is, is moved first, so that no start uses a part of the data. The
    /// log is moved last, so that what is left is never taken for an empty data directory.
    fn move_data_files(&self, member: MemberId) -> Result<PathBuf, HomeError> {
        let (data, dir) = (self.data_dir(), self.inner_aside_dir());
        let unfinished =
            set_asides_in(&dir)?.into_iter().find(|it| it.member == member && !it.is_finished());
        let new = dir.join(self.new_aside_name(member)?);
        let target = unfinished.map_or(new, |it| it.path);
        create_dir(&target)?;
        write_text(&target, UNFINISHED_FILE, "")?;
        self.copy_home_stamp(&target)?;
        let to = target.join("data");
        create_dir(&to)?;
        move_engine_files(&data, &to)?;
        durable_file::sync_dir(&data)?;
        let marker = target.join(UNFINISHED_FILE);
        fs::remove_file(&marker).map_err(io_error("remove", &marker))?;
        durable_file::sync_dir(&target)?;
        Ok(target)
    }

    /// Sets aside whatever files of an engine the data directory has, or completes an interrupted
    /// attempt at that. They are named after `unknown_owner` if nothing shows their member.
    pub(super) fn move_any_data_files(&self, unknown_owner: MemberId) -> Result<(), HomeError> {
        let begun =
            set_asides_in(&self.inner_aside_dir())?.into_iter().find(|it| !it.is_finished());
        let member = match (begun, self.disk()) {
            (Some(begun), _) => begun.member,
            (_, Disk::Holds(it) | Disk::Stale { log: it } | Disk::Damaged { stamp: it }) => {
                it.member
            }
            _ if engine_files(&self.data_dir())?.is_empty() => return Ok(()),
            _ => ignore_corrupt_stamp(self.read_stamp())?.map_or(unknown_owner, |it| it.member),
        };
        self.move_data_files(member).map(drop)
    }

    fn copy_home_stamp(&self, target: &Path) -> Result<(), HomeError> {
        ignore_corrupt_stamp(self.read_stamp())?
            .map_or(Ok(()), |stamp| write_json(target, STAMP_FILE, &stamp))
    }

    /// The directories to which data can be set aside: one in the home, and one in the data
    /// directory for data that cannot be moved out of it.
    pub(super) fn aside_dirs(&self) -> Vec<PathBuf> {
        let mut dirs = vec![self.aside_dir(), self.inner_aside_dir()];
        dirs.dedup();
        dirs
    }

    /// The data of former members that was set aside, oldest first.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn set_asides(&self) -> Result<Vec<SetAside>, HomeError> {
        let mut found = Vec::new();
        for dir in self.aside_dirs() {
            found.extend(set_asides_in(&dir)?.into_iter().filter(SetAside::is_finished));
        }
        found.sort_by_key(|a| a.at);
        Ok(found)
    }

    /// Makes data that was set aside the node's data again. The data that the node has now is set
    /// aside instead. Returns the directory to which it was moved; `None` if there was no data.
    ///
    /// # Errors
    ///
    /// [`HomeError::NoSuchAside`], [`HomeError::OtherMember`] if it is unknown whose data the node
    /// has now, or [`HomeError::Io`].
    pub fn restore_set_aside(
        &self,
        lock: &HomeLock,
        name: &str,
    ) -> Result<Option<PathBuf>, HomeError> {
        if let Some(result) = self.delegate(|| Task::RestoreSetAside(name.to_owned()), Some(lock)) {
            return result;
        }
        let asides = self.set_asides()?;
        let Some(aside) = asides.into_iter().find(|a| a.name == name) else {
            return Err(HomeError::NoSuchAside { path: self.aside_dir(), name: name.to_owned() });
        };
        let stamp: Option<Stamp> = read_json(&aside.path.join(STAMP_FILE))?;
        let data = self.data_dir();
        let member_before = self.member_before_restore()?;
        let displaced = match self.disk() {
            Disk::Empty => self.set_leftovers_aside(lock, aside.member)?,
            Disk::Holds(id) | Disk::Stale { log: id } | Disk::Damaged { stamp: id } => {
                let instead_of = member_before.unwrap_or(id.member);
                let record = RestoreRecord { restored: aside.member, instead_of };
                write_json(&self.dir, RESTORED_FILE, &record)?;
                Some(self.move_aside(lock, id.member)?)
            }
            Disk::Foreign(found) | Disk::Unknown(found) => {
                return Err(HomeError::OtherMember { path: data, expected: aside.member, found });
            }
        };
        match &stamp {
            Some(stamp) => self.write_stamp(lock, stamp)?,
            None => self.clear_stamp(lock)?,
        }
        put_back(&aside.path.join("data"), &data)?;
        self.sync_data_dir_entry()?;
        fs::remove_dir_all(&aside.path).map_err(io_error("delete", &aside.path))?;
        Ok(displaced)
    }

    /// If data that was set aside was restored and is in use: the member whose data was there
    /// before. Otherwise `None`.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if one of the files that say this cannot be read.
    pub fn member_before_restore(&self) -> Result<Option<MemberId>, HomeError> {
        let record: Option<RestoreRecord> = read_json(&self.dir.join(RESTORED_FILE))?;
        let Some(RestoreRecord { restored, instead_of }) = record else { return Ok(None) };
        let is_there = self.read_stamp()?.is_some_and(|it| it.member == restored);
        Ok((is_there && restored != instead_of).then_some(instead_of))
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
        Err(e) if e.kind() != io::ErrorKind::NotFound => move_engine_files(from, data),
        _ => fs::rename(from, data).map_err(io_error("restore", from)),
    }
}

/// Moves the engine's files and the copy of the stamp one by one into another directory.
pub(crate) fn move_engine_files(from: &Path, dir: &Path) -> Result<(), HomeError> {
    let mut files = engine_files(from)?;
    files.sort_by_key(|it| move_order(it));
    for file_path in &files {
        let to = dir.join(file_path.file_name().unwrap_or_default());
        fs::rename(file_path, &to).map_err(io_error("move", file_path))?;
        // The directory is synced after each file, so that the files are also moved in this order
        // if the power fails.
        durable_file::sync_dir(dir)?;
    }
    Ok(())
}

/// The order in which the files of a data directory are moved. `quorate-stamp.json`, which says
/// whose data it is, comes first, then the store, and the log last.
fn move_order(file_path: &Path) -> u8 {
    match file_path.file_name().and_then(|it| it.to_str()) {
        Some(STAMP_COPY_FILE) => 0,
        Some("member") => 2,
        // Beside `log`, `member` has only the guard against etcd.
        Some("log") => 3,
        _ => 1,
    }
}

/// Whether renaming the data directory failed for a reason that still allows moving its files: it
/// is the root of a volume, lies on another volume than the home, or its parent is not writable.
fn cannot_be_renamed(error: &io::Error) -> bool {
    use io::ErrorKind::{CrossesDevices, PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    matches!(error.kind(), CrossesDevices | PermissionDenied | ReadOnlyFilesystem | ResourceBusy)
}

/// The paths in a directory; none if it does not exist.
pub(super) fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, HomeError> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(io_error("list", dir))?,
    };
    let paths = entries.map(|entry| entry.map(|it| it.path()));
    paths.collect::<io::Result<_>>().map_err(io_error("list", dir))
}

/// The data that was set aside in one directory, including data of which not all files were moved.
fn set_asides_in(dir: &Path) -> Result<Vec<SetAside>, HomeError> {
    let aside = |path: PathBuf| {
        let name = path.file_name()?.to_string_lossy().into_owned();
        let (member, at) = name.split_once('-')?;
        let (member, at) = (member.parse().ok()?, Timestamp(at.parse().ok()?));
        // If there is no data, the process was killed before it had moved anything.
        path.join("data").exists().then_some(SetAside { name, member, at, path })
    };
    Ok(list_dir(dir)?.into_iter().filter_map(aside).collect())
}

impl SetAside {
    /// Whether all files of the data were moved here.
    fn is_finished(&self) -> bool {
        !self.path.join(UNFINISHED_FILE).exists()
    }

    /// The disk space that it takes, in bytes.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn bytes(&self) -> Result<u64, HomeError> {
        durable_file::disk_usage_bytes(&self.path)
    }
}
