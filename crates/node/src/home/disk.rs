//! Determines whose data is on the disk, by comparing three sources: the stamp, which is a file in
//! the node's home with the IDs of its cluster and member, the copy of the stamp in the data
//! directory, and the IDs in the engine's log.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_cluster::{DataOwner, Disk, with_causes};

use super::Task;
use super::has_guard;
use super::location::{is_hidden_or_system_file, is_unrelated_file};
use super::{
    ETCD_DATABASE, HomeError, HomeLock, Layout, NodeHome, Stamp, StampCopy, engine_dir, io_error,
    read_json, write_json,
};
use crate::data;
use crate::data::{DataIds, EngineKind};
use crate::wal::WalError;

/// The name of the copy of the stamp in the data directory. The copy shows whose data this is, also
/// if the data was moved here from elsewhere. etcd ignores files that it does not know.
pub(crate) const STAMP_COPY_FILE: &str = "quorate-stamp.json";

/// Data that could be a copy of another node's. The stamp, a file in the node's home that says
/// whose data it has, does not prove the contrary: it is missing, for example because only the data
/// was moved here, or the home was moved or copied together with the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnverifiedData {
    /// The cluster and the member that are written in the engine's log.
    pub ids: DataIds,
    /// `quorate-stamp.json` in the data directory, which says whose data this is; `None` for data
    /// of an etcd that ran without `quorate`.
    pub stamp_copy: Option<StampCopy>,
}

impl NodeHome {
    /// Whose data is in the data directory. The stamp in the node's home says so, its copy in the
    /// data directory, and the engine's log. If these disagree, the answer is [`Disk::Stale`].
    /// Without a stamp it is [`Disk::Foreign`], and if something cannot be read, [`Disk::Unknown`].
    /// None of these counts as empty.
    ///
    /// If there is a stamp, a data directory without a log counts as empty, even if a failed start
    /// has left other files in it, because no engine has voted or acknowledged anything there.
    /// [`NodeHome::set_leftovers_aside`] moves such files away.
    pub fn disk(&self) -> Disk {
        if let Some(result) = self.delegate(|| Task::Disk, None) {
            return result.unwrap_or_else(|error| Disk::Unknown(with_causes(&error)));
        }
        let found = self.read_disk().and_then(|it| self.unless_unlinked(it));
        match found.and_then(|it| self.unless_unmounted(it)) {
            Ok(disk) => disk,
            Err(error) => Disk::Unknown(with_causes(&error)),
        }
    }

    fn read_disk(&self) -> Result<Disk, HomeError> {
        if let Err(why) = crate::restore::check_finished(&self.data) {
            return Ok(Disk::Foreign(why));
        }
        if crate::import::is_interrupted(self) {
            let why =
                "an import of etcd's data is not complete; start the node, which completes it";
            return Ok(Disk::Unknown(why.to_owned()));
        }
        let data = self.data_dir();
        if engine_files(&data)?.is_empty() {
            return Ok(find_misplaced_data(&data)?.map_or(Disk::Empty, Disk::Foreign));
        }
        // A stamp, which says whose data this is, counts as missing if it cannot be parsed, so that
        // no data is moved because of it.
        let (stamp, copy) = (
            ignore_corrupt_stamp(self.read_stamp())?,
            ignore_corrupt_stamp(self.read_stamp_in_data_dir())?,
        );
        let ids = match data::read_ids(&data) {
            Ok(Some(ids)) => ids,
            Ok(None) if stamp.or(copy).is_some() || !has_engine_files(&data)? => {
                return Ok(Disk::Empty);
            }
            Ok(None) if has_guard(&data) => {
                return Ok(Disk::Foreign(format!(
                    "{} has only the guard against etcd, and lacks the data, which is in member/quorate or \
                     in `log` and `store`",
                    data.display()
                )));
            }
            Ok(None) => {
                let what = format!("{} holds files, and no member's data", data.display());
                return Ok(Disk::Foreign(what));
            }
            Err(WalError::Io { path, source }) => {
                return Err(HomeError::Io { action: "read", path, source });
            }
            Err(WalError::Damaged(spot)) => {
                return Ok(match stamp.or(copy) {
                    Some(known) => Disk::Damaged { stamp: known.data_owner() },
                    None => Disk::Foreign(format!("without a stamp, and damaged: {spot}")),
                });
            }
        };
        let agrees = |stamp: &Stamp| is_stamp_of(stamp, &ids);
        Ok(match (stamp, copy) {
            (Some(stamp), Some(copy)) if stamp == copy && agrees(&stamp) => {
                Disk::Holds(stamp.data_owner())
            }
            (None, None) => Disk::Foreign(format!(
                "{} holds data of member {} of cluster {} that was not started here",
                data.display(),
                ids.member,
                ids.cluster
            )),
            // The copy of the stamp is written into the data directory before the engine first
            // runs. If it is missing, the data came from elsewhere.
            (_, copy) => Disk::Stale {
                log: DataOwner {
                    cluster: ids.cluster,
                    member: ids.member,
                    founding: copy.filter(agrees).and_then(|copy| copy.founding),
                },
            },
        })
    }

    /// Returns the data if the stamp, which says whose data this home has, does not prove that the
    /// data belongs to this node. The node may then still start from it if it has the member's
    /// address. The copy of the stamp in the data directory has to match the log, or to be missing
    /// because an etcd ran without `quorate`. `None` in all other cases.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if a stamp exists and cannot be read.
    pub fn unverified_data(&self) -> Result<Option<UnverifiedData>, HomeError> {
        let home_stamp = self.read_stamp()?;
        let stamp_copy = match self.read_stamp_copy() {
            // A copy that cannot be parsed does not count as missing, and the node does not start
            // from this data.
            Err(HomeError::Corrupt { .. }) => return Ok(None),
            other => other?,
        };
        let Ok(Some(ids)) = self.log_ids() else { return Ok(None) };
        let is_unverified = match (&home_stamp, &stamp_copy) {
            (None, None) => ids.engine == EngineKind::Upstream,
            (None, Some(stamp_copy)) => is_stamp_of(&stamp_copy.stamp, &ids),
            (Some(home_stamp), Some(stamp_copy)) => {
                self.is_inside_data()
                    && *home_stamp == stamp_copy.stamp
                    && is_stamp_of(home_stamp, &ids)
            }
            (Some(_), None) => false,
        };
        Ok(is_unverified.then_some(UnverifiedData { ids, stamp_copy }))
    }

    /// Returns the data if it was moved or copied here together with its home. The stamp, which
    /// says whose data the home has, and the log agree then, but the peer URLs in the data
    /// directory's copy of the stamp are not this node's. `is_here` tells whether this node is
    /// reached at one of the given peer URLs.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if a stamp cannot be read.
    pub fn find_moved_data(
        &self,
        is_here: impl Fn(&[String]) -> bool,
    ) -> Result<Option<UnverifiedData>, HomeError> {
        let (home_stamp, stamp_copy) =
            (self.read_stamp()?, ignore_corrupt_stamp(self.read_stamp_copy())?);
        let Some(stamp_copy) = stamp_copy.filter(|it| Some(it.stamp) == home_stamp) else {
            return Ok(None);
        };
        let Ok(Some(ids)) = self.log_ids() else { return Ok(None) };
        let is_elsewhere = !stamp_copy.peer_urls.is_empty() && !is_here(&stamp_copy.peer_urls);
        let is_moved = is_elsewhere && is_stamp_of(&stamp_copy.stamp, &ids);
        Ok(is_moved.then_some(UnverifiedData { ids, stamp_copy: Some(stamp_copy) }))
    }

    /// Gives a layout to a data directory without files of an engine. An existing `member/quorate` stays, because a
    /// person may have moved data aside in it.
    pub(crate) fn begin_layout(&self, _lock: &HomeLock, layout: Layout) -> Result<(), HomeError> {
        if layout == Layout::Top && Layout::of(&self.data) == Layout::Top {
            return Ok(());
        }
        self.remove_top_stamp_copy()?;
        Layout::Member.create(&self.data).map(drop)
    }

    pub(crate) fn remove_top_stamp_copy(&self) -> Result<(), HomeError> {
        let path = self.data.join(STAMP_COPY_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error("remove", &path)),
        }
    }

    /// Writes a copy of the stamp, which says whose data this is, into the data directory, with the
    /// member's peer URLs. By this copy, data that was moved here from elsewhere is recognised.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_stamp_copy(
        &self,
        _lock: &HomeLock,
        stamp: &Stamp,
        peer_urls: &[String],
    ) -> Result<(), HomeError> {
        let stamp_copy = StampCopy { stamp: *stamp, peer_urls: peer_urls.to_owned() };
        write_json(&self.engine_dir(), STAMP_COPY_FILE, &stamp_copy)
    }

    /// Whether the data directory has only the copy of the stamp (`quorate-stamp.json`), apart from
    /// files of other programs. That is so if the first start ended before the engine wrote
    /// anything. The member has then never sent a message.
    pub fn has_only_stamp(&self) -> bool {
        let is_only_file = || {
            let entries = fs::read_dir(self.data_dir())?;
            let mut names: Vec<_> =
                entries.map(|e| e.map(|e| e.file_name())).collect::<io::Result<_>>()?;
            names.retain(|it| !is_unrelated_file(it));
            io::Result::Ok(names == [STAMP_COPY_FILE])
        };
        // A directory that cannot be listed may have other files.
        is_only_file().unwrap_or(false)
    }

    /// Reads the copy of the stamp, which says whose data this is, from the data directory. Returns
    /// it without the member's peer URLs.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_stamp_in_data_dir(&self) -> Result<Option<Stamp>, HomeError> {
        Ok(self.read_stamp_copy()?.map(|it| it.stamp))
    }

    /// Reads the copy of the stamp, which says whose data this is, from the data directory. Returns
    /// it with the member's peer URLs.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_stamp_copy(&self) -> Result<Option<StampCopy>, HomeError> {
        read_json(&self.engine_dir().join(STAMP_COPY_FILE))
    }
}

/// Whether a stamp, which says whose data this should be, matches the IDs in the log. The
/// *incarnation*, a random number that each new data directory gets, is only compared if the log
/// has one, because etcd's log has none.
fn is_stamp_of(stamp: &Stamp, ids: &DataIds) -> bool {
    (stamp.member, stamp.cluster) == (ids.member, ids.cluster)
        && ids.incarnation.is_none_or(|it| it == stamp.incarnation)
}

/// Whether the copy of the stamp in a data directory can be read, and matches these IDs.
pub(crate) fn has_stamp_of(data: &Path, ids: &DataIds) -> bool {
    let copy = read_json::<StampCopy>(&engine_dir(data).join(STAMP_COPY_FILE));
    copy.ok().flatten().is_some_and(|it| is_stamp_of(&it.stamp, ids))
}

/// The files and directories in a data directory that belong to the engine or to `quorate`.
pub(super) fn engine_files(data: &Path) -> Result<Vec<PathBuf>, HomeError> {
    list_entries(data, |name| !is_unrelated_file(name))
}

/// The files that other programs or people keep in a data directory, without hidden ones.
pub(super) fn unrelated_files(data: &Path) -> Result<Vec<PathBuf>, HomeError> {
    list_entries(data, |name| is_unrelated_file(name) && !is_hidden_or_system_file(name))
}

fn list_entries(
    data: &Path,
    is_wanted: impl Fn(&OsStr) -> bool,
) -> Result<Vec<PathBuf>, HomeError> {
    let entries = match fs::read_dir(data) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.map_err(io_error("list", data))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(io_error("list", data))?;
        if is_wanted(&entry.file_name()) {
            found.push(entry.path());
        }
    }
    Ok(found)
}

/// Looks for a member's data near a data directory that has none itself: somebody may have named
/// the directory one level too high or too low. Starting an empty member there would look as if all
/// keys were lost. Returns where the data is, in words.
fn find_misplaced_data(data: &Path) -> Result<Option<String>, HomeError> {
    for path in unrelated_files(data)? {
        let is_named = |name: &str| path.file_name().is_some_and(|it| it == name);
        let is_segment = path.extension().is_some_and(|it| it == "wal");
        let is_dir = path.is_dir();
        if is_segment
            || is_dir && (is_named("wal") || is_named("snap"))
            || !is_dir && is_named("db")
        {
            return Ok(Some(format!(
                "{} lies within a member's data directory, which is one further up",
                data.display()
            )));
        }
        // A directory that cannot be read may have a member's data too.
        if is_dir && !matches!(data::read_ids(&path), Ok(None)) {
            return Ok(Some(format!("the data of a member lies in {}", path.display())));
        }
    }
    Ok(None)
}

/// Treats a stamp, which says whose data this is, as missing if it cannot be parsed.
pub(super) fn ignore_corrupt_stamp<T>(
    stamp: Result<Option<T>, HomeError>,
) -> Result<Option<T>, HomeError> {
    match stamp {
        Err(HomeError::Corrupt { .. }) => Ok(None),
        other => other,
    }
}

/// Whether a data directory has files of an engine. `quorate-stamp.json` does not count, and
/// neither do directories without files, because etcd creates those before anything else. The same
/// holds for the guards of [`Layout::Member`].
pub(super) fn has_engine_files(data: &Path) -> Result<bool, HomeError> {
    let mut parts = engine_files(data)?;
    if Layout::of(data) == Layout::Member {
        let member = data.join("member");
        if data.join(ETCD_DATABASE).is_file() || crate::wal::has_segments(&member).unwrap_or(true) {
            return Ok(true);
        }
        parts.retain(|it| *it != member);
        parts.extend(engine_files(&engine_dir(data))?);
    }
    for part in parts {
        if part.file_name().is_some_and(|it| it == STAMP_COPY_FILE) {
            continue;
        }
        if !part.is_dir() || contains_any_file(&part)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn contains_any_file(dir: &Path) -> Result<bool, HomeError> {
    for entry in fs::read_dir(dir).map_err(io_error("list", dir))? {
        let path = entry.map_err(io_error("list", dir))?.path();
        if !path.is_dir() || contains_any_file(&path)? {
            return Ok(true);
        }
    }
    Ok(false)
}
