//! The sockets on which clients are served: TCP ports with or without TLS, and Unix sockets.

use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_io::tls::{self, HttpVersions, Stream, Tls};
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::api::clients::Origin;

/// The interval of TCP keepalive probes on a connection without traffic. It is the same as in Go.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// A socket that listens for clients.
#[derive(Debug)]
pub enum ClientListener {
    /// A TCP port.
    Tcp(tls::Listener),
    /// A Unix socket, which serves plain text.
    Unix(SocketFile, UnixListener),
}

impl From<TcpListener> for ClientListener {
    fn from(socket: TcpListener) -> ClientListener {
        ClientListener::Tcp(socket.into())
    }
}

impl ClientListener {
    /// Listens on a Unix socket.
    ///
    /// # Errors
    ///
    /// As [`SocketFile::bind`].
    pub fn unix(path: &Path) -> io::Result<ClientListener> {
        let (file, socket) = SocketFile::bind(path)?;
        socket.set_nonblocking(true)?;
        Ok(ClientListener::Unix(file, UnixListener::from_std(socket)?))
    }

    /// The next connection, and where it comes from: for the log, and for the counters.
    pub(in crate::api) async fn accept(&self) -> io::Result<(ClientSocket, String, Origin)> {
        match self {
            ClientListener::Tcp(listener) => {
                let (socket, peer) = listener.socket.accept().await?;
                let peer = tls::unmapped(peer);
                let socket = ClientSocket::Tcp(socket.into_std()?, listener.tls.clone());
                Ok((socket, peer.to_string(), Origin::new(peer.ip().to_string())))
            }
            ClientListener::Unix(SocketFile(path), listener) => {
                let (socket, _) = listener.accept().await?;
                let socket = ClientSocket::Unix(socket.into_std()?);
                Ok((socket, path.display().to_string(), Origin::new("unix".to_owned())))
            }
        }
    }
}

/// The file of a Unix socket, which is removed when this is dropped.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl SocketFile {
    /// Creates a socket, or replaces one that a killed process has left behind.
    ///
    /// # Errors
    ///
    /// Those of the system. Unlike etcd, this also refuses to replace a socket on which a process
    /// listens ([`ErrorKind::AddrInUse`]), or a file of another kind.
    pub fn bind(path: &Path) -> io::Result<(SocketFile, net::UnixListener)> {
        if let Ok(existing) = path.symlink_metadata() {
            if !existing.file_type().is_socket() {
                return Err(io::Error::other("the file exists and is not a socket"));
            }
            let connection = net::UnixStream::connect(path);
            if connection.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
                std::fs::remove_file(path)?;
            }
        }

        let socket = net::UnixListener::bind(path)?;
        Ok((SocketFile(path.to_owned()), socket))
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If the file stays, the next start replaces it.
        let _ = std::fs::remove_file(&self.0);
    }
}

/// A connection from which nothing has been read yet. It belongs to the runtime that opens it.
pub(in crate::api) enum ClientSocket {
    Tcp(std::net::TcpStream, Option<Tls>),
    Unix(net::UnixStream),
}

impl ClientSocket {
    /// Performs the handshake if the port has TLS. The caller has to set a timeout.
    pub(in crate::api) async fn open(self) -> io::Result<Stream> {
        match self {
            ClientSocket::Tcp(socket, tls) => {
                // An error is ignored, because the connection also works without these options.
                let _ = socket.set_nodelay(true);
                let _ = sockopt::set_socket_keepalive(&socket, true);
                let _ = sockopt::set_tcp_keepidle(&socket, TCP_KEEPALIVE_INTERVAL);
                let _ = sockopt::set_tcp_keepintvl(&socket, TCP_KEEPALIVE_INTERVAL);
                tls::accept(TcpStream::from_std(socket)?, tls.as_ref(), HttpVersions::Both).await
            }
            ClientSocket::Unix(socket) => Ok(UnixStream::from_std(socket)?.into()),
        }
    }
}
