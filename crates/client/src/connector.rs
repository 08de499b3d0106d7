//! Opens the TLS connections of gRPC channels.

use std::io;
use std::task::{Context, Poll};

use hyper::Uri;
use hyper_util::rt::TokioIo;
use quorate_io::tls::{HttpVersions, Stream, Tls};
use tonic::codegen::{BoxFuture, Service};

use super::deadlines::{self, Deadline};

/// The connector of a channel to an `https://` URL.
pub(super) struct TlsConnector {
    pub(super) tls: Tls,
    /// That of a call. Connecting gets half of it, including the handshake.
    /// tonic's own limit is not used, because with a
    /// custom connector its error does not show that nothing was sent.
    pub(super) deadline: Deadline,
}

impl Service<Uri> for TlsConnector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let (tls, deadline) = (self.tls.clone(), self.deadline);
        Box::pin(async move {
            let connecting = deadlines::connect(&tls, &url, HttpVersions::DirectHttp2);
            let allowed = || deadline.for_url(&url.to_string()) / 2;
            let connected = deadlines::within(allowed, connecting).await;
            connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?.map(TokioIo::new)
        })
    }
}
