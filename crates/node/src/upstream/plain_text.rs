//! Finds out whether an upstream etcd serves gRPC in plain text on a port that also has TLS.
//!
//! Before 3.4.25 and 3.5.8, a data race at the start can give such a port's plain-text connections
//! to the gRPC server for TLS, which closes them (etcd's `embed/serve.go`, and its issue 15495). That
//! lasts until the next start. The node only reports it, because only the reconciler knows when a
//! restart is safe.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::messages::EtcdVersion;
use crate::listen_urls::{shares_port_with_tls, socket_address};

/// The first minor version none of whose releases has the race.
const FIXED_VERSION: EtcdVersion = EtcdVersion(3, 6);
/// The preface of an HTTP/2 client, with an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The pause between attempts while etcd does not listen yet.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The value of `GOMAXPROCS` with which the race is rarely lost, if the default is below it. It is lost
/// when the goroutine for plain text finds no free processor while each port loads its certificates.
pub(super) fn go_processors(version: EtcdVersion, listen_urls: &[String]) -> Option<usize> {
    let ports = listen_urls.iter().filter(|url| shares_port_with_tls(url, listen_urls)).count();
    let (needed, default) = (4 + 2 * ports, std::thread::available_parallelism().ok()?.get());
    let is_given = std::env::var_os("GOMAXPROCS").is_some();
    (version < FIXED_VERSION && ports > 0 && default < needed && !is_given).then_some(needed)
}

/// Whether a port with both schemes in `listen_urls` refuses plain text. This returns as soon as etcd
/// serves clients.
pub(super) async fn is_refused(version: EtcdVersion, listen_urls: &[String]) -> bool {
    let shared = listen_urls.iter().filter(|url| shares_port_with_tls(url, listen_urls));
    let addresses = shared.filter(|_| version < FIXED_VERSION).flat_map(|url| socket_address(url));
    for address in addresses.collect::<Vec<_>>() {
        loop {
            match greet(address).await {
                Ok(()) => break,
                Err(error) if is_closed(&error) => return true,
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }
    false
}

/// Begins an HTTP/2 connection, and waits for the header of the server's first frame. An alert of
/// TLS is shorter than that.
async fn greet(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(PREFACE).await?;
    stream.read_exact(&mut [0; 9]).await.map(drop)
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn is_refused_by_server_that_answers(answer: &'static [u8]) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream.read_exact(&mut [0; PREFACE.len()]).await.unwrap();
            stream.write_all(answer).await.unwrap();
        };
        let urls = [format!("http://{address}"), format!("https://{address}")];
        assert!(!is_refused(EtcdVersion(3, 4), &urls[..1]).await, "the port has no TLS");
        assert!(!is_refused(FIXED_VERSION, &urls).await);
        tokio::join!(is_refused(EtcdVersion(3, 4), &urls), server).0
    }

    #[tokio::test]
    async fn a_port_refuses_plain_text_if_it_closes_before_its_first_frame() {
        let (settings_frame, tls_alert) = (b"\0\0\0\x04\0\0\0\0\0", b"\x15\x03\x01\0\x02\x02\x16");
        assert!(!is_refused_by_server_that_answers(settings_frame).await);
        assert!(is_refused_by_server_that_answers(tls_alert).await);
        assert!(is_refused_by_server_that_answers(b"").await);
    }
}
