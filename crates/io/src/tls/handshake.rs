//! Begins connections, as server and as client. The callers set the time limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::CertificateFields;
use super::context::{Credentials, unix_time};
use super::failure::{Ends, is_new_warning};
use super::files::KeyPair;
use super::review::common_name_warning;
use super::{Stream, Tls, source_address};
use crate::direct::ALPN_MARK;

/// The first byte that a TLS client sends (RFC 8446 §5.1). No HTTP request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// How long, and how many bytes, a rejected client may still send before its socket is closed.
const LINGER_TIME: Duration = Duration::from_millis(500);
const MAX_LINGER_BYTES: u64 = 64 << 10;

/// What a TLS port logs for a client without TLS, and answers to it with status 400.
pub const PLAIN_TEXT_REFUSAL: &str = "plain text was sent to a TLS port; use an https:// URL";
const TLS_REFUSAL: &str = "TLS was sent to a plain-text port; use an http:// URL";

/// The versions of HTTP that one side offers in the handshake (ALPN).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpVersions {
    /// Only HTTP/1.
    Http1,
    /// Only HTTP/2, which gRPC needs.
    Http2,
    /// Both. A client that offers both gets HTTP/1. Such clients are probes and monitors, and a
    /// node that is not ready answers only over HTTP/1.
    Both,
    /// As `Http1`, for a connection that a standby must not relay.
    DirectHttp1,
    /// As `Http2`, for such a connection.
    DirectHttp2,
}

impl HttpVersions {
    fn alpn_names(self) -> Vec<Vec<u8>> {
        let names: &[&str] = match self {
            HttpVersions::Http1 => &["http/1.1", "http/1.0"],
            HttpVersions::Http2 => &["h2"],
            HttpVersions::DirectHttp1 => &["http/1.1", "http/1.0", ALPN_MARK],
            HttpVersions::DirectHttp2 => &["h2", ALPN_MARK],
            HttpVersions::Both => &["http/1.1", "h2", "http/1.0"],
        };
        names.iter().map(|it| it.as_bytes().to_vec()).collect()
    }
}

/// A listening socket, for either TLS or plain text.
#[derive(Debug)]
pub struct Listener {
    /// The socket. Its connections are passed to [`accept`].
    pub socket: TcpListener,
    /// `None` for plain text.
    pub tls: Option<Tls>,
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Listener {
        Listener { socket, tls: None }
    }
}

/// The address as IPv4 if it is one like `::ffff:10.0.0.1`, as which a socket for both families
/// reports the ends of an IPv4 connection.
pub fn unmapped(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// The local and the remote address of an accepted connection.
fn addresses_of(socket: &TcpStream) -> io::Result<(SocketAddr, SocketAddr)> {
    Ok((unmapped(socket.local_addr()?), unmapped(socket.peer_addr()?)))
}

/// The host and the port of an `http://` or `https://` URL, and whether it is the latter.
pub fn split_url(url: &Uri) -> Option<(&str, u16, bool)> {
    let (default_port, uses_tls) = match url.scheme_str()? {
        "http" => (80, false),
        "https" => (443, true),
        _ => return None,
    };
    Some((url.host()?.trim_matches(['[', ']']), url.port_u16().unwrap_or(default_port), uses_tls))
}

/// Waits for a client's first byte, and performs the handshake if the port has TLS.
///
/// # Errors
///
/// The client has disconnected, or is rejected. A rejection is logged with its reason.
pub async fn accept(
    mut socket: TcpStream,
    tls: Option<&Tls>,
    versions: HttpVersions,
) -> io::Result<Stream> {
    let mut first = [0];
    if socket.peek(&mut first).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let reason = match (tls, first == [HANDSHAKE_RECORD]) {
        (None, false) => return Ok(socket.into()),
        // The future is large, and would otherwise take memory in the task of every connection.
        (Some(tls), true) => return Box::pin(tls.accept(socket, versions)).await,
        (Some(tls), false) if tls.allows_plain_text(unmapped(socket.local_addr()?)) => {
            // Probes and monitors begin with GET, and are no callers of the API.
            let address = socket.peer_addr()?.ip();
            let caller = (first != *b"G").then(|| tls.register_plain_text_caller(address));
            return Ok(Stream::plain(socket, caller));
        }
        (None, true) => TLS_REFUSAL,
        (Some(_), false) => PLAIN_TEXT_REFUSAL,
    };
    let (local, remote) = addresses_of(&socket)?;
    let error = Ends::Accepted { local, remote }.report(reason);
    // The date lets `quorate install` compare the clocks without a certificate, which a wrong clock
    // may make invalid.
    let date = http_date(unix_time());
    let answer =
        format!("HTTP/1.1 400 Bad Request\r\ndate: {date}\r\nconnection: close\r\n\r\n{reason}\n");
    socket.write_all(answer.as_bytes()).await?;
    close_after_answer(socket).await;
    Err(error)
}

/// A time since the Unix epoch in the form `Sun, 06 Nov 1994 08:49:37 GMT` (RFC 9110 §5.6.7).
fn http_date(time: Duration) -> String {
    let time = rcgen::date_time_ymd(1970, 1, 1) + time;
    let (weekday, month) = (time.weekday().to_string(), time.month().to_string());
    let (day, year, (hour, minute, second)) = (time.day(), time.year(), time.to_hms());
    format!("{weekday:.3}, {day:02} {month:.3} {year} {hour:02}:{minute:02}:{second:02} GMT")
}

/// Reads what a rejected client still sends. Closing a socket with unread bytes resets the
/// connection, and the client would report that instead of the reason.
async fn close_after_answer(mut socket: TcpStream) {
    let drain = async {
        socket.shutdown().await?;
        tokio::io::copy(&mut socket.take(MAX_LINGER_BYTES), &mut tokio::io::sink()).await
    };
    // The socket is closed whatever the result is.
    let _ = tokio::time::timeout(LINGER_TIME, drain).await;
}

impl Tls {
    async fn accept(&self, socket: TcpStream, versions: HttpVersions) -> io::Result<Stream> {
        let (local, remote) = addresses_of(&socket)?;
        let ends = Ends::Accepted { local, remote };
        self.wait_for_handshake_turn().await;
        let credentials = self.credentials();
        let acceptor = TlsAcceptor::from(Arc::new(self.server_config(&credentials, versions)?));
        let stream = match acceptor.accept(socket).into_fallible().await {
            Ok(stream) => stream,
            Err((error, socket)) => {
                let error = ends.report_if_tls(error);
                close_after_answer(socket).await;
                return Err(error);
            }
        };
        let (chain, mut caller) = (stream.get_ref().1.peer_certificates(), None);
        if let Some([leaf, ..]) = chain {
            let leaf = CertificateFields::parse(leaf).map_err(|it| ends.report(&it.to_string()))?;
            if let Some(warning) = common_name_warning(&leaf).filter(|it| is_new_warning(it)) {
                tracing::warn!(%remote, "{warning}");
            }
            if self.settings().checks_source_address {
                source_address::check(&leaf, remote.ip()).await.map_err(|why| ends.report(&why))?;
            }
            caller = self.register_client_certificate(remote.ip(), &leaf);
        }
        let certificate = self.register(&credentials, chain, None);
        Ok(Stream::encrypted(stream.into(), certificate, ends, caller))
    }

    /// Connects to an `http://` URL in plain text, or to an `https://` URL with TLS.
    ///
    /// # Errors
    ///
    /// The URL has another scheme, or the connection or the handshake fails. With TLS 1.3, a server
    /// that refuses the client's certificate causes an error only at the first read.
    pub async fn connect(&self, url: &Uri, versions: HttpVersions) -> io::Result<Stream> {
        self.connect_and_tell(url, versions, || ()).await
    }

    /// As [`Tls::connect`], and calls `on_socket` when TCP has connected, which is one round trip.
    ///
    /// # Errors
    ///
    /// As [`Tls::connect`].
    pub async fn connect_and_tell(
        &self,
        url: &Uri,
        versions: HttpVersions,
        on_socket: impl FnOnce(),
    ) -> io::Result<Stream> {
        let (host, port, uses_tls) =
            split_url(url).ok_or_else(|| io::Error::other("not an http:// or https:// URL"))?;
        let socket = TcpStream::connect((host, port)).await?;
        on_socket();
        // Messages are written as a whole, and delaying them to fill a packet would only cost time.
        socket.set_nodelay(true)?;
        if uses_tls {
            Box::pin(self.begin(socket, host, versions)).await
        } else {
            Ok(socket.into())
        }
    }

    /// Performs the handshake as the client.
    async fn begin(
        &self,
        socket: TcpStream,
        host: &str,
        versions: HttpVersions,
    ) -> io::Result<Stream> {
        let ends = Ends::Opened { remote: socket.peer_addr()? };
        let host = self.settings().server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let credentials = self.credentials();
        let connector = TlsConnector::from(Arc::new(self.client_config(&credentials, versions)?));
        let stream = connector.connect(name.clone(), socket).await;
        let stream = stream.map_err(|error| ends.report_if_tls(error))?;
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = self.register(&credentials, chain, Some(name));
        Ok(Stream::encrypted(stream.into(), certificate, ends, None))
    }

    fn server_config(
        &self,
        credentials: &Credentials,
        versions: HttpVersions,
    ) -> io::Result<ServerConfig> {
        let pair = credentials.server_pair.as_ref();
        let pair = pair.ok_or_else(|| io::Error::other("the port has no certificate"))?;
        let protocol = &self.settings().protocol;
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&protocol.provider))
            .with_protocol_versions(&protocol.versions)
            .map_err(io::Error::other)?
            .with_client_cert_verifier(credentials.verifier.clone())
            .with_cert_resolver(resolver(pair));
        config.alpn_protocols = versions.alpn_names();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    fn client_config(
        &self,
        credentials: &Credentials,
        versions: HttpVersions,
    ) -> io::Result<ClientConfig> {
        let protocol = &self.settings().protocol;
        let builder = ClientConfig::builder_with_provider(Arc::clone(&protocol.provider))
            .with_protocol_versions(&protocol.versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(credentials.verifier.clone());
        let mut config = match &credentials.client_pair {
            Some(pair) => builder.with_client_cert_resolver(resolver(pair)),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = versions.alpn_names();
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

fn resolver(pair: &KeyPair) -> Arc<SingleCertAndKey> {
    Arc::new(Arc::clone(&pair.certified_key).into())
}
