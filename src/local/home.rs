//! The home of a cluster on one machine: the directory with all files of the cluster and its nodes.
//!
//! ```text
//! HOME/cluster.json      the record: how the cluster was founded, which members were replaced,
//!                        which requests are open, and the ports of the nodes
//! HOME/up.lock           locked by the one `quorate up` that may change this home
//! HOME/up.json           what that `up` is doing, for `quorate status`
//! HOME/up.requests/NODE  a request to replace NODE's member, until `up` has recorded it
//! HOME/.gitignore        keeps git away from the keys; `own_files` has the names of all files
//! HOME/NODE/             the home of one node (see node::home)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_cluster::spec::NodePorts;
use quorate_cluster::{ClusterId, ClusterRecord, Exit, NodeName, ReplaceRequest, Timestamp};
use quorate_node::home::{NodeHome, ProcessRef, create_dirs};
use quorate_plan::report::ProblemView;
use serde::{Deserialize, Serialize};

use super::lock::UpLock;

/// The version of the format of `cluster.json`. A file with a higher version is refused.
const RECORD_FORMAT_VERSION: u32 = 1;

/// Why a cluster's home directory could not be read, written or locked.
#[derive(Debug, thiserror::Error)]
pub enum ClusterHomeError {
    /// The file system refused an operation; check the path and its permissions.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried, as a verb for the message, such as `read`.
        action: &'static str,
        /// The file or directory on which it was tried.
        path: PathBuf,
        /// The file system's own error.
        source: io::Error,
    },
    /// A file of the home is damaged, and nothing was changed. Restore the file from a backup, or
    /// move the home away.
    #[error("{} cannot be understood; nothing was changed", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Where parsing it failed.
        source: serde_json::Error,
    },
    /// The home was written by a later version of Quorate; use that version.
    #[error("{} has format {found}, and this quorate knows {RECORD_FORMAT_VERSION}: use the newer one", path.display())]
    Newer {
        /// The file with the newer format.
        path: PathBuf,
        /// The version of that format.
        found: u32,
    },
    /// The directory for a new home has a file of the user, which Quorate would replace.
    #[error("{} exists, and a cluster's home needs that name; choose another directory with --home", path.display())]
    Occupied {
        /// The user's file.
        path: PathBuf,
    },
    /// Another `quorate up` has locked this home; stop it first, or let it do the work.
    #[error("{} is held by another `quorate up`{}", home.display(), holder_text(*holder))]
    Held {
        /// The home directory that is locked.
        home: PathBuf,
        /// The pid of the `quorate up` that has the lock, if it could be read.
        holder: Option<u32>,
    },
    /// The home was deleted, moved or created again since it was locked. What is at its path now
    /// must not be changed, because it may belong to another `quorate up`.
    #[error("{} {how}", home.display())]
    Lost {
        /// The path at which the home directory was.
        home: PathBuf,
        /// What has happened to the directory, for the message.
        how: &'static str,
    },
}

fn holder_text(holder: Option<u32>) -> String {
    holder.map_or_else(String::new, |pid| format!(" (pid {pid}); stop it with: kill {pid}"))
}

/// The content of `cluster.json`: what `quorate up` has to remember of the cluster when it
/// restarts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecordFile {
    format: u32,
    /// The cluster's name. A spec with another name is refused in this home.
    pub name: String,
    /// The cluster token. A spec with another token is refused in this home.
    pub token: String,
    /// The ports chosen for the nodes of a spec with `replicas`; they stay the same for as long as
    /// the home exists.
    #[serde(default)]
    pub ports: BTreeMap<NodeName, NodePorts>,
    /// The last recovery from a lost quorum, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryRecord>,
    /// How the cluster was founded, which members were replaced lately, and which requests are
    /// open.
    #[serde(flatten)]
    pub record: ClusterRecord,
}

/// A recovery of a cluster on one machine. Until its founding succeeds, that starts from a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryRecord {
    /// Counts the recoveries of this home, from 1.
    pub number: u32,
    /// The former cluster, until all of its data is set aside.
    pub ended_cluster: Option<ClusterId>,
    /// The founding of the former cluster, whose defaults the next one gets. 0.4 did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_founding: Option<quorate_cluster::FoundingId>,
    /// The default quota of the former cluster, if that was restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_quota_bytes: Option<u64>,
}

impl RecordFile {
    /// The content for a cluster that has not been founded yet.
    pub fn new(name: &str, token: &str) -> Self {
        RecordFile {
            format: RECORD_FORMAT_VERSION,
            name: name.to_owned(),
            token: token.to_owned(),
            ports: BTreeMap::new(),
            recovery: None,
            record: ClusterRecord::default(),
        }
    }
}

/// The content of `up.json`: what a `quorate up` is doing, for other commands to show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is independent of the others")]
pub struct UpState {
    /// The process of this `quorate up`.
    pub process: ProcessRef,
    /// The last step that `quorate up` has planned, as a sentence.
    pub step: String,
    /// When this content of `up.json` was written.
    pub since: Timestamp,
    /// Why `quorate up` does not follow the cluster file at present, for example because the file
    /// is invalid; `None` if it does (safety 21).
    pub spec_problem: Option<String>,
    /// The last exit of each node that could not write it into its own home.
    #[serde(default, rename = "ends")]
    pub unreported_exits: BTreeMap<NodeName, Exit>,
    /// Whether it has waited so long for a quorum that it accepts a recovery.
    #[serde(default)]
    pub is_outage_lasting: bool,
    /// Whether a quorum has answered in its last turn. Former releases did not write it.
    #[serde(default)]
    pub has_quorum: bool,
    /// Whether its last step needs a person.
    #[serde(default)]
    pub is_blocked: bool,
    /// The reason of that step, such as `RecoveryRequired`. Former releases did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_reason: Option<String>,
    /// That step as a problem. Former releases did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<ProblemView>,
    /// What it has found of its own work: lasting failures, and a standstill.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_problems: Vec<ProblemView>,
    /// Since when it has seen each unhealthy node as unhealthy.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub away_since: BTreeMap<NodeName, Timestamp>,
    /// Whether it has found that kube-apiserver uses a cluster with a retention.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_retention_beside_kubernetes: bool,
    /// The nodes whose disks it has found to be slow.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub slow_disks: BTreeSet<NodeName>,
    /// The options and the working directory with which it was started.
    #[serde(default, rename = "call")]
    pub invocation: UpInvocation,
}

/// How a `quorate up` was called, so that other commands can name the command that starts it again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UpInvocation {
    /// The working directory in which `quorate up` was called.
    pub folder: Option<PathBuf>,
    /// The cluster file that was given; `None` for the default cluster.
    pub file: Option<PathBuf>,
    /// The upstream etcd that the nodes run; `None` for the embedded engine.
    pub engine: Option<PathBuf>,
}

/// The home directory of a cluster. The value that [`ClusterHome::lock`] returns refuses to write
/// once the directory was deleted, moved or created again.
#[derive(Clone, Debug)]
pub struct ClusterHome {
    dir: PathBuf,
    lock: Option<UpLock>,
}

impl ClusterHome {
    /// The home at this path. Does not access the file system, so the directory need not exist.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        ClusterHome { dir: dir.into(), lock: None }
    }

    pub(super) fn with_lock(&self, lock: UpLock) -> Self {
        ClusterHome { dir: self.dir.clone(), lock: Some(lock) }
    }

    pub(super) fn held_lock(&self) -> Option<&UpLock> {
        self.lock.as_ref()
    }

    /// The path of the home directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The home directory of one of the cluster's nodes.
    pub fn node_home(&self, node: &NodeName) -> NodeHome {
        NodeHome::new(self.dir.join(&node.0))
    }

    /// Creates the directory. Only its owner can read it, because it will hold the cluster's data.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`], [`ClusterHomeError::Occupied`].
    pub fn create(&self) -> Result<(), ClusterHomeError> {
        self.check_no_file_in_the_way()?;
        create_dirs(&self.dir).map_err(io_error("create", &self.dir))?;
        self.hide_from_git(std::iter::empty());
        Ok(())
    }

    /// Reads `cluster.json`; `None` if there is no such file.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError`]. A record that cannot be read is an error and never an empty record
    /// (safety 4).
    pub fn read_record(&self) -> Result<Option<RecordFile>, ClusterHomeError> {
        let file: Option<RecordFile> = read_json(&self.dir.join("cluster.json"))?;
        match file {
            Some(f) if f.format > RECORD_FORMAT_VERSION => Err(ClusterHomeError::Newer {
                path: self.dir.join("cluster.json"),
                found: f.format,
            }),
            other => Ok(other),
        }
    }

    /// Writes `cluster.json`. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`]; the previous record is then still complete.
    pub fn write_record(&self, file: &RecordFile) -> Result<(), ClusterHomeError> {
        self.check_lock()?;
        write_json(&self.dir, "cluster.json", file)
    }

    /// What the `quorate up` of this home last wrote about itself; `None` if none runs.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError`], if the file exists and cannot be read.
    pub fn read_up_state(&self) -> Result<Option<UpState>, ClusterHomeError> {
        let state: Option<UpState> = read_json(&self.dir.join("up.json"))?;
        Ok(state.filter(|s| s.process.is_alive() && self.may_be_locked_by(&s.process)))
    }

    /// How `quorate up` was last called on this home, whether it still runs or not; `None` if that
    /// is unknown.
    pub fn last_invocation(&self) -> Option<UpInvocation> {
        let state: Option<UpState> = read_json(&self.dir.join("up.json")).ok()?;
        state.map(|state| state.invocation)
    }

    /// Writes what this `quorate up` is doing, for other commands to show.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`].
    pub fn write_up_state(&self, state: &UpState) -> Result<(), ClusterHomeError> {
        self.check_lock()?;
        write_json(&self.dir, "up.json", state)
    }

    /// The nodes that have a home directory here: all that were ever started, except those that
    /// were forgotten after the spec had dropped them.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`] if the directory cannot be listed, because that does not mean that
    /// there are no nodes.
    pub fn nodes(&self) -> Result<Vec<NodeName>, ClusterHomeError> {
        let mut nodes = Vec::new();
        let entries = match fs::read_dir(&self.dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(nodes),
            other => other.map_err(io_error("list", &self.dir))?,
        };
        for entry in entries {
            let entry = entry.map_err(io_error("list", &self.dir))?;
            let config = entry.path().join("config.env");
            // The home also has plain files, which cannot contain a configuration. A directory that
            // cannot be read counts as a node in an unknown state, so that the other nodes can
            // still be managed.
            let is_node = entry.path().is_dir() && config.try_exists().unwrap_or(true);
            if is_node && let Ok(name) = entry.file_name().into_string() {
                nodes.push(NodeName(name));
            }
        }
        nodes.sort();
        Ok(nodes)
    }

    /// Writes a request to replace the member of `node`, for `quorate up` to carry out.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`].
    pub fn write_replace_request(
        &self,
        node: &NodeName,
        request: &ReplaceRequest,
    ) -> Result<(), ClusterHomeError> {
        let dir = self.requests_dir();
        fs::create_dir_all(&dir).map_err(io_error("create", &dir))?;
        write_json(&dir, &node.0, request)
    }

    /// The requests to replace a node's member that `quorate up` has not recorded yet.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError`], if a request exists and cannot be read.
    pub fn pending_replace_requests(
        &self,
    ) -> Result<BTreeMap<NodeName, ReplaceRequest>, ClusterHomeError> {
        let mut found = BTreeMap::new();
        let dir = self.requests_dir();
        let entries = match fs::read_dir(&dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(found),
            other => other.map_err(io_error("list", &dir))?,
        };
        for entry in entries {
            let entry = entry.map_err(io_error("list", &dir))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // The name of a file that is still being written begins with a dot.
            if !name.starts_with('.')
                && let Some(request) = read_json(&entry.path())?
            {
                found.insert(NodeName(name), request);
            }
        }
        Ok(found)
    }

    /// Removes the request for a node, after it was written into `cluster.json`.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`].
    pub fn remove_replace_request(&self, node: &NodeName) -> Result<(), ClusterHomeError> {
        let path = self.requests_dir().join(&node.0);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &path)(e)),
            _ => Ok(()),
        }
    }

    /// Writes a text file in the home, completely or not at all.
    ///
    /// # Errors
    ///
    /// [`ClusterHomeError::Io`].
    pub fn write_text(&self, name: &str, text: &str) -> Result<(), ClusterHomeError> {
        self.check_lock()?;
        write_text(&self.dir, name, text)
    }

    fn requests_dir(&self) -> PathBuf {
        // The name of a node cannot contain a dot, so this directory is never taken for a node's
        // home.
        self.dir.join("up.requests")
    }
}

fn read_json<T: for<'de> Deserialize<'de>>(path: &Path) -> Result<Option<T>, ClusterHomeError> {
    let text = match fs::read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(io_error("read", path))?,
    };
    serde_json::from_str(&text)
        .map(Some)
        .map_err(|source| ClusterHomeError::Corrupt { path: path.to_owned(), source })
}

fn write_json<T: Serialize>(dir: &Path, name: &str, value: &T) -> Result<(), ClusterHomeError> {
    let mut text = serde_json::to_string_pretty(value)
        .map_err(|e| io_error("write", &dir.join(name))(io::Error::other(e)))?;
    text.push('\n');
    write_text(dir, name, &text)
}

/// Writes a new file, fsyncs it, renames it to `name` and fsyncs the directory, so that the file is
/// replaced completely or not at all.
fn write_text(dir: &Path, name: &str, text: &str) -> Result<(), ClusterHomeError> {
    let (path, new_path) = (dir.join(name), dir.join(format!(".{name}.new")));
    let write = || {
        let mut file = File::create(&new_path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new_path, &path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(io_error("write", &path))
}

/// Returns a function that turns a system's error into [`ClusterHomeError::Io`].
pub(super) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> ClusterHomeError {
    let path = path.to_owned();
    move |source| ClusterHomeError::Io { action, path, source }
}
