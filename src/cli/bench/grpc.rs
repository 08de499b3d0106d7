//! A minimal gRPC client for `quorate bench`, on top of the HTTP/2 client in `http2.rs`. It
//! does not support compression. A call that fails is not repeated, because the load has to
//! count it as an error.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use hyper::StatusCode;
use prost::Message;
use tokio::sync::Mutex;
use tonic::Code;

use super::frames::ErrorCode;
use super::http2::{ClientStream, Http2Connection, Response, StreamError};
use super::options::Endpoint;

/// The largest response message, in bytes, that is accepted. It limits the memory that a faulty
/// member can make this client use.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The pause before a client connects again, so that a member that is down does not get thousands
/// of attempts each second.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Why a call failed. The report counts errors by their text, so the text contains nothing that
/// differs from call to call, such as a number.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The member answered with a gRPC error.
    #[error("{code:?}: {message}")]
    Refused { code: Code, message: String },
    /// The member reset the stream of this call.
    #[error("the member reset the call ({0})")]
    Reset(ErrorCode),
    /// The connection has ended. The client has to reconnect before its next call.
    #[error("the connection broke: {0}")]
    ConnectionLost(String),
    /// No connection could be opened.
    #[error("cannot connect to {endpoint}: {source}")]
    Unreachable { endpoint: String, source: std::io::Error },
    /// The response is not one of a gRPC server, or it is incomplete.
    #[error("not an answer of etcd's API: {0}")]
    InvalidResponse(String),
}

impl CallError {
    /// Whether the client has to reconnect before its next call.
    pub(super) fn is_connection_lost(&self) -> bool {
        matches!(self, CallError::ConnectionLost(_) | CallError::Unreachable { .. })
    }
}

impl From<StreamError> for CallError {
    fn from(error: StreamError) -> CallError {
        match error {
            StreamError::Reset(code) => CallError::Reset(code),
            StreamError::ConnectionLost(why) => CallError::ConnectionLost(why),
        }
    }
}

/// A connection to one member that many clients share. If it ends, a client replaces it by a new
/// one for all of them.
#[derive(Debug)]
pub(super) struct SharedConnection {
    endpoint: Endpoint,
    current: Mutex<CurrentConnection>,
}

/// The HTTP/2 connection that is in use now.
#[derive(Clone, Debug)]
struct CurrentConnection {
    http2: Arc<Http2Connection>,
    /// How often the connection was replaced. When it ends, all its clients notice. A client that
    /// finds a higher number here than in its own copy uses the new connection. Otherwise it opens
    /// one.
    replacements: u64,
}

impl SharedConnection {
    /// Connects within `timeout`.
    ///
    /// # Errors
    ///
    /// [`CallError::Unreachable`] if that fails.
    pub(super) async fn open(endpoint: Endpoint, timeout: Duration) -> Result<Self, CallError> {
        let http2 = connect(&endpoint, timeout).await?;
        Ok(SharedConnection {
            endpoint,
            current: Mutex::new(CurrentConnection { http2, replacements: 0 }),
        })
    }

    /// A client that calls the gRPC method with this path over the shared connection.
    pub(super) async fn client_for(self: &Arc<Self>, path: &'static str) -> MethodClient {
        let current = self.current.lock().await.clone();
        MethodClient {
            connection: Arc::clone(self),
            current,
            path: Bytes::from_static(path.as_bytes()),
        }
    }
}

/// Opens an HTTP/2 connection.
async fn connect(
    endpoint: &Endpoint,
    timeout: Duration,
) -> Result<Arc<Http2Connection>, CallError> {
    let unreachable = |source| CallError::Unreachable { endpoint: endpoint.to_string(), source };
    Http2Connection::open(endpoint, timeout).await.map_err(unreachable)
}

/// Calls one method over a shared connection. Each client of a load has its own.
#[derive(Debug)]
pub(super) struct MethodClient {
    connection: Arc<SharedConnection>,
    current: CurrentConnection,
    path: Bytes,
}

impl MethodClient {
    /// Makes a unary call and returns the response message. `message` is the request as
    /// [`frame_message`] encodes it.
    pub(super) async fn call(&mut self, message: Bytes) -> Result<Bytes, CallError> {
        let stream = self.current.http2.open_stream(&self.path, message, true).await?;
        let mut messages =
            MessageReader { response: stream.wait_for_end().await?, pending: Bytes::new() };
        let Some(answer) = messages.next()? else {
            messages.check_final_status()?;
            return Err(CallError::InvalidResponse(
                "a call ended well without an answer".to_owned(),
            ));
        };
        if messages.next()?.is_some() {
            return Err(CallError::InvalidResponse("one call had two answers".to_owned()));
        }
        messages.check_final_status()?;
        Ok(answer)
    }

    /// Starts a streaming call, and waits for the headers of the response. `messages` are the first
    /// requests as [`frame_message`] encodes them. The stream then stays open.
    pub(super) async fn open_stream(
        &mut self,
        messages: Bytes,
    ) -> Result<ResponseStream, CallError> {
        let stream = self.current.http2.open_stream(&self.path, messages, false).await?;
        stream.wait_for(|response| response.headers.is_some().then_some(())).await?;
        Ok(ResponseStream { stream, messages: MessageReader::default() })
    }

    /// Gives this client a new connection after its present one has ended. If another client has
    /// already opened a new one, both share it. Otherwise one is opened within `timeout`.
    pub(super) async fn reconnect(&mut self, timeout: Duration) -> Result<(), CallError> {
        tokio::time::sleep(RECONNECT_PAUSE).await;
        let mut current = self.connection.current.lock().await;
        if current.replacements == self.current.replacements {
            current.http2 = connect(&self.connection.endpoint, timeout).await?;
            current.replacements += 1;
        }
        self.current = current.clone();
        Ok(())
    }
}

/// The messages that a member sends in a streaming call. When this value is dropped, the call ends.
#[derive(Debug)]
pub(super) struct ResponseStream {
    stream: ClientStream,
    messages: MessageReader,
}

impl ResponseStream {
    /// Waits for the next message. An error if the member ends the stream, which it never does for
    /// a working watch.
    pub(super) async fn next(&mut self) -> Result<Bytes, CallError> {
        loop {
            if let Some(message) = self.messages.next()? {
                return Ok(message);
            }
            if self.messages.response.end.is_some() {
                self.messages.check_final_status()?;
                return Err(CallError::InvalidResponse("the stream ended".to_owned()));
            }
            let take_received = |response: &mut Response| {
                let has_news = !response.data.is_empty() || response.end.is_some();
                has_news.then(|| std::mem::take(response))
            };
            self.messages.add_response(self.stream.wait_for(take_received).await?);
        }
    }
}

/// Divides the data of a response into gRPC messages. HTTP/2 may divide the same data at other
/// places.
#[derive(Debug, Default)]
struct MessageReader {
    response: Response,
    /// Data that was taken out of `response`, but not returned as a message yet.
    pending: Bytes,
}

impl MessageReader {
    /// Adds what the member has sent since the last call of this function.
    fn add_response(&mut self, response: Response) {
        let Response { headers, data, trailers, end } = response;
        self.response.headers = self.response.headers.take().or(headers);
        self.response.data.extend(data);
        self.response.trailers = trailers;
        self.response.end = end;
    }

    /// The next message, or `None` if it was not received completely yet.
    fn next(&mut self) -> Result<Option<Bytes>, CallError> {
        loop {
            if let Some(message) = split_message(&mut self.pending)? {
                return Ok(Some(message));
            }
            let Some(chunk) = self.response.data.pop_front() else { return Ok(None) };
            if self.pending.is_empty() {
                // Usually this is one whole message, which does not have to be copied.
                self.pending = chunk;
            } else {
                let mut joined = BytesMut::with_capacity(self.pending.len() + chunk.len());
                joined.put_slice(&self.pending);
                joined.put_slice(&chunk);
                self.pending = joined.freeze();
            }
        }
    }

    /// Checks the HTTP and gRPC status of a call that has ended.
    fn check_final_status(&self) -> Result<(), CallError> {
        let Response { headers, trailers, .. } = &self.response;
        let http_status = headers.as_ref().and_then(|it| it.http_status);
        if let Some(status) = http_status.filter(|it| *it != StatusCode::OK) {
            return Err(CallError::InvalidResponse(format!("HTTP {status}")));
        }
        // The gRPC status is in the trailers, which follow the messages. If an error is the whole
        // response, there are no trailers, and the status is in the headers.
        let mut fields = [headers, trailers].into_iter().flatten();
        let status = fields.find_map(|it| Some((it.grpc_status?, &it.grpc_message)));
        let Some((code, message)) = status else {
            return Err(CallError::InvalidResponse("there is no gRPC status".to_owned()));
        };
        if !self.pending.is_empty() {
            return Err(CallError::InvalidResponse(
                "it ended in the middle of a message".to_owned(),
            ));
        }
        match code {
            Code::Ok => Ok(()),
            code => Err(CallError::Refused { code, message: percent_decode(message) }),
        }
    }
}

/// Removes the first message from `pending` and returns it. `None` if it is not complete.
fn split_message(pending: &mut Bytes) -> Result<Option<Bytes>, CallError> {
    let Some((prefix, _)) = pending.split_first_chunk::<5>() else { return Ok(None) };
    let [compressed, length @ ..] = *prefix;
    let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if compressed != 0 {
        return Err(CallError::InvalidResponse("it is compressed".to_owned()));
    }
    if length > MAX_MESSAGE_BYTES {
        return Err(CallError::InvalidResponse(format!("a message of {length} bytes")));
    }
    if pending.len() < 5 + length {
        return Ok(None);
    }
    let mut message = pending.split_to(5 + length);
    Ok(Some(message.split_off(5)))
}

/// Encodes a message as gRPC sends it. Five bytes precede the message itself: a zero, which means
/// that it is not compressed, and its length.
pub(super) fn frame_message(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(5 + length);
    frame.put_u8(0);
    // The options of `quorate bench` limit requests to less than the 4 GiB that fit into this
    // field.
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    // Encoding fails only if the buffer is too small, and this buffer grows.
    let _ = message.encode(&mut frame);
    frame.freeze()
}

/// Decodes the text of the header `grpc-message`, in which `%` and two hex digits stand for one
/// byte. A `%` without two hex digits stands for itself.
fn percent_decode(text: &[u8]) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((first, tail)) = rest.split_first() {
        let code = tail.get(..2).and_then(|it| std::str::from_utf8(it).ok());
        let code = code.and_then(|it| u8::from_str_radix(it, 16).ok());
        let (byte, skip) = code.filter(|_| *first == b'%').map_or((*first, 0), |it| (it, 2));
        bytes.push(byte);
        rest = &tail[skip..];
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::PutRequest;

    #[test]
    fn messages_are_complete_however_the_data_was_split() {
        let requests: Vec<_> = (0..3)
            .map(|n| PutRequest { key: format!("key {n}").into(), ..Default::default() })
            .collect();
        let all: Vec<u8> = requests.iter().flat_map(|it| frame_message(it).to_vec()).collect();
        for cut in 0..all.len() {
            let mut pending = Bytes::copy_from_slice(&all[..cut]);
            let mut found = Vec::new();
            while let Some(message) = split_message(&mut pending).unwrap() {
                found.push(PutRequest::decode(message).unwrap());
            }
            pending = [&pending[..], &all[cut..]].concat().into();
            while let Some(message) = split_message(&mut pending).unwrap() {
                found.push(PutRequest::decode(message).unwrap());
            }
            assert_eq!(found, requests, "cut at {cut}");
        }
    }

    #[test]
    fn an_oversized_or_compressed_message_is_refused_as_soon_as_its_prefix_is_read() {
        assert!(split_message(&mut Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff])).is_err());
        assert!(split_message(&mut Bytes::from_static(&[1, 0, 0, 0, 0])).is_err());
    }

    #[test]
    fn a_percent_encoded_error_text_is_decoded() {
        assert_eq!(percent_decode(b"etcdserver: no leader"), "etcdserver: no leader");
        assert_eq!(percent_decode(b"100%25 %E2%9C%93 %zz %"), "100% \u{2713} %zz %");
    }
}
