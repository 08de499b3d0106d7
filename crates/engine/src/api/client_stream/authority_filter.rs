//! Replaces an invalid `:authority` of a request by a valid one, before the HTTP library hyper
//! reads the request.
//!
//! Some clients send an invalid authority: etcdctl 3.4 sends `http://host:port` for `endpoint
//! status`, `endpoint hashkv` and `defrag`, and clients of 3.5.0 send a list of endpoints
//! (etcd#13192). Go's server accepts both, but hyper resets the stream. So the frames of a
//! connection are checked here up to its first HEADERS frame. If that has a valid authority, as
//! from nearly all clients, the rest of the connection passes unchecked.
//!
//! The new value is never longer than the old one. Client and server each enter it in their copy of
//! HPACK's dynamic table, which drops its oldest entries when it is full. With a longer value, the
//! server could drop an entry that the client still uses. With a shorter one, the server may keep
//! an entry that the client has dropped. That does no harm, because entries are numbered from the
//! newest.
//!
//! The filter holds back no more bytes than it has to, since a client may wait for the server's
//! SETTINGS before it sends more. Bytes that are not valid HTTP/2 pass unchanged, and hyper refuses
//! them.

use axum::http::uri::Authority;

use super::hpack;
use crate::api::server::http_limits;

/// The first bytes of an HTTP/2 client (RFC 9113 §3.4).
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of a frame's header, which contains length, type, flags and stream.
const FRAME_HEADER_BYTES: usize = 9;
/// The largest frame that a client may send.
const MAX_FRAME_BYTES: usize = http_limits::MAX_FRAME_BYTES as usize;
/// The type of a HEADERS frame, and two of its flags.
const HEADERS_FRAME: u8 = 0x1;
const PADDED_FLAG: u8 = 0x8;
const PRIORITY_FLAG: u8 = 0x20;

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Protocol {
    /// HTTP/1, or an unknown one, which the HTTP/1 server refuses.
    Http1,
    /// HTTP/2.
    Http2,
}

/// What the next byte of the client belongs to.
#[derive(Clone, Copy, Debug)]
enum FilterState {
    /// The preface.
    Preface,
    /// A frame's header.
    FrameHeader,
    /// A HEADERS frame whose payload has this length.
    Headers(usize),
    /// Another frame, of which this number of bytes is still to come.
    OtherFrame(usize),
    /// Anything: all further bytes pass unchecked.
    Done,
}

/// Replaces invalid authorities in the bytes that a client sends. Holds back at most one HEADERS
/// frame.
#[derive(Debug)]
pub(super) struct AuthorityFilter {
    state: FilterState,
    held: Vec<u8>,
    protocol: Option<Protocol>,
    /// Whether an authority was corrected. Then the following requests have to be checked, too.
    has_corrected: bool,
}

impl AuthorityFilter {
    pub(super) fn new() -> AuthorityFilter {
        AuthorityFilter {
            state: FilterState::Preface,
            held: Vec::new(),
            protocol: None,
            has_corrected: false,
        }
    }

    /// The client's protocol, once it is known. HTTP/2 is known when the first frame begins, which
    /// a client sends together with the preface.
    pub(super) fn protocol(&self) -> Option<Protocol> {
        self.protocol
    }

    /// Whether all further bytes pass unchecked.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.state, FilterState::Done)
    }

    /// Takes bytes from the client, and adds to `out` those that the HTTP library may read.
    pub(super) fn filter(&mut self, mut rest: &[u8], out: &mut Vec<u8>) {
        while !rest.is_empty() {
            match self.state {
                FilterState::Preface => {
                    let wanted = PREFACE[self.held.len()..].iter();
                    let same = wanted.zip(rest).take_while(|(want, got)| want == got).count();
                    self.hold_back(&mut rest, same);
                    if self.held.len() == PREFACE.len() {
                        self.release_held_bytes(FilterState::FrameHeader, out);
                    } else if !rest.is_empty() {
                        self.finish(out);
                    }
                }
                FilterState::FrameHeader => {
                    let missing = FRAME_HEADER_BYTES - self.held.len();
                    self.hold_back(&mut rest, missing);
                    if let Some(&[high, middle, low, kind, ..]) =
                        self.held.first_chunk::<FRAME_HEADER_BYTES>()
                    {
                        self.begin_frame([high, middle, low], kind, out);
                    }
                }
                FilterState::Headers(length) => {
                    let missing = FRAME_HEADER_BYTES + length - self.held.len();
                    self.hold_back(&mut rest, missing);
                    if self.held.len() == FRAME_HEADER_BYTES + length {
                        self.finish_headers_frame(out);
                    }
                }
                FilterState::OtherFrame(left) => {
                    let (now, later) = rest.split_at(left.min(rest.len()));
                    out.extend_from_slice(now);
                    rest = later;
                    self.state = match left - now.len() {
                        0 => FilterState::FrameHeader,
                        left => FilterState::OtherFrame(left),
                    };
                }
                FilterState::Done => {
                    out.extend_from_slice(rest);
                    rest = &[];
                }
            }
        }
    }

    /// Stops filtering, because the client sends no more bytes or need not be checked. Bytes that
    /// were held back are added to `out`.
    pub(super) fn finish(&mut self, out: &mut Vec<u8>) {
        let has_preface = !matches!(self.state, FilterState::Preface);
        self.protocol.get_or_insert(if has_preface { Protocol::Http2 } else { Protocol::Http1 });
        self.release_held_bytes(FilterState::Done, out);
    }

    /// Holds back the next `wanted` bytes, or fewer if not all of them have arrived.
    fn hold_back(&mut self, rest: &mut &[u8], wanted: usize) {
        let (now, later) = rest.split_at(wanted.min(rest.len()));
        self.held.extend_from_slice(now);
        *rest = later;
    }

    /// Adds the bytes that were held back to `out`.
    fn release_held_bytes(&mut self, next: FilterState, out: &mut Vec<u8>) {
        out.append(&mut self.held);
        self.state = next;
        if self.is_done() {
            self.held = Vec::new();
        }
    }

    fn begin_frame(&mut self, length: [u8; 3], kind: u8, out: &mut Vec<u8>) {
        self.protocol = Some(Protocol::Http2);
        let length = length.iter().fold(0, |all, byte| all << 8 | usize::from(*byte));
        if length > MAX_FRAME_BYTES {
            self.finish(out);
        } else if kind == HEADERS_FRAME && length > 0 {
            self.state = FilterState::Headers(length);
        } else if length == 0 {
            self.release_held_bytes(FilterState::FrameHeader, out);
        } else {
            self.release_held_bytes(FilterState::OtherFrame(length), out);
        }
    }

    fn finish_headers_frame(&mut self, out: &mut Vec<u8>) {
        if let Some(corrected) = correct_headers_frame(&self.held) {
            self.held = corrected;
            self.has_corrected = true;
        }
        let next = if self.has_corrected { FilterState::FrameHeader } else { FilterState::Done };
        self.release_held_bytes(next, out);
    }
}

/// The HEADERS frame with a corrected authority. `None` if its authority is valid, or if it
/// contains none. If the header block continues in a CONTINUATION frame, only its first part is
/// searched, which is enough because pseudo-headers come first.
fn correct_headers_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let (header, payload) = frame.split_first_chunk::<FRAME_HEADER_BYTES>()?;
    let has = |flag| header[4] & flag != 0;
    let padding = if has(PADDED_FLAG) { usize::from(*payload.first()?) } else { 0 };
    let begin = usize::from(has(PADDED_FLAG)) + if has(PRIORITY_FLAG) { 5 } else { 0 };
    let end = payload.len().checked_sub(padding)?;
    let block = payload.get(begin..end)?;

    let found = hpack::find_authority(block)?;
    let corrected = correct_authority(&found.text)?;
    let mut frame = Vec::with_capacity(frame.len() + 8);
    frame.extend_from_slice(header);
    frame.extend_from_slice(&payload[..begin + found.position.start]);
    hpack::encode_string(&corrected, &mut frame);
    frame.extend_from_slice(&payload[begin + found.position.end..]);
    let length = frame.len() - FRAME_HEADER_BYTES;
    if length > MAX_FRAME_BYTES {
        return None; // too long, because only the old value was Huffman-coded
    }
    let length = u32::try_from(length).ok()?.to_be_bytes();
    *frame.first_chunk_mut::<3>()? = [length[1], length[2], length[3]];
    Some(frame)
}

/// A valid authority that replaces `text` and is not longer. `None` if `text` is valid, or if no
/// valid authority is short enough.
fn correct_authority(text: &[u8]) -> Option<Vec<u8>> {
    let is_valid = |text: &[u8]| Authority::try_from(text).is_ok();
    if is_valid(text) {
        return None;
    }
    let scheme = text.windows(3).position(|it| it == b"://");
    let rest = scheme.map_or(text, |at| &text[at + 3..]);
    let host = rest.split(|it| matches!(it, b'/' | b'?' | b'#')).next().unwrap_or_default();
    if is_valid(host) {
        return Some(host.to_vec());
    }
    // Any valid value is right here, because the server does not use the authority.
    let replacement = &b"localhost"[..text.len().min(9)];
    is_valid(replacement).then(|| replacement.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let mut frame = vec![length[1], length[2], length[3], kind, flags, 0, 0, 0, 1];
        frame.extend_from_slice(payload);
        frame
    }

    /// A HEADERS frame with this authority between other fields, not Huffman-coded and with
    /// incremental indexing.
    fn headers_frame(authority: &str, flags: u8) -> Vec<u8> {
        let mut block = if flags & PADDED_FLAG != 0 { vec![3] } else { vec![] };
        block.extend_from_slice(if flags & PRIORITY_FLAG != 0 { &[0, 0, 0, 0, 9] } else { &[] });
        block.extend_from_slice(b"\x83\x86\x41");
        hpack::encode_string(authority.as_bytes(), &mut block);
        block.extend_from_slice(b"\x04\x02/x");
        block.extend_from_slice(if flags & PADDED_FLAG != 0 { &[0; 3] } else { &[] });
        frame(HEADERS_FRAME, flags | 4, &block)
    }

    fn connection_bytes(authority: &str, flags: u8) -> Vec<u8> {
        let frames = [
            PREFACE.to_vec(),
            frame(4, 0, b""),
            frame(4, 0, b"\0\x02\0\0\0\0"),
            headers_frame(authority, flags),
            frame(0, 0, b"data that looks like \x41\x03a/b"),
            // The authority is a literal again, as if the client's dynamic table had dropped it.
            headers_frame(authority, 0),
            frame(8, 0, b"\0\0\0\x01"),
        ];
        frames.concat()
    }

    fn filtered(pieces: &[&[u8]]) -> Vec<u8> {
        let (mut filter, mut out) = (AuthorityFilter::new(), Vec::new());
        for piece in pieces {
            filter.filter(piece, &mut out);
        }
        filter.finish(&mut out);
        out
    }

    #[test]
    fn an_invalid_authority_is_corrected_in_every_headers_frame_however_the_bytes_are_split() {
        for flags in [0, PADDED_FLAG, PRIORITY_FLAG, PADDED_FLAG | PRIORITY_FLAG] {
            for (given, valid) in [
                ("http://127.0.0.1:2379", "127.0.0.1:2379"),
                ("https://[::1]:2379/x?y#z", "[::1]:2379"),
                ("#initially=[http://a:1;http://b:2]", "localhost"),
                ("http://", "localho"),
                ("/a", "lo"),
            ] {
                let bytes = connection_bytes(given, flags);
                let wanted = connection_bytes(valid, flags);
                assert_eq!(filtered(&[&bytes]), wanted, "{given}");
                for at in 0..bytes.len() {
                    let (one, two) = bytes.split_at(at);
                    assert_eq!(filtered(&[one, two]), wanted, "{given} split at {at}");
                }
                let single: Vec<_> = bytes.chunks(1).collect();
                assert_eq!(filtered(&single), wanted, "{given} in single bytes");
            }
        }
    }

    #[test]
    fn valid_or_unknown_bytes_pass_unchanged() {
        let huge = [&PREFACE[..], &[0xff, 0xff, 0xff, 1, 4, 0, 0, 0, 1], &vec![7; 40_000]].concat();
        let padded_beyond =
            [&PREFACE[..], &frame(HEADERS_FRAME, PADDED_FLAG | 4, b"\xff\x41\x03a/b")].concat();
        let cut = [
            &PREFACE[..],
            &frame(HEADERS_FRAME, 0, b"\x83\x86\x41\x15http://127.0"),
            &frame(9, 4, b".0.1:2379"),
        ]
        .concat();
        for bytes in [
            connection_bytes("127.0.0.1:2379", 0),
            connection_bytes("", 0),
            b"GET /health HTTP/1.1\r\n\r\n".to_vec(),
            b"PRI * HTTP/2.1\r\n\r\n".to_vec(),
            b"PR".to_vec(),
            b"\x16\x03\x01\x02\0\x01\0".to_vec(),
            [&PREFACE[..], &frame(HEADERS_FRAME, 4, b"")].concat(),
            huge,
            padded_beyond,
            cut,
        ] {
            assert_eq!(filtered(&[&bytes]), bytes);
            let single: Vec<_> = bytes.chunks(1).collect();
            assert_eq!(filtered(&single), bytes);
        }
    }

    #[test]
    fn a_client_that_waits_for_the_servers_settings_has_all_its_bytes_passed_on() {
        let (mut filter, mut out) = (AuthorityFilter::new(), Vec::new());
        let first = [&PREFACE[..], &frame(4, 0, b"\0\x02\0\0\0\0")].concat();
        filter.filter(&first[..PREFACE.len()], &mut out);
        assert_eq!((out.len(), filter.protocol()), (PREFACE.len(), None));
        filter.filter(&first[PREFACE.len()..], &mut out);
        assert_eq!((out.len(), filter.protocol()), (first.len(), Some(Protocol::Http2)));
        assert!(!filter.is_done());
        filter.filter(&headers_frame("a:1", 0), &mut out);
        assert!(filter.is_done(), "a client with a valid authority is not checked any further");
    }
}
