//! The stream between a client's socket and the HTTP library. It detects the protocol, corrects the
//! `:authority` of requests ([`filter`]), and joins small writes.
//!
//! The library h2 writes HTTP/2 frames. If a stream supports vectored writes, h2 does not copy
//! frames of 256 bytes and more to its buffer, but flushes after each of them. For each response
//! with a value this is a system call, which costs ten times as much as the copy. So
//! [`ClientStream`] reports that it does not support vectored writes. h2 then buffers frames of up
//! to 1 KiB itself, and writes each larger frame in two parts, which [`ClientStream`] joins to one
//! system call.
//!
//! h2 also flushes after each frame of a long message, and clients allow only 16 KiB in a frame. So
//! such a flush is put off until h2 flushes again, which it does once it has nothing more to write.

mod authority_filter;
mod eof_delay;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod hpack;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use authority_filter::AuthorityFilter;
pub(super) use authority_filter::Protocol;
use eof_delay::EofDelay;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// The size of reads while the filter still checks the client's bytes. It is enough for what a
/// client sends before it gets the first response.
const READ_SIZE_BYTES: usize = 2048;
/// The size of the write buffer. A write that does not fit in it is passed on at once, together
/// with the buffered bytes.
const WRITE_BUFFER_BYTES: usize = 4096;
/// The size of the buffer while it joins the frames of long messages.
const JOINED_FRAMES_BYTES: usize = 128 << 10;
/// A write of at least this length is the rest of a full frame, which others are likely to follow.
const MIN_FULL_FRAME_BYTES: usize = 15_000;
/// Reading pauses after this many bytes in a row. h2 parses all that it can read before it returns,
/// and thousands of requests would keep the thread from other connections.
const MAX_BURST_BYTES: usize = 16 << 10;

/// A client's connection, as the HTTP library reads and writes it.
#[derive(Debug)]
pub(super) struct ClientStream<S> {
    stream: S,
    filter: AuthorityFilter,
    /// Bytes that have passed the filter. Those from `read_position` on are still to be read.
    filtered: Vec<u8>,
    read_position: usize,
    /// How many bytes were read since the reader last had to wait.
    burst_bytes: usize,
    /// Bytes that are still to be written to `stream`.
    unwritten: Vec<u8>,
    /// Whether a full frame was buffered since the last flush.
    has_full_frame: bool,
    /// `None` for HTTP/2.
    eof_delay: Option<Arc<EofDelay>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// Reads until the client's protocol is known. The caller has to set a timeout.
    ///
    /// # Errors
    ///
    /// Those of the stream, and [`io::ErrorKind::UnexpectedEof`] if it ends without any bytes.
    pub(super) async fn detect_protocol(mut stream: S) -> io::Result<(Protocol, ClientStream<S>)> {
        let (mut filter, mut filtered) = (AuthorityFilter::new(), Vec::new());
        loop {
            if let Some(protocol) = filter.protocol() {
                let (unwritten, eof_delay) = Default::default();
                let stream = ClientStream {
                    stream,
                    filter,
                    filtered,
                    read_position: 0,
                    burst_bytes: 0,
                    unwritten,
                    has_full_frame: false,
                    eof_delay,
                };
                return Ok((protocol, stream));
            }
            let mut buffer = [0; READ_SIZE_BYTES];
            match stream.read(&mut buffer).await? {
                0 if filtered.is_empty() => return Err(io::ErrorKind::UnexpectedEof.into()),
                0 => filter.finish(&mut filtered),
                length => filter.filter(&buffer[..length], &mut filtered),
            }
        }
    }

    /// The handle with which the end of the client's input can be delayed.
    pub(super) fn eof_delay(&mut self) -> Arc<EofDelay> {
        Arc::clone(self.eof_delay.get_or_insert_default())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let unread = &this.filtered[this.read_position..];
            if !unread.is_empty() {
                let length = unread.len().min(into.remaining());
                into.put_slice(&unread[..length]);
                this.read_position += length;
                return Poll::Ready(Ok(()));
            }
            if this.filter.is_done() {
                if this.read_position > 0 {
                    (this.filtered, this.read_position) = (Vec::new(), 0);
                }
                let (room, burst_bytes) = (into.remaining(), std::mem::take(&mut this.burst_bytes));
                if burst_bytes >= MAX_BURST_BYTES {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                ready!(Pin::new(&mut this.stream).poll_read(context, into))?;
                this.burst_bytes = burst_bytes + room - into.remaining();
                return match &this.eof_delay {
                    Some(delay) if into.remaining() == room => delay.poll(context).map(Ok),
                    _ => Poll::Ready(Ok(())),
                };
            }
            this.filtered.clear();
            this.read_position = 0;
            let mut buffer = [0; READ_SIZE_BYTES];
            let mut buffer = ReadBuf::new(&mut buffer);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut buffer))?;
            match buffer.filled() {
                [] => this.filter.finish(&mut this.filtered),
                bytes => this.filter.filter(bytes, &mut this.filtered),
            }
        }
    }
}

impl<S: AsyncWrite + Unpin> ClientStream<S> {
    /// Writes the buffered bytes, and as many bytes of `more` as fit in the same system call.
    /// Returns how many bytes of `more` were written.
    fn poll_write_out(
        &mut self,
        context: &mut Context<'_>,
        more: &[u8],
    ) -> Poll<io::Result<usize>> {
        while !self.unwritten.is_empty() {
            let parts = [io::IoSlice::new(&self.unwritten), io::IoSlice::new(more)];
            let stream = Pin::new(&mut self.stream);
            let length = ready!(stream.poll_write_vectored(context, &parts))?;
            if length == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            let buffered = length.min(self.unwritten.len());
            self.unwritten.drain(..buffered);
            if length > buffered {
                return Poll::Ready(Ok(length - buffered));
            }
        }
        match more {
            [] => Poll::Ready(Ok(0)),
            more => Pin::new(&mut self.stream).poll_write(context, more),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let is_full_frame = self.eof_delay.is_none() && bytes.len() >= MIN_FULL_FRAME_BYTES;
        let is_joining = is_full_frame || self.unwritten.len() > WRITE_BUFFER_BYTES;
        let room = if is_joining { JOINED_FRAMES_BYTES } else { WRITE_BUFFER_BYTES };
        if self.unwritten.len() + bytes.len() <= room {
            if is_full_frame {
                self.has_full_frame = true;
                let unused = room - self.unwritten.len();
                self.unwritten.reserve_exact(unused);
            }
            self.unwritten.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        self.poll_write_out(context, bytes)
    }

    /// Returns false so that h2 buffers small frames and does not flush after each of them.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_full_frame) {
            // Each poll of the connection ends with a flush, so the frame cannot be left behind.
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write_out(context, &[]))?;
        self.unwritten.shrink_to(WRITE_BUFFER_BYTES);
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_out(context, &[]))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Writes small and large pieces through pipes of different capacities. They arrive unchanged,
    /// and two flushes or a shutdown leave nothing in the buffer.
    #[tokio::test]
    async fn writes_arrive_in_order_and_complete() {
        let sizes = [
            9,
            300,
            0,
            1033,
            15_000,
            9,
            WRITE_BUFFER_BYTES,
            1,
            WRITE_BUFFER_BYTES - 1,
            2,
            20_000,
            50,
            60,
        ];
        for capacity in [1, 7, 100, 5000, 1 << 20] {
            let (ours, mut theirs) = tokio::io::duplex(capacity);
            let reader = tokio::spawn(async move {
                let (mut flushed, mut rest) = (vec![0; 20_000], Vec::new());
                theirs.read_exact(&mut flushed).await.unwrap();
                theirs.read_to_end(&mut rest).await.unwrap();
                [flushed, rest].concat()
            });
            let filter = AuthorityFilter::new();
            let (filtered, unwritten, eof_delay) = Default::default();
            let mut stream = ClientStream {
                stream: ours,
                filter,
                filtered,
                read_position: 0,
                burst_bytes: 0,
                unwritten,
                has_full_frame: false,
                eof_delay,
            };
            let mut wanted = Vec::new();
            for (n, size) in (0_u8..).zip(sizes) {
                let piece = vec![n; size];
                stream.write_all(&piece).await.unwrap();
                wanted.extend(piece);
                if n % 4 == 3 {
                    stream.flush().await.unwrap();
                    stream.flush().await.unwrap();
                    assert!(stream.unwritten.is_empty());
                }
            }
            stream.shutdown().await.unwrap();
            drop(stream);
            assert_eq!(reader.await.unwrap(), wanted, "capacity {capacity}");
        }
    }

    #[tokio::test]
    async fn a_long_burst_is_read_with_pauses_and_completely() {
        let sent = [&b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], &vec![b'x'; 1 << 20]].concat();
        let socket = tokio::io::join(&sent[..], tokio::io::sink());
        let (_, mut stream) = ClientStream::detect_protocol(socket).await.unwrap();
        let (mut received, mut buffer, mut pauses) = (Vec::new(), vec![0; 16 << 10], 0);
        while received.len() < sent.len() {
            match futures_util::FutureExt::now_or_never(stream.read(&mut buffer)) {
                Some(length) => received.extend_from_slice(&buffer[..length.unwrap()]),
                None => pauses += 1,
            }
        }
        assert!(received == sent);
        assert_eq!(pauses, (1 << 20) / MAX_BURST_BYTES - 1);
    }
}
