//! Opens the TLS connections of gRPC channels.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::Uri;
use hyper_util::rt::TokioIo;
use quorate_io::tls::{HttpVersions, Stream, Tls};
use tonic::codegen::{BoxFuture, Service};

/// The connector of a channel to an `https://` URL.
pub(super) struct TlsConnector {
    pub(super) tls: Tls,
    /// The time limit, including the handshake. tonic's own limit is not used, because with a
    /// custom connector its error does not show that nothing was sent.
    pub(super) timeout: Duration,
}

impl Service<Uri> for TlsConnector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let (tls, timeout) = (self.tls.clone(), self.timeout);
        Box::pin(async move {
            let connecting = tls.connect(&url, HttpVersions::DirectHttp2);
            tokio::time::timeout(timeout, connecting).await?.map(TokioIo::new)
        })
    }
}
