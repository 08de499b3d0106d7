//! Asks the leader what it has received from members that the operator cannot reach (safety 5).

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quorate_client::{Client, Status};
use quorate_cluster::{MemberId, NodeName};

use crate::readings::Traffic;

/// Reads the leader's counters for these members. What it does not tell is left out.
pub(super) async fn read_traffic(
    client: &Client,
    statuses: &BTreeMap<NodeName, Status>,
    client_urls: &BTreeMap<NodeName, String>,
    members: Vec<(NodeName, MemberId)>,
) -> BTreeMap<NodeName, Traffic> {
    // A deposed leader may still call itself the leader, but in an earlier term.
    let leaders = statuses.iter().filter(|(_, status)| status.leader == Some(status.member));
    let Some((leader_node, leader)) = leaders.max_by_key(|(_, status)| status.raft_term) else {
        return BTreeMap::new();
    };
    let Some(url) = client_urls.get(leader_node) else { return BTreeMap::new() };

    let calls = members.into_iter().map(|(node, member)| async move {
        let received_bytes = client.bytes_received_from(url, member).await.ok()??;
        Some((node, Traffic { leader: leader.member, received_bytes }))
    });
    join_all(calls).await.into_iter().flatten().collect()
}
