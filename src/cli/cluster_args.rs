//! Finds the cluster for which a command was called, and reads its cluster file. Most commands
//! begin with the functions of this module.
//!
//! The user names a cluster by its home (`--home`) or by its cluster file (`--file`). The home is
//! the directory with the data of the nodes. It also contains `cluster.json`, in which `quorate up`
//! records the founding, the replacements of members and the ports of the nodes.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use quorate_cluster::spec::EtcdCluster;
use quorate_cluster::{Wanted, spec, text};

use super::known_clusters::{self, KnownCluster};
use super::{BadInput, cluster_file, last_spec, next_command};
use crate::hosts::is_host_home;
use crate::local::home::{ClusterHome, RecordFile};
use crate::local::network;
use crate::local::process_discovery::{describe_processes, discover_processes_in, real_path};

/// The subdirectory of the current directory in which new homes are created.
pub(super) const HOMES_DIR: &str = ".quorate";
/// The name of the default cluster, which `quorate up` runs without a cluster file: three nodes on
/// loopback.
pub(super) const DEFAULT_CLUSTER_NAME: &str = "local";

/// The option `--home` of commands that read a cluster file.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct HomeArg {
    /// The cluster's home, the directory with the data of its nodes [default: the home that this
    /// cluster has already, else ./.quorate/CLUSTER]
    #[arg(long, value_name = "DIR")]
    pub(crate) home: Option<PathBuf>,
}

impl HomeArg {
    /// The home of the cluster that a cluster file describes. It is the first of these that
    /// applies:
    ///
    /// 1. the home that `--home` names;
    /// 2. `./.quorate/CLUSTER`, if a cluster was bootstrapped there;
    /// 3. the home of the same cluster elsewhere on this machine, if there is one;
    /// 4. `./.quorate/CLUSTER` as a new home.
    ///
    /// Returns an error if members already run from a copy of the home. Also returns an error if
    /// several homes could be meant, and the user has to name one with `--home`.
    pub(crate) fn find_home(&self, loaded: &LoadedSpec<'_>) -> anyhow::Result<ClusterHome> {
        let known = known_clusters::find_all();
        let home = if let Some(dir) = &self.home {
            cluster_home(dir)?
        } else {
            let default_home = default_home(&loaded.spec.metadata.name)?;
            // If no cluster was ever founded in the default home, the cluster may still have a home
            // elsewhere, which is then the right one.
            let path = real_path(default_home.dir());
            let is_default_in_use = match known.iter().find(|it| it.home.dir() == path) {
                Some(cluster) => cluster.is_founded,
                None => default_home.read_record()?.is_some() || !default_home.nodes()?.is_empty(),
            };
            let existing_home = if is_default_in_use {
                None
            } else {
                known_clusters::find_home(loaded, &known, &default_home)?
            };
            existing_home.unwrap_or(default_home)
        };
        known_clusters::refuse_copied_home(&home, &known, self.home.is_some())?;
        Ok(home)
    }

    /// The cluster file that `quorate up --home DIR` uses if the user does not name one with
    /// `--file`. It is the file that the previous `up` on this home used. If that file was deleted,
    /// it is the copy that `up` keeps in the home.
    ///
    /// `None` if `--home` was not given, if the directory contains no cluster, or if it contains
    /// the default cluster, which has no file.
    pub(crate) fn last_cluster_file(&self) -> anyhow::Result<Option<PathBuf>> {
        let Some(home) = self.home.as_deref().map(cluster_home).transpose()? else {
            return Ok(None);
        };
        let Some(record_file) = home.read_record()? else { return Ok(None) };
        let file = home.last_invocation().and_then(|it| it.file).filter(|it| it.is_file());
        let has_copy = record_file.name != DEFAULT_CLUSTER_NAME;
        Ok(file.or_else(|| has_copy.then(|| home.dir().join(last_spec::FILE_NAME))))
    }
}

/// The options `--home` and `--file` of commands for an existing cluster.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ClusterArg {
    /// The cluster's home, the directory with the data of its nodes [default: the only home below
    /// ./.quorate, or the home of the cluster that `quorate up` started from this directory, or
    /// that of this host's agent]
    #[arg(long, value_name = "DIR")]
    home: Option<PathBuf>,
    /// The cluster file that `quorate up` was started with; names the cluster instead of --home
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Whether the command changes the cluster. [`ClusterArg::for_changing_command`] says what that
    /// means.
    #[arg(skip)]
    is_for_changing_command: bool,
}

impl From<HomeArg> for ClusterArg {
    fn from(HomeArg { home }: HomeArg) -> Self {
        ClusterArg { home, file: None, is_for_changing_command: false }
    }
}

impl ClusterArg {
    /// The same options for a command that changes the cluster, such as `quorate down`.
    ///
    /// If the user names no cluster, such a command selects only a cluster that belongs to the
    /// current directory. A command that only reads may also select a cluster elsewhere, if it is
    /// the only one on this machine.
    #[must_use]
    pub(crate) fn for_changing_command(self) -> Self {
        ClusterArg { is_for_changing_command: true, ..self }
    }

    /// Whether the user named a cluster with `--home` or `--file`.
    pub(crate) fn is_given(&self) -> bool {
        self.home.is_some() || self.file.is_some()
    }

    /// The home of the selected cluster, and its `cluster.json`. An error if there is no such file.
    pub(crate) fn find_cluster(&self) -> anyhow::Result<(ClusterHome, RecordFile)> {
        read_record_file(self.find_home()?)
    }

    /// The home of the selected cluster. The directory may be missing, because a user can delete it
    /// while its members run.
    pub(crate) fn find_home(&self) -> anyhow::Result<ClusterHome> {
        if let Some(dir) = &self.home {
            return cluster_home(dir);
        }
        if let Some(file) = &self.file {
            return HomeArg { home: None }.find_home(&read_spec(Some(file))?);
        }
        let known = known_clusters::find_all();
        let current_dir = std::env::current_dir().context("cannot tell the current folder")?;
        let homes_dir = real_path(&current_dir.join(HOMES_DIR));
        let is_below_homes_dir = |it: &&KnownCluster| it.home.dir().parent() == Some(&homes_dir);
        let was_started_here =
            |it: &&KnownCluster| it.invocation.folder.as_ref() == Some(&current_dir);
        let select = |condition: &dyn Fn(&&KnownCluster) -> bool| {
            known.iter().filter(condition).collect::<Vec<_>>()
        };
        let mut selected = select(&is_below_homes_dir);
        if selected.is_empty() {
            selected = select(&was_started_here);
        }
        // The home of an agent belongs to the whole host, and not to a directory.
        if selected.is_empty() {
            selected = select(&|it| is_host_home(&it.home));
        }
        if selected.is_empty() && !self.is_for_changing_command {
            selected = select(&|_| true);
        }
        match selected.as_slice() {
            [one] => Ok(one.home.clone()),
            [] if known.is_empty() => Err(BadInput(format!(
                "no cluster lives below ./{HOMES_DIR}: start one with `quorate up`, or name its \
                 home with --home"
            ))
            .into()),
            [] => Err(ambiguous_cluster_error("no cluster belongs to this folder", &known)),
            _ => {
                Err(ambiguous_cluster_error("several clusters live here", selected.iter().copied()))
            }
        }
    }
}

/// The error that asks the user to name one of these clusters with `--home`. It begins with
/// `reason`, such as "several clusters live here".
fn ambiguous_cluster_error<'a>(
    reason: &str,
    clusters: impl IntoIterator<Item = &'a KnownCluster>,
) -> anyhow::Error {
    let homes = clusters.into_iter().map(|it| next_command::shell_quote(it.home.dir()));
    let homes = homes.collect::<Vec<_>>().join(", ");
    BadInput(format!("{reason}; name one with --home, as `quorate list` shows them: {homes}"))
        .into()
}

/// The home with this path, which is made absolute. The directory may be missing.
pub(super) fn cluster_home(dir: &Path) -> anyhow::Result<ClusterHome> {
    let dir = std::path::absolute(dir).with_context(|| format!("cannot find {}", dir.display()))?;
    Ok(ClusterHome::new(dir))
}

/// The absolute path of a file, so that paths which were given in different directories can be
/// compared. Symbolic links in the path of its directory are resolved. If the file itself is a
/// symbolic link, the path of the link is returned, because the link may later point to a newer
/// version of the file.
pub(super) fn canonical_file_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match (path.parent(), path.file_name()) {
        (Some(folder), Some(name)) => real_path(folder).join(name),
        _ => path,
    }
}

/// The default home of a cluster with this name: `./.quorate/NAME`, as an absolute path.
pub(super) fn default_home(name: &str) -> anyhow::Result<ClusterHome> {
    cluster_home(&Path::new(HOMES_DIR).join(name))
}

/// Reads the `cluster.json` of a home, and returns both. If the file is missing although members of
/// this home still run, the error says how to stop them.
pub(super) fn read_record_file(home: ClusterHome) -> anyhow::Result<(ClusterHome, RecordFile)> {
    if let Some(record_file) = home.read_record()? {
        return Ok((home, record_file));
    }
    let dir = home.dir().display();
    let processes = discover_processes_in(home.dir());
    if !processes.is_empty() {
        return Err(BadInput(format!(
            "{dir}: the home was deleted while its members ran, and they still do: {}; stop them \
             with: {}",
            describe_processes(&processes),
            next_command::command_for_home(home.dir(), "down")
        ))
        .into());
    }
    Err(BadInput(format!(
        "{dir}: no cluster lives here (no cluster.json); `quorate list` shows those of this machine"
    ))
    .into())
}

/// The cluster file that a spec was read from: the path as the user wrote it, and the text that was
/// read. Error messages use both to name the file and the line of a wrong field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpecSource<'a> {
    pub(crate) path: &'a Path,
    pub(crate) text: &'a str,
}

impl SpecSource<'_> {
    /// The error for an invalid spec. It is one line, which also names the file and the position in
    /// it, unless `source` is `None`.
    pub(crate) fn spec_error(
        source: Option<SpecSource<'_>>,
        error: spec::SpecError,
    ) -> anyhow::Error {
        let text = match source {
            Some(SpecSource { path, text }) => {
                error.in_file(&path.display().to_string(), text).to_string()
            }
            None => format!("quorate up: {error}"),
        };
        BadInput(text).into()
    }
}

/// A spec, and the cluster file that it was read from. The default cluster has no file, so its
/// `file` is `None` and its `text` is empty.
pub(crate) struct LoadedSpec<'a> {
    pub(crate) spec: EtcdCluster,
    file: Option<&'a Path>,
    text: String,
}

impl LoadedSpec<'_> {
    /// The cluster file. `None` for the default cluster.
    pub(crate) fn source(&self) -> Option<SpecSource<'_>> {
        self.file.map(|path| SpecSource { path, text: &self.text })
    }
}

/// Reads the spec in a cluster file (`-` is standard input). If `file` is `None`, returns the spec
/// of the default cluster.
pub(crate) fn read_spec(file: Option<&Path>) -> anyhow::Result<LoadedSpec<'_>> {
    let Some(path) = file else {
        let spec = spec::default_local_cluster(DEFAULT_CLUSTER_NAME);
        return Ok(LoadedSpec { spec, file: None, text: String::new() });
    };
    let name = path.display();
    let bytes = cluster_file::read_bytes(path).map_err(|e| {
        BadInput(format!("{name}: cannot be read ({e}); give a file that holds an EtcdCluster"))
    })?;
    let (spec, text) = parse_spec(bytes, path)?;
    Ok(LoadedSpec { spec, file, text })
}

/// Parses the bytes of a cluster file. Returns the spec and the decoded text. `path` is only used
/// in error messages.
pub(crate) fn parse_spec(bytes: Vec<u8>, path: &Path) -> anyhow::Result<(EtcdCluster, String)> {
    let name = path.display().to_string();
    let text = text::decode_text(&bytes).map_err(|e| BadInput(format!("{name}: {e}")))?;
    let spec = spec::parse_cluster_file(&text, &name).map_err(|e| BadInput(e.to_string()))?;
    Ok((spec, text))
}

/// Fills in the defaults of a spec, which gives the desired state of the cluster. Also returns the
/// content that `cluster.json` must have for it. Nothing is written to disk.
///
/// `recorded` is the present content of `cluster.json`. It contains the ports of nodes for which
/// the spec gives no addresses. These nodes keep their ports, and new ones get free ports.
///
/// Returns an error if the spec is invalid, or if it changes the cluster's name or token.
pub(crate) fn resolve_spec(
    spec: &EtcdCluster,
    source: Option<SpecSource<'_>>,
    recorded: Option<&RecordFile>,
) -> anyhow::Result<(Wanted, RecordFile)> {
    if let Some(recorded) = recorded {
        spec::check_same_cluster(&recorded.name, &recorded.token, spec)
            .map_err(|error| SpecSource::spec_error(source, error))?;
    }
    let mut ports = recorded.map(|it| it.ports.clone()).unwrap_or_default();
    if spec.needs_ports() {
        network::allocate_ports(&mut ports, spec.node_names())?;
    }
    let mut wanted = spec.resolve(&ports).map_err(|error| SpecSource::spec_error(source, error))?;
    // Tests shorten the planner's delays, as in `{"foreignMemberStartMs": 8000}`.
    if let Ok(delays) = std::env::var("QUORATE_TEST_DELAYS") {
        wanted.delays =
            serde_json::from_str(&delays).context("QUORATE_TEST_DELAYS is not valid")?;
    }
    wanted.is_restored |= recorded.is_some_and(|it| it.recovery.is_some());
    let mut record_file =
        recorded.cloned().unwrap_or_else(|| RecordFile::new(&wanted.name, &wanted.token));
    record_file.ports = ports;
    Ok((wanted, record_file))
}

/// Returns an error if a node has an address of another machine, for a cluster that runs on
/// this one alone. Callers make this check before they connect to any of the addresses.
pub(crate) fn refuse_remote_addresses(
    spec: &EtcdCluster,
    wanted: &Wanted,
    source: Option<SpecSource<'_>>,
) -> anyhow::Result<()> {
    let error = match network::first_remote_node(wanted) {
        Some((node, address)) => spec::remote_address_error(spec, node, &address),
        None if spec.spec.hosts.is_some() => spec::SpecError::at(
            "spec.hosts",
            "this is for a cluster on several hosts",
            "leave it out",
        ),
        None => return Ok(()),
    };
    Err(SpecSource::spec_error(source, error))
}
