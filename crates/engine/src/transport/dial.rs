//! Connects to a peer, and performs the handshake.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use quorate_io::tls::{Tls, split_url};
use quorate_types::Incarnation;

use super::error::DialError;
use super::handshake::{self, Handshake, Identity, Refusal, RefusalKind};
use super::{Lane, TransportLimits};
use crate::platform::net;
use crate::platform::net::Stream;

/// The maximum length of a refusal that is read, in bytes.
const MAX_REFUSAL_BYTES: usize = 16 << 10;

/// A connection after a successful handshake.
#[derive(Debug)]
pub(super) struct EstablishedConnection {
    pub(super) url: String,
    pub(super) peer: Identity,
    pub(super) stream: Stream,
    /// The first bytes after the handshake, which were received together with it.
    pub(super) received_bytes: Bytes,
}

/// Tries each URL in turn, beginning with the one at index `preferred`, until a handshake succeeds.
///
/// # Errors
///
/// The most important of the errors: a refusal by the peer, or else [`DialError::WrongPeer`], or
/// else any other error.
pub(super) async fn connect(
    urls: &[String],
    preferred: usize,
    handshake: &Handshake,
    expected_incarnation: Option<Incarnation>,
    limit: Duration,
    tls: &Tls,
) -> Result<EstablishedConnection, DialError> {
    let mut chosen_error = DialError::NoUrl;
    for n in 0..urls.len() {
        let url = &urls[(preferred + n) % urls.len()];
        match connect_to(url, handshake, expected_incarnation, limit, tls).await {
            Ok(connection) => return Ok(connection),
            Err(error) if error_importance(&error) >= error_importance(&chosen_error) => {
                chosen_error = error;
            }
            Err(_) => {}
        }
    }
    Err(chosen_error)
}

/// Finds out which member listens at a URL. For this, it requests a connection to this member
/// itself. The other member refuses this, because it is not the requested one, and its refusal
/// contains its identity.
///
/// # Errors
///
/// Any other result, for example if a member of another cluster listens there.
pub(super) async fn identify(
    url: &str,
    own: Identity,
    limits: &TransportLimits,
    tls: &Tls,
) -> Result<Identity, DialError> {
    let (lane, silence_timeout) = (Lane::Calls, limits.silence_timeout);
    let handshake = Handshake { from: own, to: own.member, lane, silence_timeout };
    match connect_to(url, &handshake, None, limits.connect_timeout, tls).await {
        Err(DialError::Refused { refused_by: Some(it), refusal, .. })
            if refusal.kind == RefusalKind::WrongTarget =>
        {
            Ok(it)
        }
        Err(error) => Err(error),
        // This does not happen, because no member accepts such a handshake.
        Ok(connection) => Ok(connection.peer),
    }
}

/// Errors with a higher number are more important: see [`connect`].
fn error_importance(error: &DialError) -> u8 {
    match error {
        DialError::NoUrl => 0,
        DialError::Refused { .. } => 3,
        DialError::WrongPeer { .. } => 2,
        _ => 1,
    }
}

async fn connect_to(
    url: &str,
    handshake: &Handshake,
    expected_incarnation: Option<Incarnation>,
    limit: Duration,
    tls: &Tls,
) -> Result<EstablishedConnection, DialError> {
    let invalid_url = || DialError::InvalidUrl { url: url.to_owned() };
    let uri: Uri = url.parse().map_err(|_| invalid_url())?;
    let authority = split_url(&uri).and(uri.authority()).ok_or_else(invalid_url)?;
    let connect = |source| DialError::Connect { url: url.to_owned(), source };
    let host = HeaderValue::from_str(authority.as_str()).map_err(|_| invalid_url())?;
    let timed_out = |_| DialError::HandshakeTimeout { url: url.to_owned(), limit };
    // Each part has its own limit, so that a slow link gets more time than a peer that is gone.
    let stream = tokio::time::timeout(limit, net::connect(handshake.from.member, &uri, tls)).await;
    let stream = stream.map_err(timed_out)?.map_err(connect)?;
    let upgraded = request_upgrade(stream, url, host, handshake, expected_incarnation);
    tokio::time::timeout(limit, upgraded).await.map_err(timed_out)?
}

async fn request_upgrade(
    stream: Stream,
    url: &str,
    host: HeaderValue,
    handshake: &Handshake,
    expected_incarnation: Option<Incarnation>,
) -> Result<EstablishedConnection, DialError> {
    let http = |source| DialError::Http { url: url.to_owned(), source };
    let mut request = Request::new(Empty::<Bytes>::new());
    *request.uri_mut() = Uri::from_static(handshake::HANDSHAKE_PATH);
    *request.headers_mut() = handshake.headers();
    request.headers_mut().insert(HOST, host);
    handshake::write_has_seen_data(request.headers_mut(), expected_incarnation.is_some());
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(http)?;
    // Both `select!`s below poll the connection, and polling it after its end would panic without
    // `fuse`.
    let mut connection = connection.with_upgrades().fuse();
    let exchange = async {
        let response = sender.send_request(request).await.map_err(http)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        Err(refusal_error(url, handshake, expected_incarnation, response).await)
    };
    tokio::pin!(exchange);
    let response = tokio::select! {
        biased;
        answer = &mut exchange => answer?,
        // The connection can end before the response is read from it.
        _ = &mut connection => exchange.await?,
    };
    let peer = handshake::check_response(handshake, expected_incarnation, response.headers())
        .map_err(|why| DialError::WrongPeer { url: url.to_owned(), why })?;
    let upgrade = hyper::upgrade::on(response);
    tokio::pin!(upgrade);
    // hyper returns the socket only while the connection is polled.
    let upgraded = tokio::select! {
        biased;
        upgraded = &mut upgrade => upgraded,
        _ = &mut connection => upgrade.await,
    };
    let status = |_| DialError::Status { url: url.to_owned(), status: 101 };
    let parts = upgraded.map_err(http)?.downcast::<TokioIo<Stream>>().map_err(status)?;
    let stream = parts.io.into_inner();
    Ok(EstablishedConnection { url: url.to_owned(), peer, stream, received_bytes: parts.read_buf })
}

/// Turns a response that does not accept the handshake into an error.
async fn refusal_error(
    url: &str,
    handshake: &Handshake,
    expected_incarnation: Option<Incarnation>,
    response: Response<hyper::body::Incoming>,
) -> DialError {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, MAX_REFUSAL_BYTES).collect().await;
    let refusal = body.ok().and_then(|it| Refusal::from_json(&it.to_bytes()));
    let url = url.to_owned();
    let Some(refusal) = refusal else {
        return DialError::Status { url, status: head.status.as_u16() };
    };
    // A refusal counts only if it comes from the expected member, or if the check on this side
    // finds the same reason. Otherwise the error is [`DialError::WrongPeer`].
    match handshake::check_response(handshake, expected_incarnation, &head.headers) {
        Err(why) if why.kind != refusal.kind => DialError::WrongPeer { url, why },
        _ => {
            let refused_by = handshake::identity_in_cluster(handshake.from.cluster, &head.headers);
            DialError::Refused { url, refused_by, refusal }
        }
    }
}
