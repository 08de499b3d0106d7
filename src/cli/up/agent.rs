//! Finds the home of this host's agent from a command's arguments, and with it whether `quorate up`
//! is an agent at all.

use std::path::Path;

use quorate_agent::cluster_file::{self, canonical_file_path};
use quorate_agent::home::{ClusterHome, care_home, host_home, is_care_home, is_host_home};
use quorate_agent::network;

use crate::access::homes;
use crate::cli::args::cluster::HomeArg;
use crate::cli::known_clusters::{self, KnownCluster};
use crate::machine::hosts::Mark;

/// The home in which `quorate up` runs as an agent with this file. `None` if the file describes a
/// cluster on one machine, or has an error that `up` has to report.
pub(super) fn find_home(file: &Path, home: &HomeArg) -> anyhow::Result<Option<ClusterHome>> {
    let path = canonical_file_path(file);
    let named = home.home.as_deref().map(homes::cluster_home).transpose()?;

    // The file is not read for this, because an error in it must not keep the node off.
    let last_used = || find_host_home(|known| known.invocation.file.as_ref() == Some(&path));
    if let Some(home) = named.clone().or_else(last_used).filter(is_host_home) {
        return Ok(Some(home));
    }

    let loaded = cluster_file::read_spec(Some(file))?;
    if loaded.spec.needs_ports() {
        return Ok(None);
    }
    let (wanted, _) = cluster_file::resolve_spec(&loaded.spec, loaded.source(), None)?;
    if wanted.nodes.values().any(|node| quorate_cluster::is_loopback_url(&node.peer_url)) {
        return Ok(None);
    }

    let with_name = || find_host_home(|known| known.name == wanted.name);
    let host_home = named.or_else(with_name).unwrap_or_else(|| host_home(&wanted.name));
    if is_host_home(&host_home) || Mark::beside(&path, &wanted.name).path().exists() {
        return Ok(Some(host_home));
    }

    let own = network::local_nodes(&wanted).len();
    let is_spread = own > 0 && (own < wanted.nodes.len() || loaded.spec.spec.hosts.is_some());
    // A cluster that was founded on this machine alone stays there.
    let machine_home = || homes::find_home_of_spec(home.home.as_deref(), &loaded);
    let is_new_host = is_spread && machine_home()?.read_record()?.is_none();
    Ok(is_new_host.then_some(host_home))
}

/// The home in which `quorate up` looks after external members with this file; `None` for any other file.
pub(super) fn find_care_home(file: &Path, home: &HomeArg) -> anyhow::Result<Option<ClusterHome>> {
    let path = canonical_file_path(file);
    let known = known_clusters::find_all();
    let named = home.home.as_deref().map(homes::cluster_home).transpose()?;
    let used_last =
        known.into_iter().filter(|cluster| cluster.invocation.file.as_ref() == Some(&path));
    let homes: Vec<_> = match &named {
        Some(named) => vec![named.clone()],
        None => used_last.map(|cluster| cluster.home).collect(),
    };
    // An agent that runs a member goes on with that, whatever its file says now.
    if homes.iter().any(is_host_home) {
        return Ok(None);
    }

    let cared = homes.into_iter().find(is_care_home);
    Ok(match cluster_file::read_spec(Some(file)).map(|loaded| loaded.spec) {
        Ok(cluster) if cluster.spec.external.is_some() => {
            let name = &cluster.metadata.name;
            let has_name = |home: &ClusterHome| matches!(home.read_record(), Ok(Some(record)) if record.name == *name);
            Some(named.or(cared.filter(has_name)).unwrap_or_else(|| care_home(name)))
        }
        // The agent then refuses the file, so that no member is run from its home.
        Ok(_) => cared.filter(|_| named.is_some()),
        Err(_) => cared,
    })
}

/// The first home of an agent on this machine that meets the condition.
fn find_host_home(condition: impl Fn(&KnownCluster) -> bool) -> Option<ClusterHome> {
    known_clusters::find_all()
        .into_iter()
        .filter(condition)
        .map(|known| known.home)
        .find(is_host_home)
}
