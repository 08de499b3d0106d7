//! Fuzz target: what a member receives from a peer, that is the handshake, the frames and the
//! messages in them.
//!
//! - Frames are decoded in the same way however the bytes are split, and encode to the same bytes
//!   again.
//! - A frame with a changed bit, or one that is cut off, is never accepted.
//! - Raft's messages and payloads encode to the bytes from which they were decoded. The membership
//!   is JSON, which can be written in several ways: it encodes to the same bytes only after it was
//!   encoded once.
//! - A handshake that was decoded encodes to an equal one.

#![no_main]

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use libfuzzer_sys::fuzz_target;
use quorate_engine::raft::fuzzing::WireFormat;
use quorate_engine::transport::Handshake;
use quorate_engine::transport::Refusal;
use quorate_engine::transport::frame;
use quorate_engine::transport::frame::Frame;
use quorate_engine::transport::frame::FrameError;
use quorate_engine::transport::frame::HEADER_BYTES;
use quorate_fuzz::input::Input;
use quorate_fuzz::log::u32_at;

/// The largest body of a frame, in bytes. [`quorate_engine::transport::TransportLimits`] allows
/// more.
const MAX_BODY_BYTES: usize = 1 << 16;

fuzz_target!(|data: &[u8]| {
    let mut input = Input(data);
    match usize::from(input.u8()) % (4 + WireFormat::ALL.len()) {
        0 => check_frames(usize::from(input.u16()), input.0),
        // With correct checksums, so that the code after the checksum test is reached.
        1 => check_frames(usize::from(input.u16()), &fix_checksums(input.0)),
        2 => check_damaged_frame(&mut input),
        3 => check_handshake(&mut input),
        n => check_message(WireFormat::ALL[n - 4], input.0),
    }
});

fn decode_frames(bytes: &[u8], piece: usize) -> (Vec<Frame>, Result<(), FrameError>) {
    let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
    for some in bytes.chunks(piece.max(1)) {
        frame::reserve_for_read(&mut buffer);
        buffer.extend_from_slice(some);
        loop {
            match frame::decode(&mut buffer, MAX_BODY_BYTES) {
                Ok(Some(frame)) => found.push(frame),
                Ok(None) => break,
                Err(error) => return (found, Err(error)),
            }
        }
    }
    let end = frame::check_no_partial_frame(&buffer);
    (found, end)
}

fn check_frames(piece: usize, bytes: &[u8]) {
    let (found, end) = decode_frames(bytes, bytes.len());
    assert_eq!(decode_frames(bytes, piece), (found.clone(), end.clone()), "in pieces of {piece}");
    let mut again = BytesMut::new();
    for Frame { kind, method, id, body } in found {
        frame::encode(&mut again, MAX_BODY_BYTES, (kind, method, id), &body)
            .expect("it was not too long");
    }
    assert!(bytes.starts_with(&again));
    assert_eq!(end.is_ok(), again.len() == bytes.len());
}

fn fix_checksums(bytes: &[u8]) -> Vec<u8> {
    let (mut bytes, mut at) = (bytes.to_vec(), 0);
    while bytes.len() >= at + HEADER_BYTES {
        let length = u32_at(&bytes, at + 4) as usize;
        let Some(body) = bytes.get(at + HEADER_BYTES..at + HEADER_BYTES + length) else { break };
        let sum = crc32c::crc32c_append(crc32c::crc32c(&bytes[at..at + 16]), body);
        bytes[at + 16..at + HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
        at += HEADER_BYTES + length;
    }
    bytes
}

/// A frame of which some bits are flipped and the end is cut off.
fn check_damaged_frame(input: &mut Input<'_>) {
    let (at, bits, cut) = (usize::from(input.u16()), input.u8(), usize::from(input.u16()));
    let (method, id) = (input.u8(), input.u64());
    let mut whole = BytesMut::new();
    frame::encode(&mut whole, MAX_BODY_BYTES, (frame::FrameKind::Call, method, id), input.0)
        .expect("it is short");
    let mut bytes = whole.clone();
    let at = at % bytes.len();
    bytes[at] ^= bits;
    bytes.truncate(bytes.len() - cut % bytes.len());
    let same = bytes == whole;
    let (found, end) = decode_frames(&bytes, bytes.len());
    assert_eq!((found.len() == 1, end.is_ok()), (same, same), "{bits:02x} at {at}");
}

fn check_message(form: WireFormat, bytes: &[u8]) {
    let bytes = Bytes::copy_from_slice(bytes);
    let Some(again) = form.reencode(bytes.clone()) else { return };
    if again != bytes {
        assert!(
            matches!(form, WireFormat::Append | WireFormat::Payload(2)),
            "{form:?} became {again:?}"
        );
        assert_eq!(form.reencode(again.clone()), Some(again), "{form:?} of what was written");
    }
}

/// The headers of the handshake, and one that it ignores.
const NAMES: [&str; 9] = [
    "connection",
    "upgrade",
    "x-etcd-cluster-id",
    "x-server-from",
    "x-quorate-incarnation",
    "x-raft-to",
    "x-quorate-lane",
    "x-quorate-silence-ms",
    "host",
];

fn check_handshake(input: &mut Input<'_>) {
    let mut headers = HeaderMap::new();
    let mut rest = std::mem::take(&mut input.0);
    // Each line is a header: a byte that selects the name, then the value.
    while let Some((name, after)) = rest.split_first() {
        let end = after.iter().position(|it| *it == b'\n').unwrap_or(after.len());
        let name = NAMES[usize::from(*name) % NAMES.len()];
        if let Ok(value) = HeaderValue::from_bytes(&after[..end]) {
            headers.append(HeaderName::from_static(name), value);
        }
        rest = after.get(end + 1..).unwrap_or_default();
    }
    match Handshake::from_headers(&Method::GET, &headers) {
        Ok(handshake) => {
            assert_eq!(Handshake::from_headers(&Method::GET, &handshake.headers()), Ok(handshake));
            let _ = handshake.check_ids(&handshake.from);
        }
        Err(refusal) => {
            let json = serde_json::to_vec(&refusal).expect("text is JSON");
            assert_eq!(serde_json::from_slice::<Refusal>(&json).ok(), Some(refusal));
        }
    }
}
