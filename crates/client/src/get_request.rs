//! Sends one GET request over HTTP/1, and turns what goes wrong with it into a [`ClientError`].

use std::error::Error as StdError;
use std::time::Duration;

use http_body_util::{BodyExt, Empty, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, Connection, SendRequest};
use hyper::header::{CONNECTION, HOST};
use hyper::http::HeaderName;
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Request, Uri};
use hyper_util::rt::TokioIo;
use quorate_cluster::ClusterId;
use quorate_io::tls::{HttpVersions, Stream, Tls};
use serde::de::DeserializeOwned;

use super::{ClientError, deadlines};

/// The largest body that is read, in bytes. A longer one is a [`ClientError::BadAnswer`].
pub const MAX_BODY_BYTES: usize = 1 << 20;

/// An HTTP response, whatever its status.
#[derive(Clone, Debug)]
pub struct HttpAnswer {
    /// The HTTP status code.
    pub status: u16,
    /// The headers of the response.
    pub headers: HeaderMap,
    /// The whole body of the response.
    pub body: Bytes,
}

/// One GET request. `what` is its name in errors.
#[derive(Clone)]
pub(super) struct GetRequest {
    what: &'static str,
    pub(super) url: String,
    pub(super) headers: Vec<(HeaderName, String)>,
}

impl GetRequest {
    pub(super) fn new(what: &'static str, url: String) -> GetRequest {
        GetRequest { what, url, headers: Vec::new() }
    }

    pub(super) async fn run_on_own_connection(&self, tls: &Tls) -> Result<HttpAnswer, ClientError> {
        let (mut sender, connection) = self.connect(tls).await?;
        let answer = self.send(&mut sender, false);

        // The connection is polled here and not in a task of its own, so that it cannot outlive the
        // request. It may end before the answer has been read from it.
        tokio::pin!(answer);
        tokio::select! {
            answer = &mut answer => answer,
            _ = connection => answer.await,
        }
    }

    pub(super) async fn connect(
        &self,
        tls: &Tls,
    ) -> Result<(SendRequest<Empty<Bytes>>, Connection<TokioIo<Stream>, Empty<Bytes>>), ClientError>
    {
        let uri = self.uri()?;
        let stream = deadlines::connect(tls, &uri, HttpVersions::DirectHttp1).await;
        let stream = stream.map_err(|error| self.unreachable_error(error))?;
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| self.http_error(error))
    }

    pub(super) async fn send(
        &self,
        sender: &mut SendRequest<Empty<Bytes>>,
        keeps_connection: bool,
    ) -> Result<HttpAnswer, ClientError> {
        let uri = self.uri()?;
        let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let mut request = Request::get(path).header(HOST, deadlines::authority(&self.url));
        if keeps_connection {
            sender.ready().await.map_err(|error| self.http_error(error))?;
        } else {
            request = request.header(CONNECTION, "close");
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let request =
            request.body(Empty::<Bytes>::new()).map_err(|error| self.unreachable_error(error))?;

        let response =
            sender.send_request(request).await.map_err(|error| self.http_error(error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                self.bad_answer_error(&format!("the answer is larger than {MAX_BODY_BYTES} bytes"))
            } else {
                self.interrupted_error(error)
            }
        })?;

        Ok(HttpAnswer {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.to_bytes(),
        })
    }

    fn uri(&self) -> Result<Uri, ClientError> {
        let uri: Uri = self.url.parse().map_err(|error| self.unreachable_error(error))?;
        uri.authority().ok_or_else(|| self.unreachable_error("not a URL with a host"))?;
        Ok(uri)
    }

    pub(super) fn timeout_error(&self, after: Duration) -> ClientError {
        ClientError::Timeout { call: self.what, endpoint: self.url.clone(), after }
    }

    /// The ID of the cluster that the answering member belongs to.
    pub(super) fn cluster_id(&self, answer: &HttpAnswer) -> Result<ClusterId, ClientError> {
        let header = answer.headers.get("x-etcd-cluster-id");
        let cluster = header.and_then(|value| value.to_str().ok()?.parse().ok());
        match cluster {
            Some(cluster) if answer.status == 200 => Ok(cluster),
            _ => Err(self.bad_answer_error("the answer names no cluster")),
        }
    }

    pub(super) fn parse_json<T: DeserializeOwned>(
        &self,
        answer: &HttpAnswer,
    ) -> Result<T, ClientError> {
        if answer.status != 200 {
            return Err(self.bad_answer_error(&format!("HTTP status {}", answer.status)));
        }
        serde_json::from_slice(&answer.body).map_err(|error| {
            self.bad_answer_error(&format!("not an etcd member's answer: {error}"))
        })
    }

    fn unreachable_error(&self, error: impl Into<Box<dyn StdError + Send + Sync>>) -> ClientError {
        ClientError::Unreachable {
            call: self.what,
            endpoint: self.url.clone(),
            source: error.into(),
        }
    }

    fn http_error(&self, error: hyper::Error) -> ClientError {
        if error.is_parse() {
            self.bad_answer_error("not HTTP/1")
        } else {
            self.interrupted_error(error.into())
        }
    }

    pub(super) fn interrupted_error(&self, source: Box<dyn StdError + Send + Sync>) -> ClientError {
        ClientError::Interrupted { call: self.what, endpoint: self.url.clone(), source }
    }

    pub(super) fn bad_answer_error(&self, what: &str) -> ClientError {
        ClientError::BadAnswer {
            call: self.what,
            endpoint: self.url.clone(),
            what: what.to_owned(),
        }
    }
}
