//! Finds the clusters of this machine, and among them the one that a cluster file describes.
//!
//! A cluster's home is the directory with the data of its nodes. Homes are found in three ways:
//! `quorate up` writes the path of each home into a small file, called a hint; the processes of
//! running nodes show where their homes are; and new homes are created below `./.quorate`. A home
//! may have been deleted, moved or copied after its hint was written, so the state of a cluster is
//! always read from the home itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_agent::cluster_file::{LoadedSpec, canonical_file_path, last_spec};
use quorate_agent::home::{ClusterHome, RecordFile, UpInvocation, is_care_home, is_host_home};
use quorate_agent::home_hints::{self, HomeHint};
use quorate_agent::paths::real_path;
use quorate_cluster::spec::EtcdCluster;
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{Disk, FoundingId, with_causes};

use super::{HOMES_DIR, ask_for_home, next_command};
use crate::access::{Progress, Result, refuse};
use crate::machine::nodes::process_discovery::{
    DiscoveredProcess, describe_processes, discover_processes,
};

/// A cluster whose home or processes were found on this machine.
#[derive(Clone, Debug)]
pub(crate) struct KnownCluster {
    pub(crate) home: ClusterHome,
    /// The name of the cluster.
    pub(crate) name: String,
    /// The random ID that the cluster got when it was created.
    pub(crate) founding: Option<FoundingId>,
    /// The peer URLs in the cluster file. Empty if the file has none, and `up` chose free ports.
    pub(crate) peer_urls: BTreeSet<String>,
    /// How `quorate up` was last called for this cluster.
    pub(crate) invocation: UpInvocation,
    /// The running processes of its nodes.
    pub(crate) running: Vec<DiscoveredProcess>,
    /// Whether the cluster was created: a node runs, or has data, or had data before. If not, the
    /// home was only prepared, for example by an `up` that was stopped at once.
    pub(crate) is_founded: bool,
    pub(crate) state: HomeState,
}

impl KnownCluster {
    /// Whether `quorate up` last followed the file with this canonical path.
    pub(super) fn was_started_with(&self, file: &Path) -> bool {
        self.invocation.file.as_deref() == Some(file)
    }

    /// Whether a spec has this cluster's name and, as far as both have addresses, one of them.
    pub(super) fn may_have_spec(&self, spec: &EtcdCluster) -> bool {
        let wanted = spec.resolve(&BTreeMap::new()).ok().filter(|_| !spec.needs_ports());
        let shares_a_url = wanted.is_none_or(|wanted| {
            wanted.nodes.values().any(|node| self.peer_urls.contains(&node.peer_url))
        });
        spec.metadata.name == self.name && (self.peer_urls.is_empty() || shares_a_url)
    }
}

/// The cluster in this home, which need not be among the `known` ones.
pub(super) fn cluster_in(home: &ClusterHome, known: &[KnownCluster]) -> Option<KnownCluster> {
    let path = real_path(home.dir());
    let listed = known.iter().find(|cluster| cluster.home.dir() == path).cloned();
    listed.or_else(|| read_cluster(path, None, Vec::new()))
}

/// What was found at the path of a home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HomeState {
    /// The home is there and can be read.
    Present,
    /// The same, and somebody else runs the members.
    External,
    /// The home was deleted while its nodes ran, and they still run.
    Deleted,
    /// The home cannot be read, for this reason.
    Unreadable(String),
}

/// All clusters that are found on this machine, in the order of the paths of their homes.
pub(crate) fn find_all() -> Vec<KnownCluster> {
    let hints: BTreeMap<_, _> =
        home_hints::read_all_hints().into_iter().map(|it| (real_path(&it.home), it)).collect();
    let mut running: BTreeMap<PathBuf, Vec<DiscoveredProcess>> = BTreeMap::new();
    for node in discover_processes() {
        running.entry(node.home.clone()).or_default().push(node);
    }
    let homes_below_here = fs::read_dir(HOMES_DIR).into_iter().flatten().flatten();
    let homes_below_here = homes_below_here.filter_map(|it| it.path().canonicalize().ok());
    let paths = hints.keys().cloned().chain(running.keys().cloned()).chain(homes_below_here);
    let paths: BTreeSet<_> = paths.collect();
    // The same directory may be found at two paths, because of a bind mount. It is listed once, and
    // recognised by its device and inode.
    let mut inodes = BTreeSet::new();
    let known = paths.into_iter().filter_map(|path| {
        let is_first_path =
            fs::metadata(&path).map_or(true, |it| inodes.insert((it.dev(), it.ino())));
        let running = running.remove(&path).unwrap_or_default();
        is_first_path.then(|| read_cluster(path.clone(), hints.get(&path), running)).flatten()
    });
    known.collect()
}

/// The stopped clusters that have their homes below `./.quorate`. Returns the name of each and the
/// command that starts it again.
pub(crate) fn stopped_clusters_here() -> Vec<(String, String)> {
    let homes_dir = real_path(&std::env::current_dir().unwrap_or_default().join(HOMES_DIR));
    let is_stopped_here =
        |it: &KnownCluster| it.home.dir().parent() == Some(&homes_dir) && it.running.is_empty();
    let stopped = find_all().into_iter().filter(is_stopped_here);
    let command = |it: &KnownCluster| next_command::up(&it.home, &it.name, Some(&it.invocation));
    stopped.map(|it| (it.name.clone(), command(&it))).collect()
}

/// Reads the state of the cluster that has its home at `path`. `running` are its running processes,
/// and `hint` is the file that led to this path, if there is one. `None` if there is no cluster.
fn read_cluster(
    path: PathBuf,
    hint: Option<&HomeHint>,
    running: Vec<DiscoveredProcess>,
) -> Option<KnownCluster> {
    let home = ClusterHome::new(&path);
    let dir_name = || path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let from_hint = |state, running| KnownCluster {
        home: home.clone(),
        name: hint.map_or_else(dir_name, |it| it.cluster.clone()),
        founding: None,
        peer_urls: hint.iter().flat_map(|it| it.peer_urls.clone()).collect(),
        invocation: UpInvocation::default(),
        running,
        is_founded: true,
        state,
    };
    match home.read_record() {
        Ok(Some(record_file)) => Some(KnownCluster {
            is_founded: !running.is_empty() || was_founded(&home, &record_file),
            founding: record_file.record.founding.as_ref().map(|it| it.id),
            peer_urls: configured_peer_urls(&home, &record_file),
            name: record_file.name,
            invocation: home.last_invocation().unwrap_or_default(),
            state: if is_care_home(&home) { HomeState::External } else { HomeState::Present },
            home,
            running,
        }),
        Ok(None) if running.iter().any(|it| it.is_home_deleted) => {
            Some(from_hint(HomeState::Deleted, running))
        }
        Ok(None) => None,
        Err(error) => {
            let text = with_causes(&error);
            Some(from_hint(HomeState::Unreadable(text), running))
        }
    }
}

/// Whether the cluster of this home was ever created. If so, a node has data, or `quorate up` has
/// recorded the cluster's ID, which it does when a quorum answers for the first time.
fn was_founded(home: &ClusterHome, record_file: &RecordFile) -> bool {
    let founding = record_file.record.founding.as_ref();
    let has_cluster_id = founding.is_some_and(|it| it.cluster.is_some());
    let nodes = home.nodes().unwrap_or_default();
    has_cluster_id || nodes.iter().any(|it| home.node_home(it).disk() != Disk::Empty)
}

/// The peer URLs in the cluster file that `up` last used. Empty if the file has none, and `up`
/// chose free ports. The file is read from its copy in the home. If that cannot be read, the result
/// is the peer URLs with which the cluster was created.
fn configured_peer_urls(home: &ClusterHome, record_file: &RecordFile) -> BTreeSet<String> {
    let from_spec = last_spec::read_spec(home).ok().map(|(spec, _)| {
        let has_addresses = !spec.needs_ports();
        let wanted = spec.resolve(&record_file.ports).ok().filter(|_| has_addresses);
        wanted.into_iter().flat_map(|it| it.nodes.into_values()).map(|it| it.peer_url).collect()
    });
    from_spec.unwrap_or_else(|| {
        let ports = &record_file.ports;
        let founding = record_file.record.founding.iter().filter(|_| ports.is_empty());
        founding.flat_map(|it| it.nodes.values()).map(|url| with_scheme(url, false)).collect()
    })
}

/// Whether the cluster that a cluster file describes already has a home on this machine.
#[derive(Debug)]
enum HomeMatch<'a> {
    /// It has none, so this is a new cluster.
    New,
    /// It has this home.
    Existing(&'a KnownCluster),
    /// It may have one of these homes, or be a new cluster. The user has to decide.
    Ambiguous(Vec<&'a KnownCluster>),
}

/// Finds the home of the cluster with this name and these peer URLs. `file` is the path of the
/// cluster file.
///
/// Only homes with at least one of these peer URLs are considered. Such a home belongs to the
/// cluster if it has the same name, and also the same peer URLs or the same cluster file. The file
/// is compared because the peer URLs differ after the user has added or removed nodes in it. If
/// only the name or only the file is the same, the user may have changed the file or renamed the
/// cluster, so the result is ambiguous. For the home of an agent the name is enough, because a host
/// has one cluster of each name.
fn match_home<'a>(
    name: &str,
    urls: &BTreeSet<String>,
    file: Option<&Path>,
    known: &'a [KnownCluster],
) -> HomeMatch<'a> {
    let shares_a_url = known.iter().filter(|it| {
        it.is_founded && it.state != HomeState::Deleted && !it.peer_urls.is_disjoint(urls)
    });
    let has_file = |it: &KnownCluster| file.is_some() && it.invocation.file.as_deref() == file;
    let (same, others): (Vec<_>, Vec<_>) = shares_a_url.partition(|it| {
        it.name == name && (it.peer_urls == *urls || has_file(it) || is_host_home(&it.home))
    });
    let running: Vec<_> = same.iter().copied().filter(|it| !it.running.is_empty()).collect();
    match (same.as_slice(), running.as_slice()) {
        ([one], _) | (_, [one]) => HomeMatch::Existing(one),
        ([], _) => {
            let possible = others.into_iter().filter(|it| it.name == name || has_file(it));
            let possible: Vec<_> = possible.collect();
            if possible.is_empty() { HomeMatch::New } else { HomeMatch::Ambiguous(possible) }
        }
        _ => HomeMatch::Ambiguous(same),
    }
}

/// Finds the home of the cluster that a cluster file describes, among the clusters of this machine.
/// `new_home` is the home that it gets if it is a new cluster.
///
/// That is also the result if the file gives the nodes no addresses, because such a cluster belongs to
/// the directory in which it was started. An error if several homes could be meant.
pub(crate) fn find_home(
    loaded: &LoadedSpec<'_>,
    known: &[KnownCluster],
    new_home: ClusterHome,
) -> Result<ClusterHome> {
    // If the spec is invalid, this returns no error, because the caller resolves the spec again and
    // reports it then.
    let wanted = loaded.spec.resolve(&BTreeMap::new()).ok().filter(|_| !loaded.spec.needs_ports());
    let Some(wanted) = wanted else { return Ok(new_home) };
    let urls = wanted.nodes.into_values().map(|it| it.peer_url).collect();
    let file = loaded.source().map(|it| canonical_file_path(it.path));
    let name = &loaded.spec.metadata.name;
    match match_home(name, &urls, file.as_deref(), known) {
        HomeMatch::New => {
            let new_path = real_path(new_home.dir());
            let was_lost = |it: &HomeHint| {
                it.cluster == *name
                    && it.peer_urls.iter().any(|url| urls.contains(url))
                    && !it.home.exists()
                    && it.home != new_path
            };
            for hint in home_hints::read_all_hints().into_iter().filter(was_lost) {
                Progress::Warning(format!(
                    "{name} was last run with its home in {}, which is not there now; \
                     this is a new, empty cluster. If that folder was moved, or its disk is not \
                     mounted, bring it back or name its new place with --home",
                    hint.home.display()
                ))
                .show();
            }
            Ok(new_home)
        }
        HomeMatch::Existing(one) => match &one.state {
            HomeState::Unreadable(why) => refuse!(
                "{name} lives in {} already, which cannot be read: {why}; do this as the user who \
                 started it",
                one.home.dir().display()
            ),
            _ => Ok(one.home.clone()),
        },
        HomeMatch::Ambiguous(many) if many.iter().all(|it| it.name != *name) => {
            let (old_name, home) = (&many[0].name, many[0].home.dir().display());
            refuse!(
                "this file was followed for the cluster {old_name}, which lives in {home}, and a \
                 cluster keeps its name: write {old_name} again, or give {name} addresses of its \
                 own"
            )
        }
        HomeMatch::Ambiguous(many) => {
            let found = many.iter().map(|it| format!("{} in {}", it.name, it.home.dir().display()));
            let found = found.collect::<Vec<_>>().join(", ");
            let reason = format!("{name} may be a cluster that is there already: {found}");
            Err(ask_for_home(&reason, many.iter().map(|it| &it.home).chain([&new_home])))
        }
    }
}

/// Returns an error if this machine also has a copy of this home, because members from both would
/// have the same IDs. If no member runs from any of them, the user may choose one with `--home`;
/// `is_named` tells whether that was done.
pub(crate) fn refuse_copied_home(
    home: &ClusterHome,
    known: &[KnownCluster],
    is_named: bool,
) -> Result<()> {
    let (Some(own), copies) = copies_of(home, known) else { return Ok(()) };
    if !own.running.is_empty() || copies.is_empty() {
        return Ok(());
    }
    let dir = own.home.dir().display();
    if let Some(other) = copies.iter().find(|it| !it.running.is_empty()) {
        refuse!(
            "{dir} is a copy of {}, whose members run: {}. For a cluster of its own, delete the \
             copy and give the nodes other addresses; to go on with the copy instead, stop them \
             first: {}",
            other.home.dir().display(),
            describe_processes(&other.running),
            next_command::command_for_home(other.home.dir(), "down")
        );
    }
    if is_named {
        return Ok(());
    }
    let reason = format!("{} has two homes, one copied from the other", own.name);
    Err(ask_for_home(&reason, [&own].into_iter().chain(copies).map(|it| &it.home)))
}

/// Removes the hints that lead to copies of this home, so that later commands use this home without
/// asking. Called after the user has chosen it with `--home`.
pub(crate) fn remove_hints_to_copies(home: &ClusterHome) {
    for copy in copies_of(home, &find_all()).1 {
        home_hints::remove_hint(copy.home.dir());
    }
}

/// The cluster in this home, if there is one, and the clusters in copies of this home. A copy is
/// recognised by its founding ID, a random number that each cluster gets when it is created.
fn copies_of<'a>(
    home: &ClusterHome,
    known: &'a [KnownCluster],
) -> (Option<KnownCluster>, Vec<&'a KnownCluster>) {
    let path = real_path(home.dir());
    let this_cluster = cluster_in(home, known);
    let founding = this_cluster.as_ref().and_then(|it| it.founding);
    let is_copy = |it: &&KnownCluster| it.founding == founding && it.home.dir() != path;
    let copies = known.iter().filter(|_| founding.is_some()).filter(is_copy).collect();
    (this_cluster, copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known_cluster(cluster: &str, urls: &[&str], file: &str, pid: Option<u32>) -> KnownCluster {
        let running = pid.map(|pid| DiscoveredProcess {
            home: "/h".into(),
            node: "a".into(),
            process: quorate_home::ProcessRef { pid, start: 0 },
            is_wrapper: true,
            is_home_deleted: false,
        });
        KnownCluster {
            home: ClusterHome::new(format!("/{cluster}{file}")),
            name: cluster.to_owned(),
            founding: None,
            peer_urls: urls.iter().map(|it| (*it).to_owned()).collect(),
            invocation: UpInvocation { file: Some(file.into()), ..UpInvocation::default() },
            running: running.into_iter().collect(),
            is_founded: true,
            state: HomeState::Present,
        }
    }

    #[test]
    fn a_home_is_found_by_cluster_name_and_peer_urls_and_the_user_decides_ambiguous_cases() {
        let homes = |known: &[KnownCluster], name: &str, urls: &[&str], file: &str| {
            let urls = urls.iter().map(|it| (*it).to_owned()).collect();
            match match_home(name, &urls, Some(Path::new(file)), known) {
                HomeMatch::New => vec!["new".to_owned()],
                HomeMatch::Existing(one) => vec![one.home.dir().display().to_string()],
                HomeMatch::Ambiguous(many) => {
                    let homes = many.iter().map(|it| it.home.dir().display().to_string());
                    std::iter::once("?".to_owned()).chain(homes).collect()
                }
            }
        };
        let one = [known_cluster("a", &["u1", "u2"], "/f", None)];
        assert_eq!(homes(&one, "a", &["u1", "u2"], "/g"), ["/a/f"], "from another folder");
        assert_eq!(homes(&one, "a", &["u1", "u2", "u3"], "/f"), ["/a/f"], "the file has grown");
        assert_eq!(homes(&one, "a", &["u1"], "/g"), ["?", "/a/f"], "perhaps another cluster");
        assert_eq!(homes(&one, "b", &["u1", "u2"], "/f"), ["?", "/a/f"], "perhaps renamed");
        assert_eq!(homes(&one, "b", &["u1", "u2"], "/g"), ["new"], "another cluster");
        assert_eq!(homes(&one, "a", &["u8"], "/f"), ["new"], "no address in common");

        let two = [known_cluster("a", &["u"], "/f", None), known_cluster("a", &["u"], "/g", None)];
        assert_eq!(homes(&two, "a", &["u"], "/h"), ["?", "/a/f", "/a/g"]);
        let runs =
            [known_cluster("a", &["u"], "/f", None), known_cluster("a", &["u"], "/g", Some(1))];
        assert_eq!(homes(&runs, "a", &["u"], "/h"), ["/a/g"], "the one that runs");
    }
}
