//! Computes the IDs of a new cluster and of its members from the initial cluster and its token.

use std::collections::BTreeMap;

use quorate_cluster::render::NodeConfig;
use quorate_cluster::{ClusterId, FoundingId, MemberId, founding_cluster_id, founding_member_id};
use quorate_engine::raft::FoundingMember;

/// The members of the initial cluster. Their IDs do not depend on their names.
pub(crate) struct Founders {
    /// The member of this node.
    pub(crate) own: MemberId,
    pub(crate) members: Vec<FoundingMember>,
}

impl Founders {
    /// `None` if the node's name is not in the initial cluster.
    pub(crate) fn of(config: &NodeConfig) -> Option<Founders> {
        let mut urls_by_name = BTreeMap::<&str, Vec<String>>::new();
        for (name, url) in &config.initial_cluster {
            urls_by_name.entry(name).or_default().push(url.clone());
        }

        let id_of = |urls: &[String]| {
            founding_member_id(urls.iter().map(String::as_str), &config.initial_cluster_token)
        };
        let own = id_of(urls_by_name.get(config.name.as_str())?);
        let founder = |peer_urls: Vec<String>| FoundingMember { id: id_of(&peer_urls), peer_urls };
        Some(Founders { own, members: urls_by_name.into_values().map(founder).collect() })
    }

    /// The IDs of the cluster and of this node's member if it starts as `new`.
    pub(crate) fn ids(&self) -> (ClusterId, MemberId) {
        (founding_cluster_id(self.members.iter().map(|member| member.id)), self.own)
    }
}

/// The ID of the founding (the decision to create a cluster) if the request names none. It is a
/// hash of the initial cluster and the token, so every node computes the same one.
pub(crate) fn derive_founding_id(config: &NodeConfig) -> FoundingId {
    let urls = config.initial_cluster.iter().map(|(_, url)| url.as_str());
    FoundingId(founding_member_id(urls, &config.initial_cluster_token).0)
}

/// A peer URL that occurs more than once in an initial cluster.
pub(crate) fn find_repeated_url(members: &[(String, String)]) -> Option<&String> {
    let urls = || members.iter().map(|(_, url)| url);
    urls().find(|url| urls().filter(|other| other == url).count() > 1)
}
