//! An HTTP/2 client for `quorate bench`, which makes many short calls.
//!
//! The load often runs on the same machine as the members that it measures, so it has to use little
//! processor time. A general HTTP/2 client would use more than the members do. This one saves time
//! in two ways: it wakes the caller of a short call only once, when the whole response is there,
//! and it writes the requests of many callers to the socket together.
//!
//! Source: RFC 9113.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::AsyncWrite;

use super::frame_reader::{FrameReader, MAX_HEADER_BLOCK_BYTES};
use super::frames::{
    ACK_FLAG, DATA_FRAME, DEFAULT_WINDOW_BYTES, ENABLE_PUSH, END_HEADERS_FLAG, END_STREAM_FLAG,
    ErrorCode, Frame, HEADERS_FRAME, INITIAL_WINDOW_SIZE, MAX_FRAME_BYTES, MAX_HEADER_LIST_SIZE,
    PING_FRAME, PREFACE, PeerSettings, RST_STREAM_FRAME, SETTINGS_FRAME, put_frame, put_settings,
    put_window_update,
};
use super::header_decoder::ResponseHeaders;
use super::header_encoder::HeaderEncoder;
use super::options::Endpoint;
use crate::tls::Stream;

/// How many bytes the member may send on one stream before this client has to confirm them with a
/// window update.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The same limit for all streams of a connection together. It is the largest that HTTP/2 allows.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Why a stream ended without a complete response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StreamError {
    /// The member reset this stream. The connection still works.
    Reset(ErrorCode),
    /// The connection has ended, for this reason.
    ConnectionLost(String),
}

/// A connection that many tasks share. Each call uses a stream of its own.
#[derive(Debug)]
pub(super) struct Http2Connection(Mutex<ConnectionState>);

/// What the member has sent on a stream so far.
#[derive(Debug, Default)]
pub(super) struct Response {
    pub(super) headers: Option<ResponseHeaders>,
    /// The payloads of the data frames.
    pub(super) data: VecDeque<Bytes>,
    pub(super) trailers: Option<ResponseHeaders>,
    /// How the stream ended, if it has.
    pub(super) end: Option<Result<(), StreamError>>,
}

/// The state of a stream that a caller uses.
#[derive(Debug)]
struct StreamState {
    response: Response,
    /// The part of the request that is not in a frame yet.
    unsent: Bytes,
    /// Whether nothing follows after `unsent`. The caller then waits for the whole response, so it
    /// is woken only at its end, and not for each frame.
    is_request_complete: bool,
    /// Whether `unsent` waits until the member allows more bytes on this stream.
    waits_for_window: bool,
    /// How many bytes may still be sent on this stream. Negative if the member has reduced the
    /// window after more bytes were sent.
    send_window: i64,
    /// The number of bytes that were received, but not yet confirmed with a window update.
    unconfirmed_bytes: u32,
    has_ended: bool,
    /// Wakes the caller.
    waker: Option<Waker>,
}

/// The state of a connection and of its streams.
#[derive(Debug)]
struct ConnectionState {
    header_encoder: HeaderEncoder,
    /// Complete frames that are not written to the socket yet.
    output: BytesMut,
    /// The streams with a request that can be sent, by ID. Those that wait for their own send
    /// window are not among them.
    sendable: VecDeque<u32>,
    /// The streams that callers use, by ID.
    streams: HashMap<u32, StreamState>,
    next_id: u32,
    /// How many streams the member allows at the same time.
    max_streams: usize,
    /// Wakes the callers that wait until another stream may be opened.
    waiting_openers: Vec<Waker>,
    /// How many bytes may still be sent on all streams together.
    send_window: i64,
    /// How many bytes may be sent on a new stream.
    initial_send_window: i64,
    /// The number of bytes that were received on all streams, but not yet confirmed with a window
    /// update.
    unconfirmed_bytes: u32,
    /// Whether the member has sent its settings. No stream is opened before that.
    has_peer_settings: bool,
    /// Why no further stream can be opened, if that is so.
    failure: Option<String>,
    /// Wakes the task that reads from the socket and writes to it.
    task_waker: Option<Waker>,
}

impl Http2Connection {
    /// Connects to a member. An error if that takes longer than `timeout`.
    pub(super) async fn open(
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> io::Result<Arc<Http2Connection>> {
        let connecting = async {
            let stream = endpoint.connect().await?;
            let connection = Arc::new(Http2Connection(Mutex::new(ConnectionState::new(endpoint))));
            tokio::spawn(run_connection(Arc::downgrade(&connection), stream));
            Ok(connection)
        };
        tokio::time::timeout(timeout, connecting).await?
    }

    fn state(&self) -> MutexGuard<'_, ConnectionState> {
        // The lock is poisoned if a thread has panicked while it held it. The state can be used all
        // the same, because no panic can occur in the middle of a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a stream and sends a request. Waits first if the member allows no further stream now.
    ///
    /// `is_complete` tells whether `message` is the whole request. If so, the caller has to wait
    /// for the response with [`ClientStream::end`], because it is woken only once.
    pub(super) async fn open_stream(
        self: &Arc<Self>,
        path: &Bytes,
        message: Bytes,
        is_complete: bool,
    ) -> Result<ClientStream, StreamError> {
        let id = poll_fn(|context| {
            let mut state = self.state();
            if let Some(why) = &state.failure {
                return Poll::Ready(Err(StreamError::ConnectionLost(why.clone())));
            }
            if !state.has_peer_settings || state.streams.len() >= state.max_streams {
                state.waiting_openers.push(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Ok(state.start_stream(path, message.clone(), is_complete)))
        });
        Ok(ClientStream { id: id.await?, connection: Arc::clone(self) })
    }
}

/// A stream, as its caller uses it. If it is dropped before the response is complete, the member is
/// told to stop.
#[derive(Debug)]
pub(super) struct ClientStream {
    connection: Arc<Http2Connection>,
    id: u32,
}

impl ClientStream {
    /// Waits until the response is complete, and returns it.
    pub(super) async fn wait_for_end(self) -> Result<Response, StreamError> {
        self.wait_for(|response| response.end.is_some().then(|| std::mem::take(response))).await
    }

    /// Waits until the response contains what the caller needs. `extract` is called whenever more
    /// of it has arrived, until it returns a value.
    pub(super) async fn wait_for<T>(
        &self,
        extract: impl Fn(&mut Response) -> Option<T>,
    ) -> Result<T, StreamError> {
        poll_fn(|context| {
            let mut state = self.connection.state();
            let Some(stream) = state.streams.get_mut(&self.id) else {
                return Poll::Ready(Err(StreamError::Reset(ErrorCode::CANCEL)));
            };
            if let Some(Err(error)) = &stream.response.end {
                return Poll::Ready(Err(error.clone()));
            }
            if let Some(value) = extract(&mut stream.response) {
                return Poll::Ready(Ok(value));
            }
            if stream.waker.as_ref().is_none_or(|it| !it.will_wake(context.waker())) {
                stream.waker = Some(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }
}

impl Drop for ClientStream {
    fn drop(&mut self) {
        let mut state = self.connection.state();
        let Some(stream) = state.streams.remove(&self.id) else { return };
        if !stream.has_ended {
            let code = ErrorCode::CANCEL.0.to_be_bytes();
            put_frame(&mut state.output, RST_STREAM_FRAME, 0, self.id, &code);
            state.wake_connection_task();
        }
        state.waiting_openers.drain(..).for_each(Waker::wake);
    }
}

impl ConnectionState {
    fn new(endpoint: &Endpoint) -> ConnectionState {
        let mut output = BytesMut::new();
        output.put_slice(PREFACE);
        let settings = [
            (ENABLE_PUSH, 0),
            (INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
            (MAX_HEADER_LIST_SIZE, MAX_HEADER_BLOCK_BYTES),
        ];
        put_settings(&mut output, &settings);
        put_window_update(&mut output, 0, CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES);
        ConnectionState {
            header_encoder: HeaderEncoder::new(endpoint.authority(), endpoint.uses_tls())
                .with_token(endpoint.token.as_bytes()),
            output,
            sendable: VecDeque::new(),
            streams: HashMap::new(),
            next_id: 1,
            max_streams: usize::MAX,
            waiting_openers: Vec::new(),
            send_window: DEFAULT_WINDOW_BYTES.into(),
            initial_send_window: DEFAULT_WINDOW_BYTES.into(),
            unconfirmed_bytes: 0,
            has_peer_settings: false,
            failure: None,
            task_waker: None,
        }
    }

    /// Makes the task of the connection write the new output.
    fn wake_connection_task(&mut self) {
        if let Some(task_waker) = self.task_waker.take() {
            task_waker.wake();
        }
    }

    /// Opens a stream: encodes its headers, and queues its message. Returns the ID of the stream.
    fn start_stream(&mut self, path: &Bytes, message: Bytes, is_complete: bool) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let block = self.header_encoder.encode_request(path);
        put_frame(&mut self.output, HEADERS_FRAME, END_HEADERS_FLAG, id, &block);
        let stream = StreamState {
            response: Response::default(),
            unsent: message,
            is_request_complete: is_complete,
            waits_for_window: false,
            send_window: self.initial_send_window,
            unconfirmed_bytes: 0,
            has_ended: false,
            waker: None,
        };
        self.streams.insert(id, stream);
        self.sendable.push_back(id);
        self.wake_connection_task();
        id
    }

    /// Moves requests into frames, in their order, as far as the send windows allow.
    fn frame_messages(&mut self) {
        while let Some(id) = self.sendable.pop_front() {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let window = stream.send_window.min(self.send_window).clamp(0, 1 << 30);
            let length =
                usize::try_from(window).unwrap_or(0).min(stream.unsent.len()).min(MAX_FRAME_BYTES);
            if length == 0 && !stream.unsent.is_empty() {
                if self.send_window <= 0 {
                    self.sendable.push_front(id);
                    return;
                }
                // Only this stream has to wait, and the others go on.
                stream.waits_for_window = true;
                continue;
            }
            let piece = stream.unsent.split_to(length);
            let sent = i64::try_from(length).unwrap_or(i64::MAX);
            stream.send_window -= sent;
            self.send_window -= sent;
            let is_end = stream.is_request_complete && stream.unsent.is_empty();
            let flags = if is_end { END_STREAM_FLAG } else { 0 };
            put_frame(&mut self.output, DATA_FRAME, flags, id, &piece);
            if !stream.unsent.is_empty() {
                self.sendable.push_front(id);
            }
        }
    }

    /// Processes a frame from the member.
    fn handle_frame(&mut self, frame: Frame) {
        match frame {
            Frame::Headers { stream, headers, ends_stream } => {
                self.extend_response(stream, ends_stream.then_some(Ok(())), |response| {
                    if response.headers.is_none() {
                        response.headers = Some(headers);
                    } else {
                        response.trailers = Some(headers);
                    }
                });
            }
            Frame::Data { stream, data, window_bytes, ends_stream } => {
                self.count_received_bytes(stream, window_bytes);
                self.extend_response(stream, ends_stream.then_some(Ok(())), |response| {
                    response.data.push_back(data);
                });
            }
            Frame::Reset { stream, code } => {
                self.extend_response(stream, Some(Err(StreamError::Reset(code))), |_| {});
            }
            Frame::Settings(settings) => self.apply_settings(&settings),
            Frame::WindowUpdate { stream: 0, increase } => self.send_window += i64::from(increase),
            Frame::WindowUpdate { stream: id, increase } => {
                if let Some(stream) = self.streams.get_mut(&id) {
                    stream.change_send_window(increase.into(), id, &mut self.sendable);
                }
            }
            Frame::Ping(content) => {
                put_frame(&mut self.output, PING_FRAME, ACK_FLAG, 0, &content);
            }
            Frame::GoAway { last_stream, code } => {
                let why = format!("the member goes away ({code})");
                let unanswered = self.streams.iter_mut().filter(|it| *it.0 > last_stream);
                for (_, stream) in unanswered {
                    stream.record_end(Err(StreamError::ConnectionLost(why.clone())));
                }
                // The member still answers the other streams, but accepts no new ones.
                self.failure.get_or_insert(why);
            }
        }
    }

    /// Applies the limits that the member has announced, and lets waiting callers open streams.
    fn apply_settings(&mut self, settings: &PeerSettings) {
        if let Some(window) = settings.initial_window_size {
            let change = i64::from(window) - self.initial_send_window;
            self.initial_send_window += change;
            for (id, stream) in &mut self.streams {
                stream.change_send_window(change, *id, &mut self.sendable);
            }
        }
        if let Some(limit) = settings.max_concurrent_streams {
            self.max_streams = usize::try_from(limit).unwrap_or(usize::MAX);
        }
        if let Some(size) = settings.header_table_size {
            self.header_encoder.set_peer_table_size(size);
        }
        put_frame(&mut self.output, SETTINGS_FRAME, ACK_FLAG, 0, &[]);
        self.has_peer_settings = true;
        self.waiting_openers.drain(..).for_each(Waker::wake);
    }

    /// Counts bytes that were received on a stream. When they fill half of a window, they are
    /// confirmed with a window update, so that the member can go on sending.
    fn count_received_bytes(&mut self, id: u32, length: u32) {
        self.unconfirmed_bytes += length;
        if self.unconfirmed_bytes > CONNECTION_WINDOW_BYTES / 2 {
            let confirmed_bytes = std::mem::take(&mut self.unconfirmed_bytes);
            put_window_update(&mut self.output, 0, confirmed_bytes);
        }
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.unconfirmed_bytes += length;
        if stream.unconfirmed_bytes > STREAM_WINDOW_BYTES / 2 {
            let confirmed_bytes = std::mem::take(&mut stream.unconfirmed_bytes);
            put_window_update(&mut self.output, id, confirmed_bytes);
        }
    }

    /// Adds something to the response of a stream with `add`, and wakes the caller if it waits for
    /// that. `end` says how the stream has ended, if it has. If the caller has dropped the stream,
    /// nothing happens.
    fn extend_response(
        &mut self,
        id: u32,
        end: Option<Result<(), StreamError>>,
        add: impl FnOnce(&mut Response),
    ) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        add(&mut stream.response);
        match end {
            Some(end) => stream.record_end(end),
            None if stream.is_request_complete => {}
            None => stream.wake_caller(),
        }
    }

    /// Processes all frames that were received, then writes as much output as the socket accepts.
    /// An error ends the connection.
    fn exchange_frames(
        &mut self,
        socket: &mut Stream,
        reader: &mut FrameReader,
        context: &mut Context<'_>,
    ) -> Result<(), String> {
        while let Poll::Ready(frame) = reader.poll_frame(socket, context) {
            self.handle_frame(frame?);
        }
        self.frame_messages();
        while !self.output.is_empty() {
            match Pin::new(&mut *socket).poll_write(context, &self.output) {
                Poll::Ready(Ok(0)) => return Err("nothing can be written".to_owned()),
                Poll::Ready(Ok(written)) => self.output.advance(written),
                Poll::Ready(Err(error)) => return Err(error.to_string()),
                Poll::Pending => break,
            }
        }
        self.task_waker = Some(context.waker().clone());
        Ok(())
    }

    /// Ends all streams after the connection has ended, and prevents new ones. `why` is the reason
    /// for the callers.
    fn end_all_streams(&mut self, why: String) {
        let why = self.failure.get_or_insert(why).clone();
        self.streams
            .values_mut()
            .for_each(|it| it.record_end(Err(StreamError::ConnectionLost(why.clone()))));
        self.waiting_openers.drain(..).for_each(Waker::wake);
    }
}

impl StreamState {
    /// Changes the number of bytes that may be sent on this stream, which has the ID `id`. If its
    /// request has waited for that, it is added to `sendable`.
    fn change_send_window(&mut self, change: i64, id: u32, sendable: &mut VecDeque<u32>) {
        self.send_window += change;
        if self.send_window > 0 && std::mem::take(&mut self.waits_for_window) {
            sendable.push_back(id);
        }
    }

    fn wake_caller(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Records how the stream has ended, and wakes the caller. Only the first call has an effect: a
    /// member may reset a stream after its complete response, to say that it does not need the rest
    /// of the request.
    fn record_end(&mut self, end: Result<(), StreamError>) {
        if !self.has_ended {
            self.has_ended = true;
            self.response.end = Some(end);
            self.wake_caller();
        }
    }
}

/// The task of a connection. It reads from the socket and writes to it, until the connection ends
/// or nobody uses it any more.
async fn run_connection(connection: Weak<Http2Connection>, mut socket: Stream) {
    let mut reader = FrameReader::new();
    let ended = poll_fn(|context| match connection.upgrade() {
        None => Poll::Ready(None),
        Some(connection) => {
            match connection.state().exchange_frames(&mut socket, &mut reader, context) {
                Ok(()) => Poll::Pending,
                Err(why) => Poll::Ready(Some(why)),
            }
        }
    });
    if let (Some(why), Some(connection)) = (ended.await, connection.upgrade()) {
        connection.state().end_all_streams(why);
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{BodyExt, Full};
    use hyper::body::{Body, Incoming};
    use hyper::header::{HeaderMap, HeaderValue};
    use hyper::service::service_fn;
    use hyper::{Request, StatusCode};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tonic::Code;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Answers with the body of the request. Resets the stream if that is "reset", and never reads
    /// it if the path is "/unread".
    async fn echo(
        request: Request<Incoming>,
    ) -> Result<hyper::Response<impl Body<Data = Bytes, Error = Infallible>>, String> {
        if request.uri().path() == "/unread" {
            std::future::pending::<()>().await;
        }
        let body = request.into_body().collect().await.map_err(|it| it.to_string())?.to_bytes();
        if body == "reset" {
            return Err("the client asks for a reset".to_owned());
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", HeaderValue::from_static("0"));
        let body = Full::new(body).with_trailers(std::future::ready(Some(Ok(trailers))));
        Ok(hyper::Response::new(body))
    }

    /// Runs a server that allows only two streams at a time and small windows, so that the client
    /// has to wait for them.
    async fn run_echo_server(listener: tokio::net::TcpListener) {
        let (stream, _) = listener.accept().await.unwrap();
        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(1000).max_concurrent_streams(2);
        let _ = builder.serve_connection(TokioIo::new(stream), service_fn(echo)).await;
    }

    /// Starts the server, and returns a connection to it.
    async fn connect_to_server() -> (Arc<Http2Connection>, tokio::task::JoinHandle<()>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(run_echo_server(listener));
        let endpoint = format!("http://{address}").parse().unwrap();
        (Http2Connection::open(&endpoint, TIMEOUT).await.unwrap(), server)
    }

    /// Sends a request, and returns the body of the response.
    async fn send_and_receive(
        connection: Arc<Http2Connection>,
        message: Bytes,
    ) -> Result<Vec<u8>, StreamError> {
        let path = Bytes::from_static(b"/echo");
        let call = tokio::time::timeout(TIMEOUT, connection.open_stream(&path, message, true))
            .await
            .unwrap()?;
        let response = tokio::time::timeout(TIMEOUT, call.wait_for_end()).await.unwrap()?;
        assert_eq!(response.headers.unwrap().http_status, Some(StatusCode::OK));
        assert_eq!(response.trailers.unwrap().grpc_status, Some(Code::Ok));
        Ok(response.data.iter().flatten().copied().collect())
    }

    #[tokio::test]
    async fn requests_respect_the_windows_and_the_stream_limit_of_the_peer() {
        let (connection, _server) = connect_to_server().await;
        let mut streams = tokio::task::JoinSet::new();
        for number in 0..20_u8 {
            // Each request needs several frames and is larger than the server's window. One is also
            // larger than the window of this client.
            let size = if number == 7 { 9_000_000 } else { 20_000 };
            let message = Bytes::from(vec![number; size]);
            let connection = Arc::clone(&connection);
            streams.spawn(
                async move { (send_and_receive(connection, message.clone()).await, message) },
            );
        }
        while let Some(done) = streams.join_next().await {
            let (answer, message) = done.unwrap();
            assert!(answer.unwrap() == message, "an answer is not what was sent");
        }
        assert!(connection.state().streams.is_empty());
    }

    #[tokio::test]
    async fn a_request_that_waits_for_its_window_does_not_delay_the_next_one() {
        let (connection, _server) = connect_to_server().await;
        let (path, message) = (Bytes::from_static(b"/unread"), Bytes::from(vec![0; 5000]));
        let opening = connection.open_stream(&path, message, true);
        let _unread = tokio::time::timeout(TIMEOUT, opening).await.unwrap().unwrap();
        let answer = send_and_receive(Arc::clone(&connection), Bytes::from_static(b"a")).await;
        assert_eq!(answer.unwrap(), b"a");
    }

    #[tokio::test]
    async fn a_reset_or_dropped_stream_does_not_affect_the_others() {
        let (connection, server) = connect_to_server().await;
        let result = send_and_receive(Arc::clone(&connection), Bytes::from_static(b"reset")).await;
        assert_eq!(result, Err(StreamError::Reset(ErrorCode(2))));
        let path = Bytes::from_static(b"/echo");
        for _ in 0..5 {
            // The server allows two streams. If it were not told that this one was dropped, the
            // third could not be opened.
            let open = connection.open_stream(&path, Bytes::from_static(b"a"), false);
            drop(tokio::time::timeout(TIMEOUT, open).await.unwrap().unwrap());
        }
        assert_eq!(
            send_and_receive(Arc::clone(&connection), Bytes::from_static(b"b")).await.unwrap(),
            b"b"
        );
        server.abort();
        let _ = server.await;
        let result = send_and_receive(connection, Bytes::from_static(b"c")).await;
        assert!(matches!(result, Err(StreamError::ConnectionLost(_))), "{result:?}");
    }
}
