//! The frames that carry messages on a connection after the handshake.
//!
//! ```text
//! 0    2     3       4       8   16       20
//! "QR" kind  method  length  id  checksum  body …       all numbers are little-endian
//! ```
//!
//! The checksum (CRC-32C) covers the rest of the header and the body. The length field is used
//! before the checksum can be verified, but the buffer grows only as bytes arrive. So an invalid
//! header ends its connection, but cannot make this member allocate much memory.

use bytes::{Buf, Bytes, BytesMut};

use crate::limits::Limit;

/// The length of a frame's header in bytes. The body follows it.
pub const HEADER_BYTES: usize = 20;
/// The first bytes of every frame.
pub const MAGIC: [u8; 2] = *b"QR";

/// The offset of the checksum in the header.
const CHECKSUM_OFFSET: usize = 16;
/// How many free bytes are reserved for the next read: the minimum and the maximum.
const READ_RESERVE_BYTES: (usize, usize) = (16 << 10, 2 << 20);

/// The purpose of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// A call of a method.
    Call = 1,
    /// The result of a call.
    Answer = 2,
    /// The failure of a call: a code and a text.
    Failed = 3,
    /// The call was not executed, because the member is stopping or has too many unanswered calls.
    Declined = 4,
    /// Requests a [`FrameKind::Pong`], to check the connection.
    Ping = 5,
    /// The answer to a [`FrameKind::Ping`], with the ID 0. With the ID of a call, it reports that more
    /// of this call has arrived.
    Pong = 6,
    /// No more calls are accepted on this connection. The body is empty or a
    /// [`Refusal`](super::Refusal).
    Goodbye = 7,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<FrameKind> {
        let all = [
            FrameKind::Call,
            FrameKind::Answer,
            FrameKind::Failed,
            FrameKind::Declined,
            FrameKind::Ping,
            FrameKind::Pong,
            FrameKind::Goodbye,
        ];
        all.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A frame with a correct checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The purpose of the frame.
    pub kind: FrameKind,
    /// The method of a call; 0 in other frames.
    pub method: u8,
    /// The ID of the call that the frame belongs to; 0 if there is none.
    pub id: u64,
    /// The body.
    pub body: Bytes,
}

/// Why received bytes are no valid frame. The connection has to be closed then, because the
/// beginning of the next frame is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The bytes do not begin like a frame: the other side uses another protocol.
    #[error("not a frame: it begins with {found:02x?}")]
    InvalidMagic {
        /// The first two bytes.
        found: [u8; 2],
    },
    /// The frame has a kind that this version does not know.
    #[error("unknown kind of frame {found}")]
    UnknownKind {
        /// The byte.
        found: u8,
    },
    /// The body is longer than allowed.
    #[error("a frame of {length} bytes; at most {max_bytes} are allowed")]
    TooLong {
        /// The length in the header.
        length: usize,
        /// The limit.
        max_bytes: usize,
    },
    /// The checksum does not match.
    #[error("a frame's checksum is {actual:08x} and not {expected:08x}")]
    Checksum {
        /// The checksum in the header.
        expected: u32,
        /// The checksum of the received bytes.
        actual: u32,
    },
    /// The connection ended inside a frame.
    #[error("the connection ended {missing} bytes before the end of a frame")]
    Truncated {
        /// The number of missing bytes, as far as it is known.
        missing: usize,
    },
    /// A frame of this kind is not allowed in this direction.
    #[error("unexpected frame: {kind:?}")]
    UnexpectedKind {
        /// Its kind.
        kind: FrameKind,
    },
}

/// Appends a frame to `out`.
///
/// # Errors
///
/// [`FrameError::TooLong`] if the body has more than `max_bytes` bytes; `out` is unchanged then.
pub fn encode(
    out: &mut BytesMut,
    max_bytes: usize,
    (kind, method, id): (FrameKind, u8, u64),
    body: &[u8],
) -> Result<(), FrameError> {
    let too_long = || FrameError::TooLong { length: body.len(), max_bytes };
    if body.len() > max_bytes {
        return Err(too_long());
    }
    let length = u32::try_from(body.len()).map_err(|_| too_long())?;
    let mut header = [0; CHECKSUM_OFFSET];
    header[..2].copy_from_slice(&MAGIC);
    header[2] = kind as u8;
    header[3] = method;
    header[4..8].copy_from_slice(&length.to_le_bytes());
    header[8..].copy_from_slice(&id.to_le_bytes());
    out.reserve(HEADER_BYTES + body.len());
    out.extend_from_slice(&header);
    out.extend_from_slice(&checksum(&header, body).to_le_bytes());
    out.extend_from_slice(body);
    Ok(())
}

/// Removes one frame from the beginning of `buffer`; `None` if it is not complete yet.
///
/// # Errors
///
/// Any [`FrameError`] except `Truncated`, as soon as the received bytes show it.
pub fn decode(buffer: &mut BytesMut, max_bytes: usize) -> Result<Option<Frame>, FrameError> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        // The other side may use another protocol and wait for an answer, so do not wait for a full
        // header.
        return match buffer.first_chunk() {
            Some(found) if *found != MAGIC => Err(FrameError::InvalidMagic { found: *found }),
            _ => Ok(None),
        };
    };
    let [m0, m1, kind, method, l0, l1, l2, l3, id @ .., c0, c1, c2, c3] = *header;
    if [m0, m1] != MAGIC {
        return Err(FrameError::InvalidMagic { found: [m0, m1] });
    }
    let kind = FrameKind::from_byte(kind).ok_or(FrameError::UnknownKind { found: kind })?;
    let length = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    if length > max_bytes {
        return Err(FrameError::TooLong { length, max_bytes });
    }
    if buffer.len() - HEADER_BYTES < length {
        return Ok(None);
    }
    let expected = u32::from_le_bytes([c0, c1, c2, c3]);
    let actual = checksum(&buffer[..CHECKSUM_OFFSET], &buffer[HEADER_BYTES..HEADER_BYTES + length]);
    if expected != actual {
        return Err(FrameError::Checksum { expected, actual });
    }
    buffer.advance(HEADER_BYTES);
    let body = if Limit::SharedBodyBytes.is_reached_by(length) {
        buffer.split_to(length).freeze()
    } else {
        let body = Bytes::copy_from_slice(&buffer[..length]);
        buffer.advance(length);
        body
    };
    Ok(Some(Frame { kind, method, id: u64::from_le_bytes(id), body }))
}

/// The ID in the header of a frame that is not complete yet.
pub(super) fn partial_frame_id(buffer: &[u8]) -> Option<u64> {
    let [_, _, _, _, _, _, _, _, id @ .., _, _, _, _] = *buffer.first_chunk::<HEADER_BYTES>()?;
    Some(u64::from_le_bytes(id))
}

/// Checks that a connection did not end within a frame. `buffer` has the bytes that were not
/// decoded.
///
/// # Errors
///
/// [`FrameError::Truncated`] if `buffer` is not empty.
pub fn check_no_partial_frame(buffer: &[u8]) -> Result<(), FrameError> {
    let Some(header) = buffer.first_chunk::<HEADER_BYTES>() else {
        let missing = HEADER_BYTES - buffer.len();
        return if buffer.is_empty() { Ok(()) } else { Err(FrameError::Truncated { missing }) };
    };
    let [_, _, _, _, l0, l1, l2, l3, ..] = *header;
    let length = usize::try_from(u32::from_le_bytes([l0, l1, l2, l3])).unwrap_or(usize::MAX);
    let missing = HEADER_BYTES.saturating_add(length).saturating_sub(buffer.len());
    Err(FrameError::Truncated { missing })
}

/// Reserves free space for the next read, within [`READ_RESERVE_BYTES`]: as many bytes as the buffer
/// has already, or the rest of a long frame once its beginning has arrived. An empty buffer that a
/// long frame has enlarged is released.
pub fn reserve_for_read(buffer: &mut BytesMut) {
    let (min_reserve, max_reserve) = READ_RESERVE_BYTES;
    if buffer.is_empty() && buffer.capacity() > max_reserve {
        *buffer = BytesMut::new();
    }
    let missing = match check_no_partial_frame(buffer) {
        Err(FrameError::Truncated { missing }) if buffer.len() >= min_reserve / 2 => missing,
        _ => 0,
    };
    // Growing in steps would copy a long frame several times.
    let is_long = missing > 0 && buffer.len() + missing >= Limit::SharedBodyBytes.get();
    let wanted = if is_long { missing } else { buffer.len().max(min_reserve) };
    if buffer.capacity() - buffer.len() < wanted.min(min_reserve / 2) {
        buffer.reserve(wanted.min(max_reserve));
    }
}

/// Makes a part of a frame's body fit to be kept for long. It is copied, unless it is so long that
/// it takes much of the receive buffer anyway.
pub fn keep(part: Bytes) -> Bytes {
    if part.len() >= READ_RESERVE_BYTES.1 / 4 { part } else { Bytes::copy_from_slice(&part) }
}

fn checksum(header: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), body)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_BYTES: usize = 1 << 20;

    fn frame(body: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        encode(&mut out, MAX_BYTES, (FrameKind::Call, 7, u64::MAX - 1), body).unwrap();
        out
    }

    #[test]
    fn frames_are_decoded_however_their_bytes_are_split() {
        let long = vec![7; Limit::SharedBodyBytes.get()];
        let bodies = [&b""[..], b"a:b\0\xff", &long, &[9; 3]];
        let mut all = BytesMut::new();
        for body in bodies {
            all.unsplit(frame(body));
        }
        for piece in [1, 19, 20, 21, 4096, all.len()] {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for bytes in all.chunks(piece) {
                reserve_for_read(&mut buffer);
                buffer.extend_from_slice(bytes);
                while let Some(frame) = decode(&mut buffer, MAX_BYTES).unwrap() {
                    assert_eq!(
                        (frame.kind, frame.method, frame.id),
                        (FrameKind::Call, 7, u64::MAX - 1)
                    );
                    found.push(frame.body);
                }
            }
            assert_eq!(found, bodies);
            assert_eq!(check_no_partial_frame(&buffer), Ok(()));
        }
    }

    #[test]
    fn each_flipped_bit_and_each_truncation_is_detected() {
        let whole = frame(b"some body");
        for bit in 0..whole.len() * 8 {
            let mut bad = whole.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            // If the length has become greater but is still allowed, more bytes are expected.
            match decode(&mut bad, MAX_BYTES) {
                Ok(None) => {
                    assert!(matches!(
                        check_no_partial_frame(&bad),
                        Err(FrameError::Truncated { .. })
                    ));
                }
                Ok(Some(frame)) => panic!("bit {bit}: {frame:?}"),
                Err(_) => {}
            }
        }
        for length in 1..whole.len() {
            let mut cut = BytesMut::from(&whole[..length]);
            assert_eq!(decode(&mut cut, MAX_BYTES), Ok(None));
            assert!(
                matches!(check_no_partial_frame(&cut), Err(FrameError::Truncated { .. })),
                "{length}"
            );
        }
    }

    #[test]
    fn invalid_frames_have_their_own_errors_and_a_huge_length_reserves_nothing() {
        let error = |bytes: &[u8]| decode(&mut BytesMut::from(bytes), MAX_BYTES).unwrap_err();
        assert_eq!(error(b"GE"), FrameError::InvalidMagic { found: *b"GE" });
        let mut kind = frame(b"");
        kind[2] = 99;
        assert_eq!(error(&kind), FrameError::UnknownKind { found: 99 });
        let mut huge = frame(b"");
        huge[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(error(&huge), FrameError::TooLong { length: 0xffff_ffff, max_bytes: MAX_BYTES });
        let mut out = BytesMut::new();
        assert!(encode(&mut out, 3, (FrameKind::Ping, 0, 0), b"four").is_err() && out.is_empty());

        // After a header that announces 1 MiB, only 16 KiB are reserved until more has arrived.
        let mut promise = BytesMut::from(&frame(&vec![0; MAX_BYTES])[..HEADER_BYTES]);
        assert_eq!(decode(&mut promise, MAX_BYTES), Ok(None));
        reserve_for_read(&mut promise);
        assert!(promise.capacity() <= 64 << 10, "{}", promise.capacity());
    }
}
