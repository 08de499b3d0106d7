//! Reads the member list of a running cluster for a node that starts and only knows peer URLs, and
//! makes sure that a quorum confirms the list.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_client::ClientError;
use quorate_client::peer::PeerMembers;
use quorate_cluster::{EtcdVersion, Member, MemberId, MemberList, Role, quorum};

use super::PEER_TIMEOUT;
use super::address::have_common_url;
use crate::tls::NodeTls;

/// The local member lists of the members that answered, by the peer URL that was asked.
type LocalMemberLists = BTreeMap<String, PeerMembers>;

/// The member list of the cluster, read right after a linearizable read, which only succeeds with a
/// quorum. `None` if no quorum answers.
///
/// The linearizable read is only tried if the peer ports of a quorum answer. If all nodes of a
/// cluster start at the same time, each of them would otherwise wait here until its read times out.
pub(crate) async fn find_quorum_answer(peers: &[String], tls: &NodeTls) -> Option<MemberList> {
    let lists = read_local_lists(peers.iter().cloned().collect(), tls).await;
    let endpoints: BTreeSet<_> =
        all_members(&lists).flat_map(|member| member.client_urls.iter().cloned()).collect();
    let endpoints: Vec<_> = endpoints.into_iter().collect();
    if endpoints.is_empty() || !does_quorum_answer(peers, &lists, tls).await {
        return None;
    }

    // The client URLs may be local to each member's host, and not every engine confirms its list on
    // the peer port.
    tokio::select! {
        Some(list) = ask_peer_ports(&lists, tls) => Some(list),
        Some(list) = ask_client_ports(&endpoints, &lists, tls) => Some(list),
        else => None,
    }
}

async fn ask_peer_ports(lists: &LocalMemberLists, tls: &NodeTls) -> Option<MemberList> {
    let client = tls.peer_client();
    let mut answers: FuturesUnordered<_> =
        lists.keys().map(|url| client.confirmed_members(url, PEER_TIMEOUT)).collect();
    while let Some(answer) = answers.next().await {
        if let Ok(PeerMembers { cluster, members }) = answer {
            return Some(MemberList { cluster, members, leader: None });
        }
    }
    None
}

async fn ask_client_ports(
    endpoints: &[String],
    lists: &LocalMemberLists,
    tls: &NodeTls,
) -> Option<MemberList> {
    match tls.client(PEER_TIMEOUT).linearizable_members(endpoints).await {
        Err(error) if error.is_unauthorized() => find_answer_without_login(lists, tls).await,
        // On this host, a local client URL may belong to another cluster.
        answer => answer
            .ok()
            .filter(|confirmed| lists.values().any(|list| list.cluster == confirmed.cluster)),
    }
}

/// The size of a member's database in bytes, from its peer port or else from its client port.
pub(crate) async fn read_db_size(member: &Member, tls: &NodeTls) -> Option<u64> {
    let peer_url = member.peer_urls.first()?;
    let client_url = member.client_urls.first()?;

    match tls.peer_client().db_size(peer_url, PEER_TIMEOUT).await {
        Ok(size) => Some(size),
        Err(ClientError::Timeout { .. }) => None,
        Err(_) => tls.client(PEER_TIMEOUT).db_size(client_url).await.ok(),
    }
}

/// The member list of a cluster with authentication, in which a node is no user. A member's health
/// check makes the linearizable read, and then its peer port tells its list. The client URL may be
/// that of a load balancer, so a list counts only if a quorum of its voters has told the same.
async fn find_answer_without_login(lists: &LocalMemberLists, tls: &NodeTls) -> Option<MemberList> {
    let members: BTreeMap<_, _> = all_members(lists)
        .filter(|member| member.is_started())
        .map(|member| (member.id, member))
        .collect();
    let mut reads: FuturesUnordered<_> =
        members.into_values().map(|member| read_list_if_healthy(member, tls)).collect();

    let mut told = BTreeMap::new();
    while let Some(answer) = reads.next().await {
        let Some((id, PeerMembers { cluster, members })) = answer else { continue };
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        told.insert(id, (cluster, ids));

        let voters =
            members.iter().filter(|member| member.role == Role::Voter && member.is_started());
        let agreeing = voters.clone().filter(|voter| told.get(&voter.id) == told.get(&id)).count();
        if agreeing >= quorum(voters.count()) {
            return Some(MemberList { cluster, members, leader: None });
        }
    }
    None
}

async fn read_list_if_healthy(member: &Member, tls: &NodeTls) -> Option<(MemberId, PeerMembers)> {
    let version = tls.peer_client().version(member.peer_urls.first()?, PEER_TIMEOUT).await.ok()?;
    let has_v2_api = EtcdVersion::from_number(&version.server).is_some_and(EtcdVersion::has_v2_api);

    for url in &member.client_urls {
        let has_read = if has_v2_api {
            reads_before_refusing(url, tls).await
        } else {
            tls.client(PEER_TIMEOUT).is_healthy(url).await
        };
        if has_read {
            let lists = read_local_lists(member.peer_urls.iter().cloned().collect(), tls).await;
            return Some((member.id, lists.into_values().next()?));
        }
    }
    None
}

/// Whether an etcd 3.4 or 3.5 completes a linearizable read. Its health check may log a request of
/// the v2 API, at which 3.6 panics. But these versions wait for the read index before they check the
/// caller (`Range` in their `v3_server.go`), so the refusal of a read proves as much.
async fn reads_before_refusing(client_url: &str, tls: &NodeTls) -> bool {
    let error = tls.client(PEER_TIMEOUT).get(client_url, &[0], false).await.err();
    error.is_none_or(|error| error.is_unauthorized())
}

/// The member list of a cluster with two voters, of which one has started and the other one is this
/// node. The two need each other for a quorum, so before this node runs, no quorum can confirm the
/// list, and the started voter's own list has to be enough. In all other cases, the other voters
/// can be a quorum without this node, and this returns `None`.
///
/// This may only be used if there is no sign that the node ever had data, because a voter that has
/// lost its data could vote twice in one term.
pub(crate) async fn list_of_only_started_voter(
    peers: &[String],
    own_urls: &[String],
    tls: &NodeTls,
) -> Option<MemberList> {
    let lists = read_local_lists(peers.iter().cloned().collect(), tls).await;
    lists.into_iter().find_map(|(url, list)| {
        let voters: Vec<_> =
            list.members.iter().filter(|member| member.role == Role::Voter).collect();
        let has_voter = |is_started: bool, urls: &[String]| {
            voters.iter().any(|voter| {
                voter.is_started() == is_started && have_common_url(&voter.peer_urls, urls)
            })
        };
        let are_both_there = voters.len() == 2
            && has_voter(true, std::slice::from_ref(&url))
            && has_voter(false, own_urls);
        are_both_there.then_some(MemberList {
            cluster: list.cluster,
            members: list.members,
            leader: None,
        })
    })
}

/// The members in all of these lists.
fn all_members(lists: &LocalMemberLists) -> impl Iterator<Item = &Member> {
    lists.values().flat_map(|list| &list.members)
}

/// Asks each of these peer URLs for the local member list. URLs that do not answer are left out.
async fn read_local_lists(urls: BTreeSet<String>, tls: &NodeTls) -> LocalMemberLists {
    let asked = urls.into_iter().map(|url| async {
        let answer = tls.peer_client().members(&url, PEER_TIMEOUT).await.ok()?;
        Some((url, answer))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Whether the peer ports of a quorum of started voters answer, according to at least one of these
/// lists. Each port is asked only once. Members that were added and have not started cannot answer
/// and do not count; the linearizable read that follows shows whether the others are a quorum.
async fn does_quorum_answer(peers: &[String], lists: &LocalMemberLists, tls: &NodeTls) -> bool {
    let listed = all_members(lists).flat_map(|member| &member.peer_urls);
    let not_yet_asked = listed.filter(|url| !peers.contains(url)).cloned().collect();
    let others = read_local_lists(not_yet_asked, tls).await;

    let answers = |url: &String| lists.contains_key(url) || others.contains_key(url);
    lists.values().any(|list| {
        let voters =
            list.members.iter().filter(|member| member.role == Role::Voter && member.is_started());
        let voters: Vec<_> = voters.collect();
        let answering = voters.iter().filter(|voter| voter.peer_urls.iter().any(answers)).count();
        !voters.is_empty() && answering >= quorum(voters.len())
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use serde_json::json;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers `/members` with a list of voters that have these URLs, of which the first `started`
    /// have started. Counts the requests in `asked`.
    async fn serve_members(
        listener: TcpListener,
        urls: Vec<String>,
        started: usize,
        asked: Arc<AtomicUsize>,
    ) {
        let voter = |(id, url): (usize, &String)| {
            let name = if id < started { "n" } else { "" };
            json!({ "id": id + 1, "name": name, "peerURLs": [url] })
        };
        let body = json!(urls.iter().enumerate().map(voter).collect::<Vec<_>>()).to_string();
        let head = format!("X-Etcd-Cluster-ID: c1\r\nContent-Length: {}", body.len());
        let answer = format!("HTTP/1.1 200 OK\r\n{head}\r\n\r\n{body}");

        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            asked.fetch_add(1, Ordering::Relaxed);
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    }

    async fn open_ports(count: usize) -> (Vec<String>, Vec<TcpListener>) {
        let mut urls = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            urls.push(format!("http://{}", listener.local_addr().unwrap()));
            listeners.push(listener);
        }
        (urls, listeners)
    }

    /// Asks a cluster of seven voters, of which `started` have started and `answering` answer, when
    /// the asking node knows the first `known`. Returns whether a quorum answers, and how often
    /// each answering voter was asked.
    async fn ask_seven_voters(
        started: usize,
        answering: usize,
        known: usize,
    ) -> (bool, Vec<usize>) {
        let (urls, mut listeners) = open_ports(7).await;
        listeners.truncate(answering);
        let asked: Vec<_> = listeners.iter().map(|_| Arc::new(AtomicUsize::new(0))).collect();
        for (listener, asked) in listeners.into_iter().zip(&asked) {
            tokio::spawn(serve_members(listener, urls.clone(), started, Arc::clone(asked)));
        }

        let peers = &urls[..known];
        let tls = &NodeTls::default();
        let lists = read_local_lists(peers.iter().cloned().collect(), tls).await;
        let has_quorum = does_quorum_answer(peers, &lists, tls).await;
        (has_quorum, asked.iter().map(|count| count.load(Ordering::Relaxed)).collect())
    }

    #[tokio::test]
    async fn each_peer_is_asked_once_and_a_quorum_is_enough() {
        assert_eq!(ask_seven_voters(7, 7, 6).await, (true, vec![1; 7]));
        // Also if the node knows only one voter, whose list names the others.
        assert_eq!(ask_seven_voters(7, 4, 1).await, (true, vec![1; 4]));
        assert_eq!(ask_seven_voters(7, 3, 7).await, (false, vec![1; 3]));
        assert_eq!(ask_seven_voters(7, 0, 7).await, (false, vec![]));
        // Voters that have not started do not count.
        assert_eq!(ask_seven_voters(5, 3, 7).await, (true, vec![1; 3]));
        assert_eq!(ask_seven_voters(6, 3, 7).await, (false, vec![1; 3]));
    }

    #[tokio::test]
    async fn the_list_of_one_voter_counts_only_if_the_other_one_is_the_node_that_asks() {
        let accepts_list = |started: usize, voters: usize| async move {
            let (urls, mut listeners) = open_ports(voters).await;
            let first = listeners.remove(0);
            let asked = Arc::new(AtomicUsize::new(0));
            tokio::spawn(serve_members(first, urls.clone(), started, asked));
            let ask = async |own: &String| {
                list_of_only_started_voter(
                    &urls[..1],
                    std::slice::from_ref(own),
                    &NodeTls::default(),
                )
                .await
                .is_some()
            };
            (ask(&urls[1]).await, ask(&"http://127.0.0.1:1".to_owned()).await)
        };

        assert_eq!(accepts_list(1, 2).await, (true, false));
        // If both voters have started, this node may have voted already. Of three voters, the two
        // others can be a quorum.
        assert_eq!(accepts_list(2, 2).await, (false, false));
        assert_eq!(accepts_list(1, 3).await, (false, false));
        assert_eq!(accepts_list(2, 3).await, (false, false));
    }
}
