//! The home directory of one node: its lock, its state, its data and the stamp that says whose data
//! it is, and older data that was set aside (renamed and kept).
//!
//! ```text
//! HOME/NODE/config.env   the configuration with which the node was last started
//! HOME/NODE/state.json   the processes of the node, and how it ended
//! HOME/NODE/member.json  the stamp, which says whose data this is; data/ has a copy of it
//! HOME/NODE/promise.json the new cluster that the node has agreed to start, until its engine runs
//! HOME/NODE/quota-alarm.json the member's ID while it has an alarm to end, under the name `etcd`
//! HOME/NODE/data/        the engine's data; mode 0700
//! HOME/NODE/data-dir     a link to the data of an adopted etcd, in the place of data/
//! HOME/NODE/service.json the unit and the user of an adopted or released etcd
//! HOME/NODE/lock         a file lock (flock) that the engine inherits
//! HOME/NODE/aside/       data of former members, each in a directory ID-TIME
//! HOME/NODE/log          the node's log; older lines are in log.1
//! ```
//!
//! Nothing here deletes the data in `data/`; it is renamed into `aside/`. That requires the lock,
//! and only happens if the data belongs to the member that the caller names. The directories in
//! `aside/` are deleted when the caller asks for it. Data that cannot be read counts as unknown,
//! never as empty.

mod as_member;
mod aside;
mod conversion;
mod disk;
mod durable_file;
mod first_start;
mod guard;
mod layout;
mod location;
mod lock;
mod log_end;
mod log_file;
mod owner;
mod process;
mod prune;
mod recovered;
mod restored;
mod service;
mod state;
mod stopped_member;
mod volume;

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) use self::first_start::has_unused_log;
pub(crate) use as_member::Task;
pub use as_member::{MemberCommand, do_task_as_member, set_member_command};
pub use aside::SetAside;
pub(super) use aside::move_engine_files;
pub use conversion::ConversionError;
pub use disk::UnverifiedData;
pub(super) use disk::{STAMP_COPY_FILE, has_stamp_of};
pub(super) use durable_file::sync_dir;
pub use durable_file::{create_dirs, read_json, replace_file, write_json, write_text};
pub(super) use guard::{find_missing_guards, has_guard, write_guard};
pub use layout::{Layout, engine_dir};
pub(super) use layout::{check_layout, check_member_dir_movable};
pub(super) use lock::ETCD_DATABASE;
pub use lock::{HomeLock, LockHolder};
pub use log_file::{LogFile, MAX_LOG_BYTES};
pub use owner::{User, change_owner};
pub use process::ProcessRef;
pub use prune::Retention;
use quorate_cluster::{FoundingId, MemberId, with_causes};
pub use quorate_cluster::{NodeLog, NodePhase};
pub(super) use restored::sync_tree;
pub use service::{Service, ServiceConfigFile, ServiceFormat, ServiceState};
pub use state::{NodeState, Stamp, StampCopy};
pub use stopped_member::StoppedMember;

const STAMP_FILE: &str = "member.json";
const PROMISE_FILE: &str = "promise.json";
/// The name of a file that reserves disk space. It is deleted if `state.json` has to be written
/// when the file system is full.
const SPARE_FILE: &str = ".spare";

/// Why a node's home could not be used.
#[derive(Debug, thiserror::Error)]
pub enum HomeError {
    /// The file system refused; check the path and its permissions.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried, such as `read`.
        action: &'static str,
        /// The path on which it was tried.
        path: PathBuf,
        /// The file system's own error.
        source: io::Error,
    },
    /// A file of `quorate` cannot be understood; it is left as it is. Restore it, or set the whole
    /// home aside by hand.
    #[error("{} cannot be understood", path.display())]
    Corrupt {
        /// The file that cannot be understood.
        path: PathBuf,
        /// Where reading it failed.
        source: serde_json::Error,
    },
    /// The data belongs to another member than the caller expected. The caller has decided on
    /// outdated information, and has to decide again.
    #[error("{} holds the data of {found}, not of member {expected}: left alone", path.display())]
    OtherMember {
        /// The data directory.
        path: PathBuf,
        /// The member whose data was expected.
        expected: MemberId,
        /// What is there instead, in words.
        found: String,
    },
    /// No data was set aside under that name. `quorate aside list` shows the existing names.
    #[error("{} has no set-aside {name}", path.display())]
    NoSuchAside {
        /// The directory to which data is set aside.
        path: PathBuf,
        /// The name that was asked for.
        name: String,
    },
    /// An error that a child process or a reader of the data has described.
    #[error("{text}")]
    Described {
        /// What has failed, with its cause.
        text: String,
        /// Whether that is a full disk.
        is_disk_full: bool,
    },
}

impl HomeError {
    /// Whether the file system is full, or the user's quota on it is used up.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, HomeError::Io { source, .. }
            if matches!(source.kind(), StorageFull | QuotaExceeded))
            || matches!(self, HomeError::Described { is_disk_full: true, .. })
    }

    pub(crate) fn described(error: &dyn std::error::Error) -> HomeError {
        HomeError::Described { text: with_causes(error), is_disk_full: false }
    }

    /// Whether the user lacks the permission for what was tried.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, HomeError::Io { source, .. }
            if source.kind() == io::ErrorKind::PermissionDenied)
    }
}

pub(super) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> HomeError {
    let path = path.to_owned();
    move |source| HomeError::Io { action, path, source }
}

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

    /// The same home, but with its data in another directory.
    #[must_use]
    pub fn with_data(self, data: impl Into<PathBuf>) -> Self {
        NodeHome { data: location::canonical_path(&data.into()), ..self }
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
        engine_dir(&self.data)
    }

    /// The disk space that the engine's data takes, in bytes.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn data_bytes(&self) -> Result<u64, HomeError> {
        durable_file::disk_usage_bytes(&self.data)
    }

    /// The file to which both the node and its engine log.
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The file with the configuration with which the node was last started.
    pub fn config_env_path(&self) -> PathBuf {
        self.dir.join("config.env")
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
        use std::os::unix::fs::PermissionsExt;
        // An adopted etcd runs as another user, who has to pass through the directories above.
        if let (Some(_), Some(parent)) = (self.read_service()?, self.data.parent()) {
            durable_file::create_dirs_with_mode(parent, 0o755)
                .map_err(io_error("create", parent))?;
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
    fn sync_data_dir_entry(&self) -> Result<(), HomeError> {
        match durable_file::sync_dir(self.data.parent().unwrap_or(&self.dir)) {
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
        write_text(&self.dir, "config.env", text)
    }

    /// The state that `quorate node` wrote last: which processes run here, or ran last. `None` if
    /// it never ran.
    ///
    /// # Errors
    ///
    /// [`HomeError`] if the file exists and cannot be read.
    pub fn read_state(&self) -> Result<Option<NodeState>, HomeError> {
        read_json(&self.dir.join("state.json"))
    }

    /// Writes the node's state. Because the state has to say that the disk is full, this has to
    /// work then too. So if there is no space left, a spare file is deleted first.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn write_state(&self, state: &NodeState) -> Result<(), HomeError> {
        let spare = self.dir.join(SPARE_FILE);
        let write = || write_json(&self.dir, "state.json", state);
        let mut result = write();
        if result.as_ref().is_err_and(HomeError::is_disk_full) && fs::remove_file(&spare).is_ok() {
            result = write();
        }
        // The space of the replaced state file is free now, so the spare file can be created again.
        durable_file::create_spare_file(&spare);
        result
    }

    /// The bytes that can still be written on the file system of the data directory, or of its
    /// nearest existing parent.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`].
    pub fn free_bytes(&self) -> Result<u64, HomeError> {
        let nearest_existing = self.data.ancestors().find(|it| it.exists()).unwrap_or(&self.dir);
        let stat = rustix::fs::statvfs(nearest_existing)
            .map_err(|error| io_error("measure", nearest_existing)(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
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
        self.remove_file("state.json")?;
        // This is last, because the directory counts as a node as long as this file exists.
        self.remove_file("config.env")
    }

    fn remove_file(&self, name: &str) -> Result<(), HomeError> {
        let path = self.dir.join(name);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &path)(e)),
            _ => durable_file::sync_dir(&self.dir),
        }
    }
}

/// Creates a directory that only its owner may enter, and makes its entry in the parent directory
/// durable.
fn create_dir(dir: &Path) -> Result<(), HomeError> {
    durable_file::create_dirs(dir).map_err(io_error("create", dir))
}
