//! The checks of a cluster file for several hosts, which the agent, `quorate apply`, `quorate plan`
//! and `quorate install` make besides those for one machine.

use std::path::Path;

use quorate_agent::RunError;
use quorate_agent::cluster_file::{self, SpecSource, null_fields};
use quorate_agent::finding::OnFinding;
use quorate_agent::home::{ClusterHome, is_host_home};
use quorate_agent::port::AGENT_PORT;
use quorate_cluster::spec::{EtcdCluster, SpecError};
use quorate_cluster::{Wanted, is_loopback_url};

use super::{HostObserver, HostSpec};
use crate::machine::checks;
use crate::machine::nodes::Engine;

/// What a file is going to be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileUse {
    /// The agent follows it. It changes nothing unless it differs from the last one.
    Followed,
    /// It takes the place of the spec in force, as with `quorate apply`.
    Applied,
}

/// Checks the content of a cluster file for the cluster in this home, and returns its spec. An
/// `observer` may know a newer spec in force than the home.
pub(crate) async fn check_file(
    bytes: Vec<u8>,
    (path, file_use): (&Path, FileUse),
    home: &ClusterHome,
    engine: &Engine,
    observer: Option<&HostObserver>,
    found: OnFinding<'_>,
) -> Result<HostSpec, RunError> {
    let (spec, text) = cluster_file::parse_spec(bytes, path)?;
    let file = SpecSource { path, text: &text };
    let source = Some(file);

    // A typo in the name or the token can be corrected as long as the home was never used.
    let recorded = home.read_record()?.filter(|_| !is_unused(home));
    let (wanted, _) = cluster_file::resolve_spec(&spec, source, recorded.as_ref())?;
    check_host_spec(&spec, &wanted, source)?;

    match observer {
        Some(observer) => check_against(&spec, file, observer, file_use, found)?,
        None => check_change(&spec, source, home, file_use, found)?,
    }
    check_engine_for_handover(&spec, engine, source)?;
    checks::check_restore(&spec.spec, home, source)?;

    checks::check_settings(engine, &spec.spec, &wanted, home, source).await?;
    checks::warn_of_ignored_settings(engine, &wanted, found);
    checks::note_kubernetes_only_fields(&spec, found);

    HostSpec::new(&spec).map_err(|error| SpecSource::spec_error(source, error))
}

/// Checks a file against the spec in force in a home, which may be that of a host.
pub(crate) fn check_change(
    spec: &EtcdCluster,
    source: Option<SpecSource<'_>>,
    home: &ClusterHome,
    file_use: FileUse,
    found: OnFinding<'_>,
) -> Result<(), RunError> {
    match source.filter(|_| is_host_home(home)) {
        Some(source) => {
            let observer = HostObserver::open(home.clone())?;
            check_against(spec, source, &observer, file_use, found)
        }
        None => null_fields::check(spec, source, home, found),
    }
}

/// Checks a file against the newest spec in force that this host has seen.
fn check_against(
    spec: &EtcdCluster,
    source: SpecSource<'_>,
    observer: &HostObserver,
    file_use: FileUse,
    found: OnFinding<'_>,
) -> Result<(), RunError> {
    let refuse = |error| SpecSource::spec_error(Some(source), error);
    let new = HostSpec::new(spec).map_err(refuse)?;
    let in_force = observer.spec();

    if file_use == FileUse::Applied || !observer.is_own_file(&new) {
        let fields = null_fields::find(spec, source);
        fields.check_change(&new.given, &in_force.given).map_err(refuse)?;
        if observer.knows_cluster() {
            let mut successor = new.keeping(in_force).map_err(refuse)?;
            successor.wanted.follow_defaults(in_force.wanted.defaults);
            successor.given.check_with_defaults_on_hosts(&successor.wanted).map_err(refuse)?;
        }
    }

    null_fields::warn(spec, Some(source), found);
    Ok(())
}

/// Returns an error if a spec that is valid on one machine cannot work on several hosts.
pub(crate) fn check_host_spec(
    spec: &EtcdCluster,
    wanted: &Wanted,
    source: Option<SpecSource<'_>>,
) -> Result<(), RunError> {
    let refuse = |path: String, what: String, fix: &str| {
        Err(SpecSource::spec_error(source, SpecError::at(path, what, fix)))
    };

    if spec.needs_ports() {
        let what = "a cluster on several hosts needs their addresses".to_owned();
        return refuse("spec.replicas".to_owned(), what, "name the hosts under spec.nodes");
    }
    let adopts = spec.spec.hosts.as_ref().is_some_and(|hosts| hosts.adopt.is_some());
    if spec.spec.restore.is_some() && adopts {
        let what = "an adopted cluster keeps its data".to_owned();
        return refuse("spec.restore".to_owned(), what, "leave out either this or hosts.adopt");
    }

    for (index, name) in spec.node_names().iter().enumerate() {
        let Some(node) = wanted.nodes.get(name) else { continue };
        if is_loopback_url(&node.peer_url) {
            let what = format!("other hosts cannot reach {name} at a loopback address");
            return refuse(
                format!("spec.nodes[{index}].address"),
                what,
                "write its host's address",
            );
        }

        let mut urls = node.client_urls.iter().chain([&node.peer_url]);
        if urls.any(|url| url.ends_with(&format!(":{AGENT_PORT}"))) {
            let what = format!("{name} would use port {AGENT_PORT}, which the agents need");
            return refuse(format!("spec.nodes[{index}]"), what, "change peerPort or clientPorts");
        }
    }
    Ok(())
}

/// Returns an error if a spec adopts or releases the cluster, and this host could not do that.
pub(crate) fn check_engine_for_handover(
    spec: &EtcdCluster,
    engine: &Engine,
    source: Option<SpecSource<'_>>,
) -> Result<(), RunError> {
    let hosts = spec.spec.hosts.clone().unwrap_or_default();
    let error = if hosts.adopt.is_some() && *engine == Engine::Embedded {
        let what = "the embedded engine cannot be a member of an etcd's cluster";
        SpecError::at("spec.hosts.adopt", what, "name the binary of that etcd with --engine PATH")
    } else if hosts.release == Some(true) {
        SpecError::at(
            "spec.hosts.release",
            "a file cannot begin a release",
            "leave it out, and run `quorate release`",
        )
    } else {
        return Ok(());
    };
    Err(SpecSource::spec_error(source, error))
}

/// Whether this host has never known of a bootstrap, and has never started a node.
pub(super) fn is_unused(home: &ClusterHome) -> bool {
    let knows_no_founding = home
        .read_record()
        .is_ok_and(|recorded| recorded.is_none_or(|recorded| recorded.record.founding.is_none()));
    knows_no_founding && home.nodes().is_ok_and(|nodes| nodes.is_empty())
}
