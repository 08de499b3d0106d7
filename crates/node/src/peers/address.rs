//! Compares peer URLs with the address of this node, and finds out whether a process answers at one.

use std::time::Duration;

use futures_util::future::join_all;
use hyper::Uri;
use quorate_client::{ClientError, peer};
use quorate_cluster::ExitKind;
use quorate_cluster::render::{DEFAULT_PEER_URL, NodeConfig};
use quorate_cluster::tls::with_scheme;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::PEER_TIMEOUT;
use crate::listen_urls::socket_address;
use crate::refusal::{StartRefusal, refusal};

/// How long a connection has to stay open to count as accepted by a member. A port that a container
/// engine forwards accepts connections even if nothing listens behind it, and closes them at once.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Whether a node with this configuration is reached at one of these URLs. If the configuration has
/// no advertised peer URL, the addresses on which the node listens are compared. A node that has
/// run before needs no advertised URL.
pub(crate) fn is_reached_at(config: &NodeConfig, urls: &[String]) -> bool {
    let advertised = &config.initial_advertise_peer_urls;
    let listen = &config.listen_peer_urls;
    if *advertised != [DEFAULT_PEER_URL] || listen == advertised {
        return have_common_address(advertised, urls);
    }

    // A node that listens on all addresses may be reached at any of them.
    let is_any = |url: &String| url.contains("//0.0.0.0:") || url.contains("//[::]:");
    listen.iter().any(is_any) || have_common_address(listen, urls)
}

/// Whether two lists have a URL in common. Upper and lower case, and a slash at the end, make no
/// difference.
pub(super) fn have_common_url(some: &[String], others: &[String]) -> bool {
    let plain = |url: &String| url.trim_end_matches('/').to_ascii_lowercase();
    some.iter().any(|one| others.iter().any(|other| plain(one) == plain(other)))
}

/// Whether two lists of URLs have an address in common, whatever their schemes are. A host name
/// equals the IP address that it resolves to.
fn have_common_address(some: &[String], others: &[String]) -> bool {
    let without_tls =
        |urls: &[String]| urls.iter().map(|url| with_scheme(url, false)).collect::<Vec<_>>();
    if have_common_url(&without_tls(some), &without_tls(others)) {
        return true;
    }

    let resolve = |url: &String| socket_address(url).ok();
    let mut addresses = some.iter().filter_map(resolve);
    addresses.any(|one| others.iter().any(|other| resolve(other) == Some(one)))
}

/// Refuses to create a cluster if this node's entry in the initial cluster has another address than
/// the one that it advertises, because the member list would keep the address of the initial
/// cluster.
pub(crate) fn check_listed_address(config: &NodeConfig) -> Result<(), StartRefusal> {
    let advertised = &config.initial_advertise_peer_urls;
    let own_entries = config.initial_cluster.iter().filter(|(name, _)| *name == config.name);
    let listed: Vec<_> = own_entries.map(|(_, url)| url.clone()).collect();

    // Host names that cannot be resolved yet may belong to the same address.
    let is_unknown = |url: &String| socket_address(url).is_err();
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

/// One of a member's peer URLs, or of those that this node advertises, at which a process answers.
pub(crate) async fn find_answering_url(
    peer_urls: &[String],
    advertised: &[String],
) -> Option<String> {
    let urls = peer_urls.iter().chain(advertised.iter().filter(|url| !peer_urls.contains(url)));
    let asked = urls.map(|url| async move { is_answered(url).await.then(|| url.clone()) });
    join_all(asked).await.into_iter().flatten().next()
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

    #[test]
    fn urls_are_equal_whatever_their_case_and_with_or_without_a_final_slash() {
        let known = ["http://10.0.0.1:2380".to_owned(), "http://b:1".to_owned()];
        let is_known = |url: &str| have_common_url(&[url.to_owned()], &known);

        assert!(is_known("HTTP://10.0.0.1:2380/") && is_known("http://B:1"));
        assert!(!is_known("http://10.0.0.9:2380"));
    }
}
