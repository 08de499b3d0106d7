//! A connection that is either encrypted or plain text, and behaves the same in both cases.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsStream;

use super::certificate::{CertificateFields, Expiry};
use super::context::RemoteCertificate;
use super::failure::Ends;
use super::plain_text::CallerGuard;

/// An open connection. One task has to do both the reading and the writing. As long as it reads, it
/// does not have to flush.
#[derive(Debug)]
pub struct Stream(Transport);

#[derive(Debug)]
enum Transport {
    Plain { socket: TcpStream, _caller: Option<CallerGuard> },
    Unix(UnixStream),
    Encrypted(Box<Encrypted>),
}

#[derive(Debug)]
struct Encrypted {
    stream: TlsStream<TcpStream>,
    remote: Arc<RemoteCertificate>,
    ends: Ends,
    _caller: Option<CallerGuard>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream::plain(socket, None)
    }
}

impl From<UnixStream> for Stream {
    fn from(socket: UnixStream) -> Stream {
        Stream(Transport::Unix(socket))
    }
}

impl Stream {
    pub(super) fn plain(socket: TcpStream, caller: Option<CallerGuard>) -> Stream {
        Stream(Transport::Plain { socket, _caller: caller })
    }

    pub(super) fn encrypted(
        stream: TlsStream<TcpStream>,
        remote: Arc<RemoteCertificate>,
        ends: Ends,
        caller: Option<CallerGuard>,
    ) -> Stream {
        Stream(Transport::Encrypted(Box::new(Encrypted { stream, remote, ends, _caller: caller })))
    }

    /// The common name in the certificate of the other side, which may be empty; `None` without a
    /// certificate. A port asks for certificates only if it verifies them.
    pub fn remote_common_name(&self) -> Option<String> {
        Some(self.remote_certificate()?.common_name().to_owned())
    }

    /// When the certificate of the other side ends; `None` without one.
    pub fn remote_expiry(&self) -> Option<Expiry> {
        Some(self.remote_certificate()?.expiry())
    }

    fn remote_certificate(&self) -> Option<CertificateFields> {
        let Transport::Encrypted(it) = &self.0 else { return None };
        CertificateFields::parse(it.stream.get_ref().1.peer_certificates()?.first()?).ok()
    }

    /// Splits the stream, so that a task can wait for a read and a write at the same time.
    pub fn split(&mut self) -> (ReadHalf<&mut Stream>, WriteHalf<&mut Stream>) {
        tokio::io::split(self)
    }

    fn writer(&mut self) -> io::Result<Pin<&mut (dyn AsyncWrite + Unpin)>> {
        match &mut self.0 {
            Transport::Plain { socket, .. } => Ok(Pin::new(socket)),
            Transport::Unix(socket) => Ok(Pin::new(socket)),
            Transport::Encrypted(it) => {
                it.check_still_trusted()?;
                Ok(Pin::new(&mut it.stream))
            }
        }
    }
}

impl Encrypted {
    fn check_still_trusted(&self) -> io::Result<()> {
        let Some(reason) = self.remote.rejection.get() else { return Ok(()) };
        Err(self
            .ends
            .report(&format!("it was opened before the TLS files changed, and now {reason}")))
    }

    fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.remote.reader.register(context.waker());
        self.check_still_trusted()?;
        // If the socket was full, rustls still has the end of the last write, and the answer to it
        // would never come. An error of the socket is reported by the read below.
        if self.stream.get_ref().1.wants_write() {
            let _ = Pin::new(&mut self.stream).poll_flush(context);
        }
        Poll::Ready(match ready!(Pin::new(&mut self.stream).poll_read(context, into)) {
            // A process that ends sends no `close_notify`. HTTP and the frames between members
            // detect a truncated message themselves.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            result => result.map_err(|error| self.ends.report_if_tls(error)),
        })
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Transport::Plain { socket, .. } => Pin::new(socket).poll_read(context, into),
            Transport::Unix(socket) => Pin::new(socket).poll_read(context, into),
            Transport::Encrypted(it) => it.poll_read(context, into),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.writer()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer()?.poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer()?.poll_shutdown(context)
    }
}
