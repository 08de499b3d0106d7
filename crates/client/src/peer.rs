//! Reads from a member's peer port over HTTP/1. A joining node knows only peer URLs, so it
//! first asks there for the other members and their client URLs.
//!
//! A member answers here from its local state, without a quorum, even if it is cut off or was
//! removed. No decision may be based on one such answer alone (safety 5). The exception is
//! [`PeerClient::confirmed_members`].

use std::time::Duration;

use hyper::header::IF_NONE_MATCH;
use hyper::http::HeaderName;
use quorate_cluster::{ClusterId, Member, MemberId, Role};
use quorate_io::tls::Tls;
use serde::Deserialize;

use super::deadlines::{self, Deadline};
use super::get_request::{GetRequest, HttpAnswer};
use super::page_connections::PageConnections;
use super::{ClientError, TimeLimit};

const PREFER_HEADER: HeaderName = HeaderName::from_static("prefer");

/// A member's local member list, read from its peer port. It may be outdated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerMembers {
    /// The cluster to which the member belongs.
    pub cluster: ClusterId,
    /// The member's own copy of the member list, sorted by ID.
    pub members: Vec<Member>,
}

/// The version of a member and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberVersion {
    /// The version of the member's engine, such as `3.4.23`.
    pub server: String,
    /// The version that all members support, such as `3.4.0`; `None` until the members have agreed
    /// on it.
    pub cluster: Option<String>,
}

/// A member as etcd's peer port writes it in JSON; empty fields are missing or null.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WireMember {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(default, rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    #[serde(default)]
    is_learner: bool,
}

#[derive(Deserialize)]
struct WireVersion {
    etcdserver: String,
    #[serde(default)]
    etcdcluster: String,
}

/// Reads from peer ports that may require TLS.
#[derive(Clone, Debug, Default)]
pub struct PeerClient {
    tls: Tls,
    /// `None` if each request has a connection of its own.
    kept: Option<PageConnections>,
}

impl PeerClient {
    /// A client with these certificates for `https://` URLs.
    pub fn new(tls: Tls) -> PeerClient {
        PeerClient { tls, kept: None }
    }

    /// A client with the same certificates that keeps its connections open between requests.
    #[must_use]
    pub fn keeping_connections(&self) -> PeerClient {
        PeerClient { tls: self.tls.clone(), kept: Some(PageConnections::default()) }
    }

    /// Reads `/members` of a member's peer URL.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unreachable`], [`ClientError::Timeout`], [`ClientError::Interrupted`], or
    /// [`ClientError::BadAnswer`] if something other than an etcd member listens there.
    pub async fn members(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<PeerMembers, ClientError> {
        self.read_members(url_under(peer_url, "members"), timeout).await
    }

    /// The member list right after a linearizable read, so with a quorum behind it.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::members`]. An upstream etcd does not have this page.
    pub async fn confirmed_members(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<PeerMembers, ClientError> {
        self.read_members(url_under(peer_url, "members/confirmed"), timeout).await
    }

    /// The size of the member's database in bytes.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::confirmed_members`].
    pub async fn db_size(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<u64, ClientError> {
        let request =
            GetRequest::new("size by the peer port", url_under(peer_url, "members/dbsize"));
        request.parse_json(&self.send(&request, timeout).await?)
    }

    /// Whether the member has had a quorum since its start. Until then, the calls of its clients wait.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::confirmed_members`].
    pub async fn is_ready(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<bool, ClientError> {
        let request =
            GetRequest::new("readiness by the peer port", url_under(peer_url, "members/ready"));
        request.parse_json(&self.send(&request, timeout).await?)
    }

    async fn read_members(
        &self,
        url: String,
        timeout: impl Into<TimeLimit>,
    ) -> Result<PeerMembers, ClientError> {
        let request = GetRequest::new("members by the peer port", url);
        let answer = self.send(&request, timeout).await?;
        let members: Vec<WireMember> = request.parse_json(&answer)?;
        let cluster = request.cluster_id(&answer)?;
        let mut members: Vec<_> = members.into_iter().map(Member::from).collect();
        members.sort_unstable_by_key(|it| it.id);
        Ok(PeerMembers { cluster, members })
    }

    /// The ID of the cluster whose member answers at a peer URL. An upstream etcd that was
    /// restarted before it ever reached a quorum knows its cluster ID but no member list: its
    /// `/members` is `null`.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::members`].
    pub async fn cluster_id(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<ClusterId, ClientError> {
        let request = GetRequest::new("members by the peer port", url_under(peer_url, "members"));
        request.cluster_id(&self.send(&request, timeout).await?)
    }

    /// Whether the member at this peer URL runs an upstream etcd. Only etcd answers `/raft/probing`
    /// (in its `rafthttp`), and the embedded engine does not.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::members`].
    pub async fn runs_upstream_etcd(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<bool, ClientError> {
        let request =
            GetRequest::new("raft's probe by the peer port", url_under(peer_url, "raft/probing"));
        match self.send(&request, timeout).await?.status {
            200 => Ok(true),
            404 => Ok(false),
            status => Err(request.bad_answer_error(&format!("the answer has status {status}"))),
        }
    }

    /// Reads `/version` of a member's peer URL.
    ///
    /// # Errors
    ///
    /// As [`PeerClient::members`].
    pub async fn version(
        &self,
        peer_url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<MemberVersion, ClientError> {
        let request = GetRequest::new("version by the peer port", url_under(peer_url, "version"));
        let version: WireVersion = request.parse_json(&self.send(&request, timeout).await?)?;
        let agreed = !matches!(version.etcdcluster.as_str(), "" | "not_decided");
        Ok(MemberVersion {
            server: version.etcdserver,
            cluster: agreed.then_some(version.etcdcluster),
        })
    }

    /// Sends a GET for any URL. Redirects are not followed.
    ///
    /// # Errors
    ///
    /// [`ClientError::Unreachable`] if nothing was sent, [`ClientError::Timeout`],
    /// [`ClientError::Interrupted`], or [`ClientError::BadAnswer`] if the answer is not HTTP/1 or
    /// its body has more than [`MAX_BODY_BYTES`](crate::MAX_BODY_BYTES) bytes.
    pub async fn http_get(
        &self,
        url: &str,
        timeout: impl Into<TimeLimit>,
    ) -> Result<HttpAnswer, ClientError> {
        self.send(&GetRequest::new("GET", url.to_owned()), timeout).await
    }

    async fn send(
        &self,
        request: &GetRequest,
        limit: impl Into<TimeLimit>,
    ) -> Result<HttpAnswer, ClientError> {
        let deadline = Deadline::new(limit);
        let exchange = async {
            match &self.kept {
                Some(connections) => connections.get(request, &self.tls).await,
                None => request.run_on_own_connection(&self.tls).await,
            }
        };

        let answer = deadlines::within(|| deadline.for_url(&request.url), exchange).await;
        answer.unwrap_or_else(|after| Err(request.timeout_error(after)))
    }
}

/// [`PeerClient::members`] without certificates.
///
/// # Errors
///
/// Those of that method.
pub async fn members(
    peer_url: &str,
    timeout: impl Into<TimeLimit>,
) -> Result<PeerMembers, ClientError> {
    PeerClient::default().members(peer_url, timeout).await
}

/// [`PeerClient::cluster_id`] without certificates.
///
/// # Errors
///
/// Those of that method.
pub async fn cluster_id(
    peer_url: &str,
    timeout: impl Into<TimeLimit>,
) -> Result<ClusterId, ClientError> {
    PeerClient::default().cluster_id(peer_url, timeout).await
}

/// [`PeerClient::version`] without certificates.
///
/// # Errors
///
/// As [`members`].
pub async fn version(
    peer_url: &str,
    timeout: impl Into<TimeLimit>,
) -> Result<MemberVersion, ClientError> {
    PeerClient::default().version(peer_url, timeout).await
}

/// [`PeerClient::http_get`] without certificates.
///
/// # Errors
///
/// Those of that method.
pub async fn http_get(url: &str, timeout: impl Into<TimeLimit>) -> Result<HttpAnswer, ClientError> {
    PeerClient::default().http_get(url, timeout).await
}

/// Like [`http_get`], but asks the server to answer only when the page's `ETag` differs from
/// `known_etag`. Returns `None` if the page has not changed after `wait`. (The header is
/// `Prefer: wait`, RFC 7240 §4.3.)
///
/// # Errors
///
/// As [`http_get`].
pub async fn http_get_if_changed(
    url: &str,
    known_etag: &str,
    wait: Duration,
    timeout: impl Into<TimeLimit>,
) -> Result<Option<HttpAnswer>, ClientError> {
    let mut request = GetRequest::new("GET what is new", url.to_owned());
    request.headers = vec![
        (IF_NONE_MATCH, known_etag.to_owned()),
        (PREFER_HEADER, format!("wait={}", wait.as_secs())),
    ];

    let timeout = wait + Deadline::new(timeout).for_url(url);
    let answer = PeerClient::default().send(&request, timeout).await?;
    Ok((answer.status != 304).then_some(answer))
}

pub(super) fn url_under(peer_url: &str, path: &str) -> String {
    format!("{}/{path}", peer_url.trim_end_matches('/'))
}

impl From<WireMember> for Member {
    fn from(it: WireMember) -> Member {
        Member {
            id: MemberId(it.id),
            name: it.name,
            peer_urls: it.peer_urls.unwrap_or_default(),
            client_urls: it.client_urls.unwrap_or_default(),
            role: if it.is_learner { Role::Learner } else { Role::Voter },
        }
    }
}
