//! Checks that a file from which a new cluster would be founded has made the choices that this needs.

use futures_util::future::join_all;
use quorate_agent::finding::Finding;
use quorate_cluster::Defaults;
use quorate_cluster::spec::{ClusterSpec, SpecError};
use tokio::net::TcpStream;

use super::Installation;
use super::other_hosts::TIMEOUT;

/// The agents would found nothing from such a file (safety 60). A host that joins a cluster may have
/// it, because that cluster keeps its own defaults.
pub(super) async fn check(spec: &ClusterSpec, installation: &Installation) -> Option<Finding> {
    let adopts = spec.hosts.as_ref().is_some_and(|hosts| hosts.adopt.is_some());
    if adopts || !matches!(installation.home.read_defaults(), Ok(None)) {
        return None;
    }

    let mut wanted = installation.wanted.clone();
    wanted.follow_defaults(Defaults::Safe);
    let SpecError { path, what, fix, .. } =
        spec.succeeding(None).check_with_defaults_on_hosts(&wanted).err()?;

    let others = wanted.nodes.iter().filter(|(name, _)| !installation.own_nodes.contains(name));
    let answers = join_all(others.map(|(_, node)| is_listening(&node.peer_url))).await;
    if answers.contains(&true) {
        return None;
    }

    Some(Finding::Error(format!(
        "{path}: {what}; {fix}. To join an existing cluster, start one of its hosts first"
    )))
}

async fn is_listening(peer_url: &str) -> bool {
    let address = peer_url.split_once("://").map_or(peer_url, |(_, address)| address);
    matches!(tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}
