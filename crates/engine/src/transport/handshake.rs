//! The handshake between two members: an HTTP/1 upgrade request whose headers name both members,
//! and the typed refusals.
//!
//! Headers that etcd has, too, have the same names (its `rafthttp/http.go`). Both sides check each
//! other: the called member can refuse the request, and the caller checks the response.

use std::time::Duration;

use hyper::header::{CONNECTION, HeaderMap, HeaderName, HeaderValue, UPGRADE};
use hyper::{Method, StatusCode};
use quorate_types::{ClusterId, Incarnation, MemberId};
use serde::{Deserialize, Serialize};

use super::Lane;

/// The path of the upgrade request.
pub const HANDSHAKE_PATH: &str = "/quorate/raft";
/// The name of the protocol, and its version after the slash.
pub const HANDSHAKE_PROTOCOL: &str = "quorate-raft/1";
/// The header with the sender's cluster ID. As with etcd, every response of a peer port has it.
pub const CLUSTER_HEADER: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

const FROM_HEADER: HeaderName = HeaderName::from_static("x-server-from");
const TO_HEADER: HeaderName = HeaderName::from_static("x-raft-to");
const INCARNATION_HEADER: HeaderName = HeaderName::from_static("x-quorate-incarnation");
const SEEN_DATA_HEADER: HeaderName = HeaderName::from_static("x-quorate-seen-data");
const LANE_HEADER: HeaderName = HeaderName::from_static("x-quorate-lane");
const SILENCE_HEADER: HeaderName = HeaderName::from_static("x-quorate-silence-ms");

/// The maximum length of a refusal's text in bytes; the rest is cut off.
const MAX_DETAIL_BYTES: usize = 1024;

/// The identity of a member in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The member's cluster.
    pub cluster: ClusterId,
    /// The member's ID.
    pub member: MemberId,
    /// The incarnation of the member's data: a random number, which is different if the data was
    /// lost and created again.
    pub incarnation: Incarnation,
}

impl Identity {
    fn write_headers(&self, headers: &mut HeaderMap) {
        headers.insert(CLUSTER_HEADER, to_header_value(self.cluster));
        headers.insert(FROM_HEADER, to_header_value(self.member));
        headers.insert(INCARNATION_HEADER, to_header_value(self.incarnation));
    }

    fn from_headers(headers: &HeaderMap) -> Result<Identity, String> {
        Ok(Identity {
            cluster: parse_header(headers, &CLUSTER_HEADER)?,
            member: parse_header(headers, &FROM_HEADER)?,
            incarnation: parse_header(headers, &INCARNATION_HEADER)?,
        })
    }
}

/// A member's request for a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// The member that sends the request.
    pub from: Identity,
    /// The member to which it wants to connect.
    pub to: MemberId,
    /// The purpose of the connection.
    pub lane: Lane,
    /// If nothing arrives from the sender for this time, the connection is broken. The sender sends
    /// pings at least four times as often.
    pub silence_timeout: Duration,
}

/// Why a member refuses a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RefusalKind {
    /// The two members belong to different clusters.
    ClusterIdMismatch,
    /// The requesting member was removed from the cluster.
    Removed,
    /// The data of the requesting member has another incarnation than the cluster knows. It was
    /// emptied, or replaced by an older copy.
    WrongIncarnation,
    /// Another member than the requested one listens there.
    WrongTarget,
    /// The two members use different versions of the protocol.
    Version,
    /// The request cannot be parsed.
    Malformed,
    /// The member is starting or stopping, or has too many connections. Try again later.
    NotReady,
}

impl RefusalKind {
    /// The HTTP status of the response.
    pub fn status(self) -> StatusCode {
        match self {
            RefusalKind::ClusterIdMismatch => StatusCode::PRECONDITION_FAILED,
            RefusalKind::Removed => StatusCode::GONE,
            RefusalKind::WrongIncarnation => StatusCode::CONFLICT,
            RefusalKind::WrongTarget => StatusCode::MISDIRECTED_REQUEST,
            RefusalKind::Version => StatusCode::UPGRADE_REQUIRED,
            RefusalKind::Malformed => StatusCode::BAD_REQUEST,
            RefusalKind::NotReady => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

/// A refusal, as it is sent in a response or a frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct Refusal {
    /// The reason, for programs.
    pub kind: RefusalKind,
    /// The reason, for people.
    pub detail: String,
}

impl Refusal {
    /// Creates a refusal; a long text is cut off.
    pub fn new(kind: RefusalKind, detail: impl Into<String>) -> Refusal {
        let mut detail = detail.into();
        // A text from another member can have any length.
        detail.truncate(detail.floor_char_boundary(MAX_DETAIL_BYTES));
        Refusal { kind, detail }
    }

    /// Encodes the refusal as JSON.
    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes a refusal; `None` if `bytes` is none.
    pub(super) fn from_json(bytes: &[u8]) -> Option<Refusal> {
        let Refusal { kind, detail } = serde_json::from_slice(bytes).ok()?;
        Some(Refusal::new(kind, detail))
    }
}

impl Handshake {
    /// The headers of the upgrade request.
    pub fn headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static(HANDSHAKE_PROTOCOL));
        self.from.write_headers(&mut headers);
        headers.insert(TO_HEADER, to_header_value(self.to));
        headers.insert(LANE_HEADER, HeaderValue::from_static(self.lane.name()));
        headers.insert(SILENCE_HEADER, to_header_value(self.silence_timeout.as_millis()));
        headers
    }

    /// Parses the headers of an upgrade request.
    ///
    /// # Errors
    ///
    /// [`RefusalKind::Version`] or [`RefusalKind::Malformed`].
    pub fn from_headers(method: &Method, headers: &HeaderMap) -> Result<Handshake, Refusal> {
        let malformed = |what: String| Refusal::new(RefusalKind::Malformed, what);
        if method != Method::GET || !is_upgrade(headers) {
            return Err(malformed(format!(
                "{HANDSHAKE_PATH} is for `Upgrade: {HANDSHAKE_PROTOCOL}` only"
            )));
        }
        let offered_protocols =
            headers.get(UPGRADE).and_then(|it| it.to_str().ok()).unwrap_or_default();
        if !offered_protocols.split(',').any(|it| it.trim() == HANDSHAKE_PROTOCOL) {
            let what = format!(
                "this member speaks {HANDSHAKE_PROTOCOL}, the one that asks {offered_protocols:?}"
            );
            return Err(Refusal::new(RefusalKind::Version, what));
        }
        let lane: String = parse_header(headers, &LANE_HEADER).map_err(malformed)?;
        let silence_timeout = parse_header(headers, &SILENCE_HEADER).map_err(malformed)?;
        Ok(Handshake {
            from: Identity::from_headers(headers).map_err(malformed)?,
            to: parse_header(headers, &TO_HEADER).map_err(malformed)?,
            lane: Lane::parse(&lane).ok_or_else(|| malformed(format!("no lane {lane:?}")))?,
            silence_timeout: Duration::from_millis(silence_timeout),
        })
    }

    /// Checks what does not depend on the replicated state: whether the sender belongs to the same
    /// cluster, and whether it wants to connect to this member.
    ///
    /// # Errors
    ///
    /// [`RefusalKind::ClusterIdMismatch`] or [`RefusalKind::WrongTarget`].
    pub fn check_ids(&self, own: &Identity) -> Result<(), Refusal> {
        if self.from.cluster != own.cluster {
            return Err(Refusal::new(
                RefusalKind::ClusterIdMismatch,
                format!(
                    "member {} belongs to cluster {}, member {} to cluster {}",
                    self.from.member, self.from.cluster, own.member, own.cluster
                ),
            ));
        }
        let what = if self.to != own.member {
            format!("this is member {}, not {}", own.member, self.to)
        } else if self.from.member == own.member {
            format!("two members have the ID {}", own.member)
        } else {
            return Ok(());
        };
        Err(Refusal::new(RefusalKind::WrongTarget, what))
    }
}

/// Adds to a request whether its sender knows that the member which it calls has had data.
pub(super) fn write_has_seen_data(headers: &mut HeaderMap, has_seen_data: bool) {
    headers.insert(SEEN_DATA_HEADER, to_header_value(has_seen_data));
}

/// Reads what [`write_has_seen_data`] has added. A request without it proves nothing.
pub(super) fn read_has_seen_data(headers: &HeaderMap) -> bool {
    parse_header(headers, &SEEN_DATA_HEADER).unwrap_or(false)
}

/// The headers of a response that accepts (status 101) or refuses the handshake.
pub(super) fn response_headers(own: &Identity, is_accepted: bool) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if is_accepted {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    headers.insert(UPGRADE, HeaderValue::from_static(HANDSHAKE_PROTOCOL));
    own.write_headers(&mut headers);
    headers
}

/// The header of all other responses of a peer port.
pub(super) fn cluster_header(own: &Identity) -> HeaderMap {
    HeaderMap::from_iter([(CLUSTER_HEADER, to_header_value(own.cluster))])
}

/// Checks, on the calling side, which member has sent a response, and returns its identity.
///
/// # Errors
///
/// A refusal if the response is from another cluster, from another member, from other data than
/// `expected_incarnation`, or has no such headers.
pub(super) fn check_response(
    handshake: &Handshake,
    expected_incarnation: Option<Incarnation>,
    headers: &HeaderMap,
) -> Result<Identity, Refusal> {
    let peer =
        Identity::from_headers(headers).map_err(|it| Refusal::new(RefusalKind::Malformed, it))?;
    if peer.cluster != handshake.from.cluster {
        return Err(Refusal::new(
            RefusalKind::ClusterIdMismatch,
            format!(
                "it belongs to cluster {}, this member to {}",
                peer.cluster, handshake.from.cluster
            ),
        ));
    }
    if peer.member != handshake.to {
        return Err(Refusal::new(
            RefusalKind::WrongTarget,
            format!("it is member {}, not {}", peer.member, handshake.to),
        ));
    }
    match expected_incarnation {
        Some(expected_incarnation) if expected_incarnation != peer.incarnation => {
            Err(Refusal::new(
                RefusalKind::WrongIncarnation,
                format!(
                    "member {} runs on data {}, not {expected_incarnation}",
                    peer.member, peer.incarnation
                ),
            ))
        }
        _ => Ok(peer),
    }
}

/// The sender of a response, if it belongs to `cluster`.
pub(super) fn identity_in_cluster(cluster: ClusterId, headers: &HeaderMap) -> Option<Identity> {
    Identity::from_headers(headers).ok().filter(|it| it.cluster == cluster)
}

/// Whether the headers request an upgrade to any protocol.
fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut tokens = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(','));
    tokens.any(|it| it.trim().eq_ignore_ascii_case("upgrade")) && headers.contains_key(UPGRADE)
}

fn parse_header<T: std::str::FromStr>(headers: &HeaderMap, name: &HeaderName) -> Result<T, String> {
    let text = headers.get(name).and_then(|it| it.to_str().ok());
    let text = text.ok_or_else(|| format!("no readable header {name}"))?;
    text.parse().map_err(|_| format!("header {name} cannot be {text:?}"))
}

/// The texts of IDs and numbers are always valid header values.
fn to_header_value(value: impl std::fmt::Display) -> HeaderValue {
    HeaderValue::try_from(value.to_string()).unwrap_or(HeaderValue::from_static(""))
}
