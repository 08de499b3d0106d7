//! Finds the home of a cluster on this machine.
//!
//! The user names a cluster by its home (`--home`) or by its cluster file (`--file`). The home is
//! the directory with the data of the nodes. It also contains `cluster.json`, in which `quorate up`
//! records the founding, the replacements of members and the ports of the nodes.

pub(crate) mod known_clusters;
pub(crate) mod next_command;
pub(crate) mod set_aside;

use std::path::{Path, PathBuf};

use self::known_clusters::KnownCluster;
use self::next_command::shell_quote;
use super::{AccessError, BadInput, HomeSelector, Intent, Result, causing, refuse};
use crate::external::{self, is_care_home};
use crate::hosts::is_host_home;
use crate::local::cluster_file::{
    DEFAULT_CLUSTER_NAME, LoadedSpec, canonical_file_path, read_spec,
};
use crate::local::home::{ClusterHome, RecordFile};
use crate::local::last_spec;
use crate::local::process_discovery::{describe_processes, discover_processes_in, real_path};

/// The subdirectory of the current directory in which new homes are created.
const HOMES_DIR: &str = ".quorate";

/// The home of the cluster that a cluster file describes. It is the first of these that
/// applies:
///
/// 1. the home that is `named` with `--home`;
/// 2. `./.quorate/CLUSTER`, if a cluster was bootstrapped there;
/// 3. the home of the same cluster elsewhere on this machine, if there is one;
/// 4. `./.quorate/CLUSTER` as a new home.
///
/// Returns an error if members already run from a copy of the home. Also returns an error if
/// several homes could be meant, and the user has to name one with `--home`.
pub(crate) fn find_home_of_spec(
    named: Option<&Path>,
    loaded: &LoadedSpec<'_>,
) -> Result<ClusterHome> {
    let known = known_clusters::find_all();
    let home = if let Some(dir) = named {
        cluster_home(dir)?
    } else if loaded.spec.spec.external.is_some() {
        let name = &loaded.spec.metadata.name;
        let found = known.iter().find(|it| it.name == *name && is_care_home(&it.home));
        found.map_or_else(|| external::default_home(name), |it| it.home.clone())
    } else {
        let default_home = default_home(&loaded.spec.metadata.name)?;
        // If no cluster was ever founded in the default home, the cluster may still have a home
        // elsewhere, which is then the right one.
        let path = real_path(default_home.dir());
        let is_default_in_use = match known.iter().find(|it| it.home.dir() == path) {
            Some(cluster) => cluster.is_founded,
            None => default_home.read_record()?.is_some() || !default_home.nodes()?.is_empty(),
        };
        if is_default_in_use {
            default_home
        } else {
            known_clusters::find_home(loaded, &known, default_home)?
        }
    };
    known_clusters::refuse_copied_home(&home, &known, named.is_some())?;
    Ok(home)
}

/// The cluster file that `quorate up --home DIR` uses if the user does not name one with
/// `--file`. It is the file that the previous `up` on this home used. If that file was deleted,
/// it is the copy that `up` keeps in the home.
///
/// `None` if `--home` was not given, if the directory contains no cluster, or if it contains
/// the default cluster, which has no file.
pub(crate) fn last_cluster_file(named: Option<&Path>) -> Result<Option<PathBuf>> {
    let Some(home) = named.map(cluster_home).transpose()? else {
        return Ok(None);
    };
    let Some(record_file) = home.read_record()? else { return Ok(None) };
    let file = home.last_invocation().and_then(|it| it.file).filter(|it| it.is_file());
    let has_copy = record_file.name != DEFAULT_CLUSTER_NAME;
    Ok(file.or_else(|| has_copy.then(|| home.dir().join(last_spec::FILE_NAME))))
}

impl HomeSelector {
    /// The home of the selected cluster, and its `cluster.json`. An error if there is no such file.
    pub(crate) fn find_cluster(&self, intent: Intent) -> Result<(ClusterHome, RecordFile)> {
        read_record_file(self.find_home(intent)?)
    }

    /// The home of the selected cluster. The directory may be missing, because a user can delete it
    /// while its members run.
    pub(super) fn find_home(&self, intent: Intent) -> Result<ClusterHome> {
        if let Some(dir) = &self.dir {
            return cluster_home(dir);
        }
        let known = known_clusters::find_all();
        if let Some(file) = &self.file {
            return find_home_of_file(file, &known);
        }
        let current_dir =
            std::env::current_dir().map_err(causing("cannot tell the current folder"))?;
        let homes_dir = real_path(&current_dir.join(HOMES_DIR));
        let rules: [&dyn Fn(&KnownCluster) -> bool; 5] = [
            &|it| it.home.dir().parent() == Some(&homes_dir),
            &|it| it.invocation.folder.as_ref() == Some(&current_dir),
            // The home of an agent belongs to the whole host, and not to a directory.
            &|it| is_host_home(&it.home),
            &|it| is_care_home(&it.home),
            &|_| intent == Intent::Read,
        ];
        let mut matches =
            rules.iter().map(|rule| known.iter().filter(|it| rule(it)).collect::<Vec<_>>());
        let selected = matches.find(|it| !it.is_empty()).unwrap_or_default();
        match selected.as_slice() {
            [one] => Ok(one.home.clone()),
            [] if known.is_empty() => refuse!(
                "no cluster lives below ./{HOMES_DIR}: start one with `quorate up`, or name its \
                 home with --home; `status`, `top` and `ui` also take --endpoints or --kubeadm"
            ),
            [] => Err(ask_for_home(
                "no cluster belongs to this folder",
                known.iter().map(|it| &it.home),
            )),
            _ => {
                Err(ask_for_home("several clusters live here", selected.iter().map(|it| &it.home)))
            }
        }
    }
}

/// The home of the cluster that was started with this file. The current directory may have another one of
/// the same name, as when staging and production are made from one template.
fn find_home_of_file(file: &Path, known: &[KnownCluster]) -> Result<ClusterHome> {
    let (loaded, path) = (read_spec(Some(file))?, canonical_file_path(file));
    let of_spec = find_home_of_spec(None, &loaded)?;
    let has_file = |it: &&KnownCluster| it.invocation.file.as_ref() == Some(&path);
    let started = known.iter().filter(has_file).filter(|it| it.name == loaded.spec.metadata.name);
    let started: Vec<_> = started.map(|it| &it.home).collect();
    // A file with addresses says itself which cluster it means.
    if !loaded.spec.needs_ports() || started.iter().any(|it| it.dir() == real_path(of_spec.dir())) {
        return Ok(of_spec);
    }
    match started[..] {
        [] => Ok(of_spec),
        [one] => Ok(one.clone()),
        _ => Err(ask_for_home("several clusters were started with this file", started.into_iter())),
    }
}

/// The error that asks the user to name one of these homes with `--home`. It begins with `reason`, such
/// as "several clusters live here".
fn ask_for_home<'a>(reason: &str, homes: impl Iterator<Item = &'a ClusterHome>) -> AccessError {
    let options: Vec<_> = homes.map(|it| format!("--home {}", shell_quote(it.dir()))).collect();
    BadInput(format!("{reason}; say which home is meant: {}", options.join(", or "))).into()
}

/// The home with this path, which is made absolute. The directory may be missing.
pub(crate) fn cluster_home(dir: &Path) -> Result<ClusterHome> {
    let dir =
        std::path::absolute(dir).map_err(causing(format!("cannot find {}", dir.display())))?;
    Ok(ClusterHome::new(dir))
}

/// The default home of a cluster with this name: `./.quorate/NAME`, as an absolute path.
fn default_home(name: &str) -> Result<ClusterHome> {
    cluster_home(&Path::new(HOMES_DIR).join(name))
}

/// Reads the `cluster.json` of a home, and returns both. If the file is missing although members of
/// this home still run, the error says how to stop them.
pub(super) fn read_record_file(home: ClusterHome) -> Result<(ClusterHome, RecordFile)> {
    if let Some(record_file) = home.read_record()? {
        return Ok((home, record_file));
    }
    let dir = home.dir().display();
    let processes = discover_processes_in(home.dir());
    if !processes.is_empty() {
        refuse!(
            "{dir}: the home was deleted while its members ran, and they still do: {}; stop them \
             with: {}",
            describe_processes(&processes),
            next_command::command_for_home(home.dir(), "down")
        );
    }
    refuse!(
        "{dir}: no cluster lives here (no cluster.json); `quorate list` shows those of this machine"
    )
}
