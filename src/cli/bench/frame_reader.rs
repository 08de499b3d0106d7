//! Reads the frames that a server sends to an HTTP/2 client.
//!
//! The payloads of data frames are not copied. They are parts of the buffer into which the socket
//! was read.
//!
//! Source: RFC 9113, sections 4 and 6.

use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::AsyncReadExt;

use super::frames::{
    ACK_FLAG, CONTINUATION_FRAME, DATA_FRAME, END_HEADERS_FLAG, END_STREAM_FLAG, ErrorCode, Frame,
    GOAWAY_FRAME, HEADER_TABLE_SIZE, HEADERS_FRAME, INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS,
    MAX_FRAME_BYTES, PADDED_FLAG, PING_FRAME, PRIORITY_FLAG, PUSH_PROMISE_FRAME, PeerSettings,
    RST_STREAM_FRAME, SETTINGS_FRAME, WINDOW_UPDATE_FRAME,
};
use super::header_decoder::HeaderDecoder;
use crate::tls::Stream;

/// The longest header block, in bytes, that is accepted. It limits the memory that a faulty member
/// can make this client use.
pub(super) const MAX_HEADER_BLOCK_BYTES: u32 = 64 << 10;
/// The size of a new read buffer. It stays in memory as long as the payload of any frame in it.
const READ_BUFFER_BYTES: usize = 32 << 10;
/// How many bytes are free in the buffer before the socket is read. With fewer, a single read would
/// often not get all that has arrived.
const MIN_READ_BYTES: usize = 8 << 10;

/// The length of the header of each frame, in bytes.
const FRAME_HEADER_BYTES: usize = 9;
/// The error for a frame whose payload is too short or too long for its type.
const INVALID_SIZE: &str = "a frame with an invalid size";

/// Reads the frames of one connection. An error is a description of what the server has sent.
/// After it, the connection has to end.
#[derive(Debug)]
pub(super) struct FrameReader {
    /// What was read from the socket, but not returned as a frame yet.
    buffer: BytesMut,
    headers: HeaderReader,
    /// Whether the first frame was read.
    has_begun: bool,
}

/// Joins headers that arrive in several frames, and decodes them.
#[derive(Debug)]
struct HeaderReader {
    decoder: HeaderDecoder,
    unfinished: Option<UnfinishedHeaders>,
}

/// Headers whose last frame has not arrived yet.
#[derive(Debug)]
struct UnfinishedHeaders {
    stream: u32,
    ends_stream: bool,
    block: Vec<u8>,
}

impl FrameReader {
    pub(super) fn new() -> FrameReader {
        FrameReader {
            buffer: BytesMut::with_capacity(READ_BUFFER_BYTES),
            headers: HeaderReader { decoder: HeaderDecoder::new(), unfinished: None },
            has_begun: false,
        }
    }

    /// Returns the next frame, and reads from the socket if necessary. An error is the reason why
    /// the connection ends.
    pub(super) fn poll_frame(
        &mut self,
        socket: &mut Stream,
        context: &mut Context<'_>,
    ) -> Poll<Result<Frame, String>> {
        loop {
            let frame = self.take_frame().map_err(|what| format!("the member sent {what}"))?;
            if let Some(frame) = frame {
                return Poll::Ready(Ok(frame));
            }
            self.buffer.reserve(MIN_READ_BYTES);
            match ready!(pin!(socket.read_buf(&mut self.buffer)).poll(context)) {
                Ok(0) => return Poll::Ready(Err("the member closed it".to_owned())),
                Ok(_) => {}
                Err(error) => return Poll::Ready(Err(error.to_string())),
            }
        }
    }

    /// Removes the next frame from the buffer. `None` if it has not arrived completely. Frames that
    /// do not concern this client are skipped.
    fn take_frame(&mut self) -> Result<Option<Frame>, &'static str> {
        while let Some((header, rest)) = self.buffer.split_first_chunk::<FRAME_HEADER_BYTES>() {
            let [l0, l1, l2, kind, flags, stream @ ..] = *header;
            if !self.has_begun && kind != SETTINGS_FRAME {
                return Err("an answer that is not HTTP/2; a TLS port needs https://");
            }
            let length = usize::from(l0) << 16 | usize::from(l1) << 8 | usize::from(l2);
            if length > MAX_FRAME_BYTES {
                return Err("a frame that is longer than HTTP/2 allows by default");
            }
            let Some(payload) = rest.get(..length) else { return Ok(None) };
            self.has_begun = true;
            let stream = read_31_bits(stream);
            if self.headers.unfinished.is_some() && kind != CONTINUATION_FRAME {
                return Err("another frame before the end of the headers");
            }
            let frame = match kind {
                DATA_FRAME => {
                    let content = find_content(kind, flags, payload)?;
                    self.buffer.advance(FRAME_HEADER_BYTES + content.start);
                    let data = self.buffer.split_to(content.len()).freeze();
                    self.buffer.advance(length - content.end);
                    let window_bytes = u32::try_from(length).unwrap_or(u32::MAX);
                    let ends_stream = flags & END_STREAM_FLAG != 0;
                    return Ok(Some(Frame::Data { stream, data, window_bytes, ends_stream }));
                }
                HEADERS_FRAME | CONTINUATION_FRAME => {
                    self.headers.add_frame(kind, flags, stream, payload)?
                }
                _ => parse_frame(kind, flags, stream, payload)?,
            };
            self.buffer.advance(FRAME_HEADER_BYTES + length);
            if frame.is_some() {
                return Ok(frame);
            }
        }
        Ok(None)
    }
}

impl HeaderReader {
    /// Processes a frame with headers. Returns them if this was the last frame of them.
    fn add_frame(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
    ) -> Result<Option<Frame>, &'static str> {
        let is_last_frame = flags & END_HEADERS_FLAG != 0;
        if kind == HEADERS_FRAME {
            let block = &payload[find_content(kind, flags, payload)?];
            let ends_stream = flags & END_STREAM_FLAG != 0;
            if is_last_frame {
                let headers = self.decoder.decode(block)?;
                return Ok(Some(Frame::Headers { stream, headers, ends_stream }));
            }
            let block = block.to_vec();
            self.unfinished = Some(UnfinishedHeaders { stream, ends_stream, block });
            return Ok(None);
        }
        let unfinished = self.unfinished.as_mut().filter(|it| it.stream == stream);
        let Some(unfinished) = unfinished else {
            return Err("the continuation of headers that it did not begin");
        };
        if unfinished.block.len() + payload.len() > MAX_HEADER_BLOCK_BYTES as usize {
            return Err("headers that are longer than this client accepts");
        }
        unfinished.block.extend_from_slice(payload);
        if !is_last_frame {
            return Ok(None);
        }
        let headers = self.decoder.decode(&unfinished.block)?;
        let ends_stream = unfinished.ends_stream;
        self.unfinished = None;
        Ok(Some(Frame::Headers { stream, headers, ends_stream }))
    }
}

/// Parses a frame that contains neither data nor headers. `None` if it does not concern this
/// client, which includes all frames of an unknown type.
fn parse_frame(
    kind: u8,
    flags: u8,
    stream: u32,
    payload: &[u8],
) -> Result<Option<Frame>, &'static str> {
    Ok(Some(match kind {
        RST_STREAM_FRAME => {
            let code = u32::from_be_bytes(read_exactly(payload)?);
            Frame::Reset { stream, code: ErrorCode(code) }
        }
        SETTINGS_FRAME if flags & ACK_FLAG == 0 => Frame::Settings(parse_settings(payload)?),
        PUSH_PROMISE_FRAME => return Err("a push that nobody asked for"),
        PING_FRAME if flags & ACK_FLAG == 0 => Frame::Ping(read_exactly(payload)?),
        GOAWAY_FRAME => {
            // Text that explains the reason may follow.
            let (fields, _) = payload.split_first_chunk::<8>().ok_or(INVALID_SIZE)?;
            let [last_stream @ .., c0, c1, c2, c3] = *fields;
            let code = ErrorCode(u32::from_be_bytes([c0, c1, c2, c3]));
            Frame::GoAway { last_stream: read_31_bits(last_stream), code }
        }
        WINDOW_UPDATE_FRAME => {
            Frame::WindowUpdate { stream, increase: read_31_bits(read_exactly(payload)?) }
        }
        _ => return Ok(None),
    }))
}

fn parse_settings(payload: &[u8]) -> Result<PeerSettings, &'static str> {
    let (fields, rest) = payload.as_chunks::<6>();
    if !rest.is_empty() {
        return Err(INVALID_SIZE);
    }
    let mut settings = PeerSettings::default();
    for [i0, i1, value @ ..] in fields {
        let value = Some(u32::from_be_bytes(*value));
        match u16::from_be_bytes([*i0, *i1]) {
            HEADER_TABLE_SIZE => settings.header_table_size = value,
            MAX_CONCURRENT_STREAMS => settings.max_concurrent_streams = value,
            INITIAL_WINDOW_SIZE => settings.initial_window_size = value,
            _ => {}
        }
    }
    Ok(settings)
}

/// Where the content of a data or headers frame is in its payload. The length of the padding and
/// the priority may precede it, and the padding itself may follow.
fn find_content(kind: u8, flags: u8, payload: &[u8]) -> Result<Range<usize>, &'static str> {
    let (mut begin, mut end) = (0, payload.len());
    if flags & PADDED_FLAG != 0 {
        begin += 1;
        end = end.saturating_sub(payload.first().copied().unwrap_or(0).into());
    }
    if kind == HEADERS_FRAME && flags & PRIORITY_FLAG != 0 {
        begin += 5;
    }
    if begin <= end { Ok(begin..end) } else { Err(INVALID_SIZE) }
}

/// Reads a payload that has exactly one field.
fn read_exactly<const N: usize>(payload: &[u8]) -> Result<[u8; N], &'static str> {
    payload.try_into().map_err(|_| INVALID_SIZE)
}

/// Reads a number whose highest bit is reserved.
fn read_31_bits(field: [u8; 4]) -> u32 {
    u32::from_be_bytes(field) & (u32::MAX >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::bench::frames::{put_frame, put_settings, put_window_update};
    use crate::cli::bench::header_decoder::ResponseHeaders;

    /// Reads all frames of `input`, which arrives in two parts.
    fn read_frames(input: &[u8], cut: usize) -> Result<Vec<Frame>, &'static str> {
        let mut reader = FrameReader::new();
        let mut frames = Vec::new();
        for part in [&input[..cut], &input[cut..]] {
            reader.buffer.extend_from_slice(part);
            while let Some(frame) = reader.take_frame()? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    /// A server's settings, followed by these frames: the type, the flags and the payload of each.
    fn after_settings(frames: &[(u8, u8, &[u8])]) -> BytesMut {
        let mut bytes = BytesMut::new();
        put_settings(&mut bytes, &[]);
        for (kind, flags, payload) in frames {
            put_frame(&mut bytes, *kind, *flags, 1, payload);
        }
        bytes
    }

    #[test]
    fn frames_are_read_however_they_arrive() {
        let mut input = BytesMut::new();
        put_settings(&mut input, &[(MAX_CONCURRENT_STREAMS, 7), (INITIAL_WINDOW_SIZE, 9), (99, 1)]);
        put_frame(&mut input, SETTINGS_FRAME, ACK_FLAG, 0, b"");
        put_window_update(&mut input, 0, 5);
        // Headers with padding and a priority, which continue in another frame.
        put_frame(
            &mut input,
            HEADERS_FRAME,
            PADDED_FLAG | PRIORITY_FLAG,
            1,
            b"\x02prior\x40\x0bgr..",
        );
        put_frame(&mut input, CONTINUATION_FRAME, END_HEADERS_FLAG, 1, b"pc-status\x010");
        put_frame(&mut input, DATA_FRAME, PADDED_FLAG, 1, b"\x03data...");
        put_frame(&mut input, 200, 0xff, 1, b"of an unknown type");
        put_frame(&mut input, PING_FRAME, 0, 0, b"12345678");
        put_frame(&mut input, DATA_FRAME, END_STREAM_FLAG, 1, b"");
        put_frame(&mut input, HEADERS_FRAME, END_HEADERS_FLAG | END_STREAM_FLAG, 3, b"\xbe");
        put_frame(&mut input, RST_STREAM_FRAME, 0, 5, &[0, 0, 0, 8]);
        put_frame(&mut input, GOAWAY_FRAME, 0, 0, b"\x80\0\0\x03\0\0\0\x02why");
        let headers =
            || ResponseHeaders { grpc_status: Some(tonic::Code::Ok), ..Default::default() };
        let data = |data: &'static [u8], window_bytes, ends_stream| Frame::Data {
            stream: 1,
            data: data.into(),
            window_bytes,
            ends_stream,
        };
        let expected = [
            Frame::Settings(PeerSettings {
                max_concurrent_streams: Some(7),
                initial_window_size: Some(9),
                header_table_size: None,
            }),
            Frame::WindowUpdate { stream: 0, increase: 5 },
            Frame::Headers { stream: 1, headers: headers(), ends_stream: false },
            data(b"data", 8, false),
            Frame::Ping(*b"12345678"),
            data(b"", 0, true),
            Frame::Headers { stream: 3, headers: headers(), ends_stream: true },
            Frame::Reset { stream: 5, code: ErrorCode::CANCEL },
            Frame::GoAway { last_stream: 3, code: ErrorCode(2) },
        ];
        for cut in 0..=input.len() {
            assert_eq!(read_frames(&input, cut).unwrap(), expected, "cut at {cut}");
        }
    }

    #[test]
    fn what_http2_forbids_ends_the_connection() {
        /// The type, the flags and the payload of a frame.
        type RawFrame<'a> = (u8, u8, &'a [u8]);
        let long = vec![0; MAX_FRAME_BYTES + 1];
        let part = (CONTINUATION_FRAME, 0, &long[1..]);
        let cases: &[(&[RawFrame<'_>], &str)] = &[
            (&[(DATA_FRAME, 0, &long)], "a frame that is longer than HTTP/2 allows by default"),
            (
                &[(HEADERS_FRAME, 0, b""), part, part, part, part, (CONTINUATION_FRAME, 0, b"a")],
                "headers that are longer than this client accepts",
            ),
            (&[(PUSH_PROMISE_FRAME, 0, b"1234")], "a push that nobody asked for"),
            (&[(DATA_FRAME, PADDED_FLAG, b"\x02a")], INVALID_SIZE),
            (&[(DATA_FRAME, PADDED_FLAG, b"")], INVALID_SIZE),
            (&[(HEADERS_FRAME, PRIORITY_FLAG, b"1234")], INVALID_SIZE),
            (&[(SETTINGS_FRAME, 0, b"1234567")], INVALID_SIZE),
            (&[(PING_FRAME, 0, b"1234567")], INVALID_SIZE),
            (&[(GOAWAY_FRAME, 0, b"1234567")], INVALID_SIZE),
            (&[(WINDOW_UPDATE_FRAME, 0, b"12345")], INVALID_SIZE),
            (&[(RST_STREAM_FRAME, 0, b"")], INVALID_SIZE),
            (&[(CONTINUATION_FRAME, 0, b"")], "the continuation of headers that it did not begin"),
            (
                &[(HEADERS_FRAME, 0, b""), (DATA_FRAME, 0, b"")],
                "another frame before the end of the headers",
            ),
        ];
        for (frames, what) in cases {
            let input = after_settings(frames);
            assert_eq!(read_frames(&input, 0), Err(*what));
        }
        let answer = b"HTTP/1.1 400 Bad Request\r\n\r\n";
        assert_eq!(
            read_frames(answer, 0),
            Err("an answer that is not HTTP/2; a TLS port needs https://")
        );
    }
}
