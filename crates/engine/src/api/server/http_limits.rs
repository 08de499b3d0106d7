//! The limits of HTTP/1 and HTTP/2 on client ports.
//!
//! The defaults of hyper and h2 suit browsers. A client of etcd keeps one connection for months, and
//! all its watches and leases depend on it, so each limit is set above what such a client does.
//!
//! hyper has no option for two limits of h2. A connection ends after 100 empty DATA frames that do
//! not end their stream, for which gRPC has no use. And only 50 reset streams are remembered, for a
//! second, which [`MAX_STREAM_ERRORS`] allows for.

use hyper::server::conn::{http1, http2};
use hyper_util::rt::TokioTimer;

use crate::api::grpc::MESSAGE_HEADER_BYTES;
use crate::api::options::ApiOptions;

/// The largest header of a request. Tokens and the baggage of traces take some KiB.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// The most fields in the header of an HTTP/1 request. Each proxy on the way adds some.
const MAX_HTTP1_HEADER_FIELDS: usize = 256;

/// How many bytes a client may send on one stream before the server has read them.
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
/// The same for all streams of a connection. h2 also counts each unread frame as up to
/// [`FRAME_OVERHEAD_BYTES`], and ends the connection when these exceed half of this window.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
const FRAME_OVERHEAD_BYTES: usize = 256;
// A client that renews many leases at once has to fill its stream's window first, and then waits.
const _: () = assert!(
    STREAM_WINDOW_BYTES as usize / MESSAGE_HEADER_BYTES * FRAME_OVERHEAD_BYTES
        < CONNECTION_WINDOW_BYTES as usize / 2
);

/// The largest frame that a client may send. It is HTTP/2's default, which grpc-go keeps too.
pub(in crate::api) const MAX_FRAME_BYTES: u32 = 16 << 10;
/// The size of HPACK's dynamic table, which is also HTTP/2's default.
const HEADER_TABLE_BYTES: u32 = 4 << 10;
/// A stream makes no further response while this much waits for its client.
const MAX_SEND_BUFFER_BYTES: usize = 400 << 10;

/// How many calls may be cancelled before the server has begun them. A member that has paused finds
/// all calls that timed out meanwhile at once.
const MAX_UNSTARTED_CANCELLED_CALLS: usize = 50_000;
/// How many streams may be reset for an error in the life of a connection. Correct clients cause
/// some, when the body of a call arrives after the call was refused, as during an election.
const MAX_STREAM_ERRORS: usize = 100_000;

/// The settings of an HTTP/1 connection.
pub(in crate::api) fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    // hyper's timeout also runs between requests, so the server has one of its own.
    builder
        .header_read_timeout(None)
        .writev(true) // otherwise hyper sends a copy of each frame, which no budget counts
        .max_headers(MAX_HTTP1_HEADER_FIELDS)
        .max_header_size(MAX_HEADER_BYTES as usize)
        .max_buf_size(MAX_HEADER_BYTES as usize);
    builder
}

/// The settings of an HTTP/2 connection whose streams `executor` runs.
pub(in crate::api) fn http2_builder<E>(executor: E, options: &ApiOptions) -> http2::Builder<E> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false) // Go's server sends none, and clients have no use for it
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .header_table_size(HEADER_TABLE_BYTES)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_send_buf_size(MAX_SEND_BUFFER_BYTES)
        .max_pending_accept_reset_streams(MAX_UNSTARTED_CANCELLED_CALLS)
        .max_local_error_reset_streams(MAX_STREAM_ERRORS)
        .max_concurrent_streams(options.max_concurrent_streams)
        .keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout);
    builder
}
