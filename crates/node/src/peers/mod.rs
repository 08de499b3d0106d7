//! What a node knows of the other members without an engine: their IDs and addresses from its settings,
//! and their member list from a quorum.

pub(crate) mod address;
pub(crate) mod founders;
pub(crate) mod quorum_answer;
pub(crate) mod saved_urls;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_cluster::render::NodeConfig;

/// How long a peer may take to answer before it counts as not answering.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The peer URLs of the other members in the initial cluster.
pub(crate) fn other_peer_urls(config: &NodeConfig) -> Vec<String> {
    other_members(config).map(|(_, url)| url.clone()).collect()
}

/// The same URLs, by the names of their members.
pub(crate) fn other_peer_urls_by_name(config: &NodeConfig) -> BTreeMap<String, Vec<String>> {
    let mut urls = BTreeMap::<_, Vec<_>>::new();
    for (name, url) in other_members(config) {
        urls.entry(name.clone()).or_default().push(url.clone());
    }
    urls
}

fn other_members(config: &NodeConfig) -> impl Iterator<Item = &(String, String)> {
    let own_urls = &config.initial_advertise_peer_urls;
    let members = config.initial_cluster.iter();
    members.filter(|(name, url)| *name != config.name && !own_urls.contains(url))
}
