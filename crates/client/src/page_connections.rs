//! Keeps HTTP/1 connections open between requests. An agent has to read the other agents' pages within a
//! lease, in which there is time for one round trip to a distant host, but not for a handshake.

use std::collections::BTreeMap;
use std::sync::Arc;

use http_body_util::Empty;
use hyper::body::Bytes;
use hyper::client::conn::http1::SendRequest;
use parking_lot::Mutex;
use quorate_io::clock::Clock;
use quorate_io::tls::Tls;

use super::ClientError;
use super::deadlines::{self, PATIENCE, authority};
use super::get_request::{GetRequest, HttpAnswer};

/// One idle connection for each scheme, host and port. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct PageConnections(Arc<Mutex<BTreeMap<String, SendRequest<Empty<Bytes>>>>>);

impl PageConnections {
    /// Sends a request. It goes on for a while if the caller stops waiting, so that the next one finds a
    /// connection and a measurement.
    pub(super) async fn get(
        &self,
        request: &GetRequest,
        tls: &Tls,
    ) -> Result<HttpAnswer, ClientError> {
        let (connections, sent, tls) = (self.clone(), request.clone(), tls.clone());
        let task = tokio::spawn(async move {
            let answer = tokio::time::timeout(PATIENCE, connections.exchange(&sent, &tls)).await;
            let answer = answer.unwrap_or_else(|_| Err(sent.timeout_error(PATIENCE)));
            answer.inspect_err(|_| deadlines::forget(&sent.url))
        });
        task.await.map_err(|it| request.interrupted_error(it.into()))?
    }

    async fn exchange(&self, request: &GetRequest, tls: &Tls) -> Result<HttpAnswer, ClientError> {
        let key = format!("{} {}", request.url.starts_with("https:"), authority(&request.url));
        let (idle, begun) = (self.0.lock().remove(&key), Clock.monotonic());
        // The server may have closed it meanwhile, and a GET can be repeated.
        if let Some(mut sender) = idle
            && let Ok(answer) = request.send(&mut sender, true).await
        {
            deadlines::record_answer(&request.url, begun);
            self.keep(key, sender);
            return Ok(answer);
        }
        let (mut sender, connection) = request.connect(tls).await?;
        // It ends when its sender is dropped.
        tokio::spawn(connection);
        let answer = request.send(&mut sender, true).await?;
        self.keep(key, sender);
        Ok(answer)
    }

    fn keep(&self, key: String, sender: SendRequest<Empty<Bytes>>) {
        let mut idle = self.0.lock();
        idle.insert(key, sender);
        idle.retain(|_, it| !it.is_closed());
    }
}
