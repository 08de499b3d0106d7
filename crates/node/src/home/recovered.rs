//! Turns a node's data into that of a new cluster, in which its member is the only voter
//! (safety 35).
//!
//! The new data is first written as a *draft*, and the old data stays as it is. The draft lies
//! inside the data directory, which may be the root of a volume, so that its files can be renamed
//! into place.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use quorate_cluster::{ClusterId, Disk, FoundingId, Incarnation, MemberId};
use quorate_engine::raft;

use super::Task;
use super::aside::move_engine_files;
use super::disk::{STAMP_COPY_FILE, engine_files};
use super::restored::sync_tree;
use super::stopped_member::suggest_salvage;
use super::{
    HomeError, HomeLock, Layout, NodeHome, STAMP_FILE, Stamp, StampCopy, create_dirs, durable_file,
    engine_dir, io_error, read_json, write_json,
};
use crate::data::{DataIds, EngineKind};
use crate::{data, wal};

impl NodeHome {
    fn draft_dir(&self) -> PathBuf {
        self.inner_aside_dir().with_file_name("recovered")
    }

    pub(super) fn has_recovery_draft(&self) -> bool {
        self.draft_dir().join(STAMP_FILE).exists()
    }

    /// Writes the draft for this new cluster. It is durable when this returns. This blocks the
    /// thread while it copies files.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the data is not the node's own, is in use or damaged, or if the disk
    /// has no room for a copy. There is no draft then.
    pub async fn write_recovery_draft(
        &self,
        lock: &HomeLock,
        cluster: ClusterId,
        founding: FoundingId,
    ) -> Result<(), HomeError> {
        if let Some(result) =
            self.delegate(|| Task::WriteRecoveryDraft(cluster, founding), Some(lock))
        {
            return result;
        }
        let refuse = |why: String| io_error("recover from", &self.data)(io::Error::other(why));
        self.delete_recovery_draft()?;
        let (Disk::Holds(_), Some(old)) = (self.disk(), self.read_stamp_copy()?) else {
            return Err(refuse("it is not the data of this node's member".to_owned()));
        };
        if !lock.lock_data(self)? {
            return Err(refuse("another process uses it".to_owned()));
        }
        let draft = self.draft_dir();
        if let Err(error) = copy_data(&self.data, &draft, cluster).await {
            self.delete_recovery_draft()?;
            if error.kind() == io::ErrorKind::StorageFull {
                let mebibytes = self.data_bytes()?.div_ceil(1 << 20);
                return Err(refuse(format!("a copy needs {mebibytes} MiB; make room on its disk")));
            }
            return Err(io_error("recover from", &self.data)(error));
        }
        let stamp = Stamp::new(cluster, old.stamp.member, old.stamp.incarnation, Some(founding));
        write_json(&engine_dir(&draft), STAMP_COPY_FILE, &StampCopy { stamp, ..old })?;
        write_json(&draft, STAMP_FILE, &stamp)
    }

    /// Makes room for a draft that is restored from a snapshot, and returns its path. The directory
    /// itself is left to the restore, because `etcdctl` refuses one that exists.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the node's data is in use, or could not be set aside later.
    pub(crate) fn empty_recovery_draft(&self, lock: &HomeLock) -> Result<PathBuf, HomeError> {
        let refuse = |why: String| io_error("replace", &self.data)(io::Error::other(why));
        if let Disk::Foreign(why) | Disk::Unknown(why) = self.disk() {
            return Err(refuse(format!("{why}; move it away, or recover on another host")));
        }
        if !self.data.is_dir() {
            self.create_data_dir()?;
        }
        if !lock.lock_data(self)? {
            return Err(refuse("another process uses it".to_owned()));
        }
        self.delete_recovery_draft()?;
        let draft = self.draft_dir();
        let parent = draft.parent().unwrap_or(&self.data);
        create_dirs(parent).map_err(io_error("create", parent))?;
        Ok(draft)
    }

    /// Makes a restored draft durable, and marks it as the data of the member in `stamp`.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub(crate) fn complete_recovery_draft(
        &self,
        stamp: &Stamp,
        peer_urls: &[String],
    ) -> Result<(), HomeError> {
        let draft = self.draft_dir();
        // etcdutl does not sync all that it writes.
        sync_tree(&draft).map_err(io_error("sync", &draft))?;
        durable_file::sync_dir(draft.parent().unwrap_or(&self.data))?;
        let copy = StampCopy { stamp: *stamp, peer_urls: peer_urls.to_owned() };
        write_json(&draft, STAMP_COPY_FILE, &copy)?;
        write_json(&draft, STAMP_FILE, stamp)
    }

    /// Gives this empty home a copy of a stopped member's data, as a cluster in which that member
    /// is the only voter. Returns the member. This blocks the thread while it copies files.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`] if the data is in use or damaged, or if the disk has no room for a copy.
    pub async fn copy_as_only_member(&self, source: &Path) -> Result<MemberId, HomeError> {
        let failed = |error| io_error("copy", source)(error);
        let lock = self.lock_stopped_member(source)?;
        let cluster = ClusterId(getrandom::u64().map_err(|it| failed(it.into()))?);
        let ids = copy_data(source, &self.data, cluster).await.map_err(failed)?;
        let stamp =
            Stamp::new(cluster, ids.member, ids.incarnation.unwrap_or(Incarnation(0)), None);
        self.write_stamp(&lock, &stamp)?;
        self.write_stamp_copy(&lock, &stamp, &[])?;
        Ok(ids.member)
    }

    /// Locks this home, and the data directory of another member.
    pub(super) fn lock_stopped_member(&self, data: &Path) -> Result<HomeLock, HomeError> {
        let why = "a member uses it; stop that member first";
        let in_use = || io_error("copy", data)(io::Error::other(why));
        let lock = self.try_lock()?.ok_or_else(in_use)?;
        if lock.lock_data(&self.clone().with_data(data))? { Ok(lock) } else { Err(in_use()) }
    }

    /// Deletes the draft, if there is one.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn delete_recovery_draft(&self) -> Result<(), HomeError> {
        if let Some(result) = self.delegate(|| Task::DeleteRecoveryDraft, None) {
            return result;
        }
        let draft = self.draft_dir();
        match fs::remove_dir_all(&draft) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map_err(io_error("delete", &draft)),
        }
    }

    /// Makes the node a part of a recovered cluster. Its old data is set aside, and if it has a
    /// draft for that cluster, the draft takes its place. After an interruption, this is called
    /// again and continues.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the data is in use, or cannot be read or moved.
    pub fn switch_to_cluster(&self, lock: &HomeLock, cluster: ClusterId) -> Result<(), HomeError> {
        if let Some(result) = self.delegate(|| Task::SwitchToCluster(cluster), Some(lock)) {
            return result;
        }
        if !lock.lock_data(self)? {
            let in_use = io::Error::other("another process uses it; stop that process");
            return Err(io_error("set aside", &self.data)(in_use));
        }
        // How the last process has ended says nothing about a member of the new cluster.
        self.remove_file("state.json")?;
        self.clear_promise(lock)?;
        let draft = self.draft_dir();
        let stamp: Option<Stamp> = read_json(&draft.join(STAMP_FILE))?;
        if let Some(stamp) = stamp.filter(|it| it.cluster == cluster) {
            // The copy of the stamp is the first file that leaves the draft.
            let dir = engine_dir(&draft);
            let is_draft_whole = engine_files(&dir)?.contains(&dir.join(STAMP_COPY_FILE));
            if is_draft_whole {
                self.move_any_data_files(stamp.member)?;
            }
            self.write_stamp(lock, &stamp)?;
            move_engine_files(&draft, &self.data)?;
            return self.delete_recovery_draft();
        }
        match self.disk() {
            Disk::Holds(owner) if owner.cluster == cluster => Ok(()),
            _ => self.set_any_data_aside(lock),
        }
    }

    /// Sets the data aside, whichever member of an ended cluster it belongs to.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the data cannot be read or moved.
    pub fn set_any_data_aside(&self, lock: &HomeLock) -> Result<(), HomeError> {
        if let Some(result) = self.delegate(|| Task::SetAnyDataAside, Some(lock)) {
            return result;
        }
        match self.disk() {
            Disk::Holds(owner) | Disk::Stale { log: owner } | Disk::Damaged { stamp: owner } => {
                self.set_aside(lock, owner.member).map(drop)
            }
            Disk::Empty => self.clear_stamp(lock),
            // Such data is never moved. The planner reports it when the node is to join.
            Disk::Foreign(_) => Ok(()),
            Disk::Unknown(why) => Err(io_error("read", &self.data)(io::Error::other(why))),
        }
    }
}

async fn copy_data(from: &Path, to: &Path, cluster: ClusterId) -> io::Result<DataIds> {
    let ids = data::read_ids(from).map_err(io::Error::other)?.ok_or(io::ErrorKind::NotFound)?;
    match ids.engine {
        EngineKind::Embedded => {
            let to = &Layout::of(from).create(to).map_err(home_error_to_io)?;
            let from = &engine_dir(from);
            copy_dir(&from.join("store"), &to.join("store"), |_| true).map_err(suggest_salvage)?;
            raft::copy_for_new_cluster(from, to, cluster).await.map_err(suggest_salvage)?;
        }
        EngineKind::Upstream => {
            copy_dir(&from.join("member/snap"), &to.join("member/snap"), |_| true)?;
            create_dirs(&wal::wal_dir(to))?;
            wal::copy_for_new_cluster(from, to, cluster)?;
            File::open(wal::wal_dir(to))?.sync_all()?;
        }
    }
    Ok(ids)
}

/// Keeps the kind of the error, which shows a full disk.
fn home_error_to_io(error: HomeError) -> io::Error {
    match error {
        HomeError::Io { source, .. } => source,
        other => io::Error::other(other),
    }
}

/// Copies a directory with the files that are wanted. The copy is durable when this returns.
pub(super) fn copy_dir(from: &Path, to: &Path, is_wanted: fn(&Path) -> bool) -> io::Result<()> {
    create_dirs(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &target, is_wanted)?;
        } else if is_wanted(&target) {
            // Most files of sled are empty, and each sync would wait for the disk.
            if fs::copy(entry.path(), &target)? > 0 {
                File::open(target)?.sync_all()?;
            }
        }
    }
    File::open(to)?.sync_all()
}
