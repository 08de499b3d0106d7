//! Finds the home of a cluster on this machine.
//!
//! The user names a cluster by its home (`--home`) or by its cluster file (`--file`). The home is
//! the directory with the data of the nodes. It also contains `cluster.json`, in which `quorate up`
//! records the founding, the replacements of members and the ports of the nodes.

pub(crate) mod known_clusters;
pub(crate) mod next_command;
pub(crate) mod set_aside;
pub(crate) mod unnamed;

use std::path::{Path, PathBuf};

use quorate_agent::cluster_file::{
    DEFAULT_CLUSTER_NAME, LoadedSpec, canonical_file_path, last_spec, read_spec,
};
use quorate_agent::home::{ClusterHome, RecordFile, care_home, is_care_home};
use quorate_agent::paths::real_path;

use self::known_clusters::KnownCluster;
use self::next_command::shell_quote;
use super::{AccessError, BadInput, HomeSelector, Intent, Result, causing, refuse};
use crate::machine::nodes::process_discovery::{describe_processes, discover_processes_in};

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
        found.map_or_else(|| care_home(name), |cluster| cluster.home.clone())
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
    refuse_file_of_other_cluster(loaded, &home, &known)?;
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
        let known = known_clusters::find_all;
        match (&self.dir, &self.file) {
            (Some(dir), Some(file)) => {
                let home = cluster_home(dir)?;
                check_file_describes(file, &home, &known())?;
                Ok(home)
            }
            (Some(dir), None) => cluster_home(dir),
            (None, Some(file)) => find_home_of_file(file, &known()),
            (None, None) => unnamed::find_home(intent, &known()),
        }
    }
}

/// The home of the cluster that was started with this file. The current directory may have another one of
/// the same name, as when staging and production are made from one template.
fn find_home_of_file(file: &Path, known: &[KnownCluster]) -> Result<ClusterHome> {
    let loaded = read_spec(Some(file))?;
    let path = canonical_file_path(file);
    let started = known.iter().filter(|cluster| cluster.was_started_with(&path));
    let started: Vec<_> = started.filter(|cluster| cluster.may_have_spec(&loaded.spec)).collect();
    if let [only] = started[..] {
        return Ok(only.home.clone());
    }

    let home = find_home_of_spec(None, &loaded)?;
    let dir = real_path(home.dir());
    if !started.is_empty() && started.iter().all(|cluster| cluster.home.dir() != dir) {
        let homes = started.into_iter().map(|cluster| &cluster.home);
        return Err(ask_for_home("several clusters were started with this file", homes));
    }
    match known_clusters::cluster_in(&home, known) {
        Some(cluster) if !cluster.was_started_with(&path) => {
            check_spec_describes(file, &loaded, &cluster).map(|()| home)
        }
        _ => Ok(home),
    }
}

/// Refuses a file that names another cluster than the one in this home.
fn check_file_describes(file: &Path, home: &ClusterHome, known: &[KnownCluster]) -> Result<()> {
    let Some(cluster) = known_clusters::cluster_in(home, known) else { return Ok(()) };
    // The cluster's own file is not read, so that an error in it does not keep `down` from working.
    if cluster.was_started_with(&canonical_file_path(file)) {
        return Ok(());
    }

    let loaded = read_spec(Some(file))?;
    check_spec_describes(file, &loaded, &cluster)?;
    refuse_file_of_other_cluster(&loaded, home, known)
}

fn check_spec_describes(
    file: &Path,
    loaded: &LoadedSpec<'_>,
    cluster: &KnownCluster,
) -> Result<()> {
    if cluster.may_have_spec(&loaded.spec) {
        return Ok(());
    }
    refuse!(
        "{} does not describe the cluster {} in {}, because its name or its addresses differ; name \
         the cluster that is meant with only --home, or only its own file",
        file.display(),
        cluster.name,
        cluster.home.dir().display()
    )
}

/// Refuses a file that another cluster follows, and the one in this home does not. Names and addresses do not
/// tell, because two clusters may come from one template, and a change of the file may move the nodes.
fn refuse_file_of_other_cluster(
    loaded: &LoadedSpec<'_>,
    home: &ClusterHome,
    known: &[KnownCluster],
) -> Result<()> {
    let Some(source) = loaded.source().filter(|source| source.path != "-") else { return Ok(()) };
    let path = canonical_file_path(source.path);
    let cluster = known_clusters::cluster_in(home, known);
    let Some(cluster) = cluster.filter(|own| own.is_founded && !own.was_started_with(&path)) else {
        return Ok(());
    };

    let is_other = |other: &&KnownCluster| {
        other.is_founded && other.founding != cluster.founding && other.was_started_with(&path)
    };
    let Some(other) = known.iter().find(is_other) else { return Ok(()) };
    refuse!(
        "{} is the file of the cluster in {}, and not of the one in {}; for the first, give --home {}; \
         for the second, give its own file",
        source.path.display(),
        other.home.dir().display(),
        home.dir().display(),
        shell_quote(other.home.dir())
    )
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
