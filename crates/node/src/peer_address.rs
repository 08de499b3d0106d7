//! Finds out whether a node's data is its own or a copy of another node's, by comparing the address
//! of the node with the address at which the cluster reaches the data's member.
//!
//! [`unverified_data`](super::unverified_data) decides with this information whether the node may
//! start. If so, this module writes the stamp, a file that says whose data the node has, if the
//! home has none. It also keeps the member's peer URLs in the copy of the stamp in the data
//! directory up to date.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Uri;
use quorate_client::{ClientError, peer};
use quorate_cluster::render::{DEFAULT_PEER_URL, NodeConfig};
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{DataOwner, ExitKind, Member, MemberId, MemberList, founding_member_id};
use quorate_engine::raft;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::barrier::StartRefusal;
use super::data::EngineKind;
use super::decide::StartContext;
use super::engine_check::wrong_engine_refusal;
use super::home::{HomeLock, NodeHome, StampCopy, UnverifiedData};
use super::listen_urls;
use super::prepare::{PEER_TIMEOUT, new_stamp, refusal};
use super::quorum_answer::find_quorum_answer;
use super::tls::NodeTls;
use super::unverified_data::{DataOrigin, have_common_url};

/// How long a connection has to stay open to count as accepted by a member, and how long the
/// running member may take to list its peer URLs. A port that a container engine forwards accepts
/// connections even if nothing listens behind it, and closes them at once.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Finds out what is known of the origin of this data, which may be a copy of another node's.
/// `trusted` is the member for which the user says that this is its only data (`--trust-data`).
pub(super) async fn find_data_origin(
    home: &NodeHome,
    data: &UnverifiedData,
    config: &NodeConfig,
    live: Option<&MemberList>,
    trusted: Option<MemberId>,
) -> DataOrigin {
    let UnverifiedData { ids, stamp_copy } = data;
    let owner = DataOwner {
        cluster: ids.cluster,
        member: ids.member,
        founding: stamp_copy.as_ref().and_then(|it| it.stamp.founding),
    };
    let advertised = &config.initial_advertise_peer_urls;
    let mut peer_urls = stamp_copy.as_ref().map(|it| it.peer_urls.clone()).unwrap_or_default();
    let listed = live.and_then(|it| it.members.iter().find(|it| it.id == owner.member));
    // The settings have to tell whether there are other members, because the member list in an
    // upstream etcd's data is not read.
    let mut is_only_member = config.initial_cluster.iter().all(|(name, _)| *name == config.name);
    if let Some(listed) = listed {
        peer_urls.clone_from(&listed.peer_urls);
    } else if peer_urls.is_empty() && is_founding_id(config, owner.member) {
        peer_urls.clone_from(advertised);
    } else if live.is_none()
        && ids.engine == EngineKind::Embedded
        && !is_reached_at(config, &peer_urls)
    {
        match raft::stored_peer_urls(&home.engine_dir()).await {
            Ok(list) => {
                is_only_member = list.len() == 1 && list.contains_key(&owner.member);
                if let Some(urls) = list.get(&owner.member).filter(|urls| !urls.is_empty()) {
                    peer_urls.clone_from(urls);
                }
            }
            // If the data cannot be read, a start from it fails with a more precise error.
            Err(error) => {
                is_only_member = false;
                tracing::warn!(%error, "the member list in the data cannot be read");
            }
        }
    }
    DataOrigin {
        is_at_own_address: is_reached_at(config, &peer_urls),
        answering_url: find_answering_url(&peer_urls, advertised).await,
        is_trusted: trusted == Some(owner.member),
        is_only_member,
        owner,
        peer_urls,
    }
}

/// Unless a quorum has answered, asks the peers that moved data names. The settings may name none, as kubeadm's.
pub(super) async fn ask_stored_peers(
    live: &mut Option<MemberList>,
    home: &NodeHome,
    UnverifiedData { ids, stamp_copy }: &UnverifiedData,
    config: &NodeConfig,
    tls: &NodeTls,
) {
    let is_moved = stamp_copy.as_ref().is_some_and(|it| !is_reached_at(config, &it.peer_urls));
    if live.is_none() && is_moved && ids.engine == EngineKind::Embedded {
        // If the data cannot be read, a start from it fails with a more precise error.
        let mut stored = raft::stored_peer_urls(&home.engine_dir()).await.unwrap_or_default();
        stored.remove(&ids.member);
        *live = find_quorum_answer(&stored.into_values().flatten().collect::<Vec<_>>(), tls).await;
    }
}

/// One of a member's peer URLs, or of those that this node advertises, at which a process answers.
pub(super) async fn find_answering_url(
    peer_urls: &[String],
    advertised: &[String],
) -> Option<String> {
    let urls = peer_urls.iter().chain(advertised.iter().filter(|url| !peer_urls.contains(url)));
    let asked = urls.map(|url| async move { is_answered(url).await.then(|| url.clone()) });
    join_all(asked).await.into_iter().flatten().next()
}

/// Whether this node gets this member ID if it creates a cluster with these settings. The ID is a
/// hash of its peer URLs and the cluster token.
fn is_founding_id(config: &NodeConfig, member: MemberId) -> bool {
    // The URLs in the initial cluster are not used, because people often copy that setting without
    // changing it.
    let urls = config.initial_advertise_peer_urls.iter().map(String::as_str);
    founding_member_id(urls, &config.initial_cluster_token) == member
}

/// Whether a node with this configuration is reached at one of these URLs. If the configuration has
/// no advertised peer URL, the addresses on which the node listens are compared. A node that has
/// run before needs no advertised URL.
pub(super) fn is_reached_at(config: &NodeConfig, urls: &[String]) -> bool {
    let (advertised, listen) = (&config.initial_advertise_peer_urls, &config.listen_peer_urls);
    if *advertised != [DEFAULT_PEER_URL] || listen == advertised {
        return have_common_address(advertised, urls);
    }
    // A node that listens on all addresses may be reached at any of them.
    let is_any = |url: &String| url.contains("//0.0.0.0:") || url.contains("//[::]:");
    listen.iter().any(is_any) || have_common_address(listen, urls)
}

/// Whether two lists of URLs have an address in common, whatever their schemes are. A host name
/// equals the IP address that it resolves to.
fn have_common_address(some: &[String], others: &[String]) -> bool {
    let address = |url: &String| listen_urls::socket_address(url).ok();
    let plain = |urls: &[String]| urls.iter().map(|it| with_scheme(it, false)).collect::<Vec<_>>();
    have_common_url(&plain(some), &plain(others))
        || some
            .iter()
            .filter_map(address)
            .any(|one| others.iter().any(|it| address(it) == Some(one)))
}

/// Refuses to create a cluster if this node's entry in the initial cluster has another address than
/// the one that it advertises, because the member list would keep the address of the initial
/// cluster.
pub(super) fn check_listed_address(config: &NodeConfig) -> Result<(), StartRefusal> {
    let advertised = &config.initial_advertise_peer_urls;
    let listed = config.initial_cluster.iter().filter(|(name, _)| *name == config.name);
    let listed: Vec<_> = listed.map(|(_, url)| url.clone()).collect();
    // Host names that cannot be resolved yet may belong to the same address.
    let is_unknown = |url: &String| listen_urls::socket_address(url).is_err();
    if have_common_address(&listed, advertised) || listed.iter().chain(advertised).any(is_unknown) {
        return Ok(());
    }
    let what = format!(
        "--initial-cluster has {}={}, and --initial-advertise-peer-urls={}: the other members are told \
         the first; write the same in both",
        config.name,
        listed.join(","),
        advertised.join(",")
    );
    Err(refusal(ExitKind::BadConfig, what))
}

/// Whether a process answers at a peer URL. A process that accepts the connection and sends nothing
/// counts too, because it may be a frozen member.
async fn is_answered(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let Some(authority) = uri.authority() else { return false };
    let host = authority.host().trim_matches(['[', ']']);
    let address = (host, authority.port_u16().unwrap_or(80));
    let Ok(Ok(mut stream)) = timeout(PEER_TIMEOUT, TcpStream::connect(address)).await else {
        return false;
    };
    if uri.scheme_str() != Some("http") {
        let closed = timeout(PROBE_TIMEOUT, stream.read_u8()).await;
        return !matches!(closed, Ok(Err(_)));
    }
    drop(stream);
    match peer::http_get(&format!("{}/members", url.trim_end_matches('/')), PEER_TIMEOUT).await {
        // These errors come from a proxy without a server behind it, or from a node without data
        // that waits for others to create a cluster.
        Ok(answer) => !matches!(answer.status, 502..=504),
        Err(ClientError::Unreachable { .. } | ClientError::Interrupted { .. }) => false,
        Err(_) => true,
    }
}

/// Refuses data that the other engine wrote and that may not be this node's. If it is of an etcd
/// that ran without `quorate`, the message says how to go on with it.
pub(super) fn check_data_engine(
    engine: EngineKind,
    home: &NodeHome,
    data: &UnverifiedData,
) -> Result<(), StartRefusal> {
    match (data.ids.engine, &data.stamp_copy) {
        (data_engine, _) if data_engine == engine => Ok(()),
        (data_engine, Some(_)) => Err(wrong_engine_refusal(home, data_engine)),
        (_, None) => {
            let what = format!(
                "{} holds the data of an etcd, member {} of cluster {}; it is left as it is. To go on \
                 with it, run that etcd, with its own settings: --exec /usr/bin/etcd. If it is the only \
                 member, --import-etcd converts its data in place. Move a larger cluster with a standby \
                 or a snapshot",
                home.data_dir().display(),
                data.ids.member,
                data.ids.cluster
            );
            Err(refusal(ExitKind::Foreign, what))
        }
    }
}

/// Writes the stamp, which says whose data the home has, if it is missing there. Data of an etcd
/// that ran without `quorate` gets a new stamp. Its copy in the data directory is written first,
/// because data without one would count as stale once the home has a stamp.
pub(super) fn restore_stamp(
    home: &NodeHome,
    lock: &HomeLock,
    data: &UnverifiedData,
    data_origin: &DataOrigin,
) -> Result<(), StartRefusal> {
    let stamp = if let Some(stamp_copy) = &data.stamp_copy {
        stamp_copy.stamp
    } else {
        let stamp = new_stamp(data_origin.owner.cluster, data_origin.owner.member, None)?;
        home.write_stamp_copy(lock, &stamp, &[])?;
        stamp
    };
    if home.read_stamp()? != Some(stamp) {
        tracing::info!(member = %stamp.member, home = %home.dir().display(), "the data is this node's");
        home.write_stamp(lock, &stamp)?;
    }
    Ok(())
}

/// Saves the member's peer URLs in the data directory. If the home is lost, they show whether the
/// data still has the same address.
pub(super) fn save_peer_urls(
    home: &NodeHome,
    lock: &HomeLock,
    config: &NodeConfig,
    live: Option<&MemberList>,
    context: &StartContext,
) {
    let Ok(Some(stamp_copy)) = home.read_stamp_copy() else { return };
    let member = stamp_copy.stamp.member;
    let listed = live.and_then(|it| it.members.iter().find(|it| it.id == member));
    let data_origin = context.data_origin.as_ref();
    let known = match (listed, data_origin) {
        (Some(listed), _) => &listed.peer_urls,
        // The only member may get a learner before anybody has told its own list of the new address.
        (None, Some(it)) if it.is_trusted || it.is_only_member && !it.is_at_own_address => {
            &context.peer_urls
        }
        // Without an answer from a quorum, nothing is more reliable than what was saved before.
        (None, _) if !stamp_copy.peer_urls.is_empty() => return,
        (None, Some(data_origin)) => &data_origin.peer_urls,
        (None, None) if is_founding_id(config, member) => &context.peer_urls,
        (None, None) => return,
    };
    if *known == stamp_copy.peer_urls {
        return;
    }
    write_peer_urls(home, lock, &stamp_copy, known);
}

/// Asks the running etcd for the peer URLs of its member, and saves them in the data directory.
/// `etcdctl member update` may have changed them, and when etcd no longer runs, they cannot be read
/// from its data.
pub(super) async fn save_changed_peer_urls(
    home: &NodeHome,
    lock: &HomeLock,
    config: &NodeConfig,
    tls: &NodeTls,
) {
    let Ok(Some(stamp_copy)) = home.read_stamp_copy() else { return };
    let member = stamp_copy.stamp.member;
    for url in &config.initial_advertise_peer_urls {
        let Ok(list) = tls.peer_client().members(url, PROBE_TIMEOUT).await else { continue };
        let own = list.members.iter().find(|it| it.id == member);
        // If the member was moved here and the user has trusted its data, the list may still have
        // the old address, which is not saved.
        let has_changed = |it: &&Member| {
            it.peer_urls != stamp_copy.peer_urls && is_reached_at(config, &it.peer_urls)
        };
        if let Some(own) = own.filter(has_changed) {
            write_peer_urls(home, lock, &stamp_copy, &own.peer_urls);
        }
        return;
    }
}

/// Writes `quorate-stamp.json` in the data directory again, with these peer URLs. A failure is only
/// logged.
fn write_peer_urls(home: &NodeHome, lock: &HomeLock, stamp_copy: &StampCopy, peer_urls: &[String]) {
    if let Err(error) = home.write_stamp_copy(lock, &stamp_copy.stamp, peer_urls) {
        tracing::warn!(%error, "the member's peer URLs cannot be saved beside its data");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Whether a server that gives this answer counts as answering; `None` closes each connection
    /// at once.
    async fn counts_as_answered(scheme: &str, answer: Option<&'static str>) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                if let Some(answer) = answer {
                    tokio::spawn(async move {
                        let _ = stream.read_u8().await;
                        let _ = stream.write_all(answer.as_bytes()).await;
                        // Keeps the connection open until the other side closes it.
                        while stream.read_u8().await.is_ok() {}
                    });
                }
            }
        });
        let answered = is_answered(&url).await;
        server.abort();
        answered
    }

    #[tokio::test]
    async fn members_count_as_answering_also_if_frozen_or_behind_tls_and_a_forwarded_port_does_not()
    {
        const MEMBER_ANSWER: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]";
        const PROXY_ANSWER: &str = "HTTP/1.1 503 No upstream\r\nContent-Length: 0\r\n\r\n";
        assert!(counts_as_answered("http", Some(MEMBER_ANSWER)).await);
        assert!(
            counts_as_answered("http", Some("")).await
                && counts_as_answered("https", Some("")).await
        );
        assert!(!counts_as_answered("http", Some(PROXY_ANSWER)).await);
        assert!(
            !counts_as_answered("http", None).await && !counts_as_answered("https", None).await
        );
        assert!(!is_answered("http://127.0.0.1:1").await && !is_answered("unix://x").await);
    }
}
