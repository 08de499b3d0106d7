//! [`NodeHome`]: the paths of a node's home, and its small files. The rest of this folder has its
//! lock, its owner, and the record of an etcd that is a service of its own.

mod location;
mod lock;
mod owner;
mod service;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_cluster::{DataVolume, FoundingId};

use self::location::{canonical_path, find_home_dir};
pub use self::lock::{HomeLock, LockHolder, lock_unused_data};
pub use self::owner::{User, change_owner};
pub use self::service::{Service, ServiceConfigFile, ServiceFormat, ServiceState};
use crate::data::{self, Layout, STAMP_COPY_FILE};
use crate::error::{HomeError, io_error};
use crate::files::{self, create_dir, read_json, sync_dir, write_json, write_text};
use crate::stamp::{STAMP_FILE, Stamp, StampCopy};
use crate::state::NodeState;

const CONFIG_FILE: &str = "config.env";
const STATE_FILE: &str = "state.json";
const PROMISE_FILE: &str = "promise.json";
/// The name of a file that reserves disk space. It is deleted if `state.json` has to be written
/// when the file system is full.
const SPARE_FILE: &str = ".spare";
const SPARE_FILE_BYTES: usize = 8192;

/// The paths of a node's home, which is the directory with its files, and of its data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHome {
    dir: PathBuf,
    data: PathBuf,
}

impl NodeHome {
    /// The home in this directory, with its data in `data/`, or where its link `data-dir` leads.
    /// The directory need not exist.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        NodeHome { data: dir.join("data"), dir }.with_linked_data()
    }

    /// The home of a data directory, for a node that is run without `quorate up`. Reads the file
    /// system and creates nothing.
    pub fn of_data_dir(data: &Path) -> Self {
        NodeHome { dir: find_home_dir(data), data: canonical_path(data) }
    }

    /// The home with exactly these paths, which another process has resolved.
    pub(crate) fn from_paths(dir: PathBuf, data: PathBuf) -> Self {
        NodeHome { dir, data }
    }

    /// The same home, but with its data in another directory.
    #[must_use]
    pub fn with_data(self, data: impl Into<PathBuf>) -> Self {
        NodeHome { data: canonical_path(&data.into()), ..self }
    }

    /// The directory of the home.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The engine's data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.data.clone()
    }

    /// The directory with the embedded engine's files, which depends on the [`Layout`].
    pub fn engine_dir(&self) -> PathBuf {
        data::engine_dir(&self.data)
    }

    /// Whether the home lies inside the data directory, and so is copied or lost together with the
    /// data.
    pub fn is_inside_data(&self) -> bool {
        canonical_path(&self.dir).starts_with(&self.data)
    }

    /// The file system of the data directory; `None` if it cannot be read or has no size.
    pub fn data_volume(&self) -> Option<DataVolume> {
        data::measure_volume(&self.data)
    }

    /// The disk space that the engine's data takes, in bytes.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn data_bytes(&self) -> Result<u64, HomeError> {
        files::disk_usage_bytes(&self.data)
    }

    /// The file to which both the node and its engine log.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The file with the configuration with which the node was last started.
    pub fn config_env_path(&self) -> PathBuf {
        self.dir.join(CONFIG_FILE)
    }

    /// The directory to which data is moved when it is set aside.
    pub fn aside_dir(&self) -> PathBuf {
        self.dir.join("aside")
    }

    /// Creates the home's directory, accessible to its owner only.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn create(&self) -> Result<(), HomeError> {
        create_dir(&self.dir)
    }

    /// Creates the engine's data directory, accessible to its owner only, as etcd requires.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn create_data_dir(&self) -> Result<(), HomeError> {
        // An adopted etcd runs as another user, who has to pass through the directories above.
        if let (Some(_), Some(parent)) = (self.read_service()?, self.data.parent()) {
            files::create_dirs_with_mode(parent, 0o755).map_err(io_error("create", parent))?;
        }
        create_dir(&self.data)?;

        let mode = fs::Permissions::from_mode(0o700);
        match fs::set_permissions(&self.data, mode) {
            // The data directory is the root of a volume that belongs to another user, and this
            // user may write there through its group.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                let data = self.data.display();
                tracing::warn!(%data, %error, "others may be able to read the data directory");
            }
            other => other.map_err(io_error("protect", &self.data))?,
        }

        self.sync_data_dir_entry()
    }

    /// Makes the data directory's entry in its parent directory durable. A user who may not read
    /// the parent cannot have created the entry, so that case is no error.
    pub(crate) fn sync_data_dir_entry(&self) -> Result<(), HomeError> {
        match sync_dir(self.data.parent().unwrap_or(&self.dir)) {
            Err(HomeError::Io { source, .. })
                if source.kind() == io::ErrorKind::PermissionDenied =>
            {
                Ok(())
            }
            other => other,
        }
    }

    /// Saves the configuration with which the node is about to be started.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_config_env(&self, text: &str) -> Result<(), HomeError> {
        write_text(&self.dir, CONFIG_FILE, text)
    }

    /// The state that `quorate node` wrote last: which processes run here, or ran last. `None` if
    /// it never ran.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_state(&self) -> Result<Option<NodeState>, HomeError> {
        read_json(&self.dir.join(STATE_FILE))
    }

    /// Writes the node's state. Because the state has to say that the disk is full, this has to
    /// work then too. So if there is no space left, a spare file is deleted first.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_state(&self, state: &NodeState) -> Result<(), HomeError> {
        let spare = self.dir.join(SPARE_FILE);
        let write = || write_json(&self.dir, STATE_FILE, state);

        let mut result = write();
        if result.as_ref().is_err_and(HomeError::is_disk_full) && fs::remove_file(&spare).is_ok() {
            result = write();
        }

        // The space of the replaced state file is free now, so the spare file can be created again.
        create_spare_file(&spare);
        result
    }

    /// Removes the node's state, so that nothing is known of how its last process has ended.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn clear_state(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        self.remove_file(STATE_FILE)
    }

    /// The bytes that can still be written on the file system of the data directory, or of its
    /// nearest existing parent.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn free_bytes(&self) -> Result<u64, HomeError> {
        let nearest_existing = self.data.ancestors().find(|dir| dir.exists());
        data::free_bytes(nearest_existing.unwrap_or(&self.dir))
    }

    /// Reads the stamp, which says whose data this home has. `None` if no member has run here yet.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the stamp exists and cannot be read. That must not be taken for "no stamp".
    pub fn read_stamp(&self) -> Result<Option<Stamp>, HomeError> {
        read_json(&self.dir.join(STAMP_FILE))
    }

    /// Writes the stamp, which says whose data this home has. This is done before a member's engine
    /// runs for the first time.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_stamp(&self, _lock: &HomeLock, stamp: &Stamp) -> Result<(), HomeError> {
        write_json(&self.dir, STAMP_FILE, stamp)
    }

    /// Removes the stamp, which says whose data this home has. The caller has made sure that there
    /// is no data, because no node starts from data without a stamp.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn clear_stamp(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        self.remove_file(STAMP_FILE)
    }

    /// Reads the copy of the stamp from the data directory, with the member's peer URLs.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_stamp_copy(&self) -> Result<Option<StampCopy>, HomeError> {
        read_json(&self.engine_dir().join(STAMP_COPY_FILE))
    }

    /// As [`NodeHome::read_stamp_copy`], without the peer URLs.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_stamp_in_data_dir(&self) -> Result<Option<Stamp>, HomeError> {
        Ok(self.read_stamp_copy()?.map(|copy| copy.stamp))
    }

    /// Writes a copy of the stamp into the data directory, with the member's peer URLs. By this
    /// copy, data that was moved here from elsewhere is recognised.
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
        let copy = StampCopy { stamp: *stamp, peer_urls: peer_urls.to_owned() };
        write_json(&self.engine_dir(), STAMP_COPY_FILE, &copy)
    }

    /// Removes the copy of the stamp that data in [`Layout::Top`] has left.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn remove_top_stamp_copy(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        let path = self.data.join(STAMP_COPY_FILE);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(io_error("remove", &path)),
        }
    }

    /// Whether the data directory has only the copy of the stamp, apart from files of other programs.
    /// That is so if the first start ended before the engine wrote anything. The member has then
    /// never sent a message.
    pub fn has_only_stamp(&self) -> bool {
        data::has_only_stamp_copy(&self.data)
    }

    /// Gives a layout to a data directory without files of an engine. An existing `member/quorate` stays,
    /// because a person may have moved data aside in it.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn begin_layout(&self, lock: &HomeLock, layout: Layout) -> Result<(), HomeError> {
        if layout == Layout::Top && Layout::of(&self.data) == Layout::Top {
            return Ok(());
        }

        self.remove_top_stamp_copy(lock)?;
        data::create_layout(&self.data, Layout::Member).map(drop)
    }

    /// The founding (the decision to create a cluster) to which this node has agreed, if its engine
    /// has not started since.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_promise(&self) -> Result<Option<FoundingId>, HomeError> {
        read_json(&self.dir.join(PROMISE_FILE))
    }

    /// Records that the node has agreed to take part in this founding, which is the creation of a
    /// cluster.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_promise(&self, _lock: &HomeLock, founding: FoundingId) -> Result<(), HomeError> {
        write_json(&self.dir, PROMISE_FILE, &founding)
    }

    /// Removes the record that the node has agreed to help create a cluster, because its engine
    /// starts or it joins an existing cluster. From now on, an empty data directory counts as lost
    /// data.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn clear_promise(&self, _lock: &HomeLock) -> Result<(), HomeError> {
        if self.dir.join(PROMISE_FILE).exists() { self.remove_file(PROMISE_FILE) } else { Ok(()) }
    }

    /// Removes the files by which this directory counts as a node of the cluster. The log and all
    /// data that was set aside are kept, so that the node's data can be restored.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn remove_node_files(&self, lock: &HomeLock) -> Result<(), HomeError> {
        self.clear_stamp(lock)?;
        self.clear_promise(lock)?;
        self.clear_state(lock)?;

        // This is last, because the directory counts as a node as long as this file exists.
        self.remove_file(CONFIG_FILE)
    }

    fn remove_file(&self, name: &str) -> Result<(), HomeError> {
        let path = self.dir.join(name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(io_error("remove", &path)(error))
            }
            _ => sync_dir(&self.dir),
        }
    }
}

/// Creates the file that reserves space for `state.json`, if there is space for it.
fn create_spare_file(path: &Path) {
    if fs::metadata(path).is_ok_and(|spare| spare.len() == SPARE_FILE_BYTES as u64) {
        return;
    }

    let write = || {
        let mut file = File::create(path)?;
        file.write_all(&[b'.'; SPARE_FILE_BYTES])?;
        file.sync_all()
    };
    if write().is_err() {
        // An incomplete spare file is deleted, because it takes space and reserves too little.
        let _ = fs::remove_file(path);
    }
}
