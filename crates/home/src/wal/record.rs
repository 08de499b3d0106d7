//! The records of etcd's write-ahead log, and how they are stored in a segment (etcd's
//! `server/storage/wal`, `walpb` and `raftpb`).

use std::io::{self, Read, Write};

use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_varint;

/// The kind of the first record of each segment. It contains the checksum of all records before it.
pub(super) const KIND_CRC: i64 = 4;
/// The kind of the second record of each segment. It contains the IDs of the member that writes the
/// log.
pub(super) const KIND_METADATA: i64 = 1;
/// The kind of a raft entry.
pub(super) const KIND_ENTRY: i64 = 2;
/// The kind of a raft hard state: term, vote and commit index.
pub(super) const KIND_HARD_STATE: i64 = 3;
/// The kind of a record that says that a snapshot was taken.
pub(super) const KIND_SNAPSHOT: i64 = 5;

/// The type of a raft entry with a request.
pub(super) const ENTRY_NORMAL: i32 = 0;
/// The type of a raft entry that changes the member list.
pub(super) const ENTRY_CONF_CHANGE: i32 = 1;
/// The types of such a change. Adding a voter also promotes a learner.
pub(super) const ADD_VOTER: i32 = 0;
pub(super) const REMOVE: i32 = 1;
pub(super) const UPDATE: i32 = 2;
pub(super) const ADD_LEARNER: i32 = 3;

/// etcd before 3.5.5 refuses records of this length or more. Since then, a record may be as long as
/// the rest of its file, and this is also the limit here. A segment has 64 MB, and only its last
/// record may extend beyond them.
pub(super) const MIN_LONG_RECORD_BYTES: u64 = 10 << 20;

/// The size of a sector in bytes. A disk writes a sector either completely or not at all.
const SECTOR_BYTES: u16 = 512;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(super) crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HardState {
    #[prost(uint64, tag = "1")]
    pub(super) term: u64,
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    /// Written since etcd 3.5.
    #[prost(message, optional, tag = "3")]
    pub(super) members: Option<ConfState>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ConfChange {
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(super) member: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(super) context: Vec<u8>,
}

/// The members as of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(super) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(super) learners: Vec<u64>,
}

/// The result of reading at one offset of a segment.
pub(super) enum FrameResult {
    /// A record whose checksum was not verified yet. `body` is everything after the length field:
    /// the encoded record and its padding.
    Record { record: Record, body: Bytes },
    /// No record follows: there are zeros, or the file ends.
    End,
    /// No record can be read.
    Unreadable(UnreadableFrame),
}

/// Why no record could be read.
pub(super) struct UnreadableFrame {
    /// The reason, as text for a person.
    pub(super) what: String,
    /// Whether an interrupted last write can be the cause.
    pub(super) is_torn: bool,
    /// The record that follows the length field, decoded without using that field. If the checksum
    /// of this record is correct, only the length field is damaged.
    pub(super) record_ignoring_length: Option<Record>,
}

/// Reads the frame at byte `at` of a segment: eight bytes of length, then the record. The low 56
/// bits of the length count the record's bytes; the top byte is `0x80 | padding` if zeros pad the
/// record to a multiple of eight. `left` is the number of bytes from `at` to the end of the file.
pub(super) fn read_frame(file: &mut impl Read, at: u64, left: u64) -> io::Result<FrameResult> {
    if left < 8 {
        file.take(left).read_to_end(&mut Vec::new())?;
        return Ok(if left == 0 {
            FrameResult::End
        } else {
            torn_frame("the file ends within a length", None)
        });
    }

    let mut head = [0; 8];
    file.read_exact(&mut head)?;
    let field = u64::from_le_bytes(head);
    if field == 0 {
        return Ok(FrameResult::End);
    }

    let length = field & (u64::MAX >> 8);
    let flags = field >> 56;
    let padding = if flags & 0x80 == 0 { 0 } else { flags & 7 };
    let mut body = Vec::new();
    if length + padding > left - 8 {
        let limit = if length < MIN_LONG_RECORD_BYTES { 0 } else { MIN_LONG_RECORD_BYTES };
        file.take(limit).read_to_end(&mut body)?;
        return Ok(torn_frame(
            "the file ends within a record",
            decode_ignoring_length(&body.into()),
        ));
    }

    file.take(length + padding).read_to_end(&mut body)?;
    let body = Bytes::from(body);
    let end = usize::try_from(length).unwrap_or(usize::MAX).min(body.len());
    match Record::decode(body.slice(..end)) {
        Ok(record) => Ok(FrameResult::Record { record, body }),
        Err(error) => Ok(FrameResult::Unreadable(UnreadableFrame {
            what: format!("no record can be read: {error}"),
            is_torn: is_torn(at, &body),
            record_ignoring_length: if length < MIN_LONG_RECORD_BYTES {
                None
            } else {
                decode_ignoring_length(&body)
            },
        })),
    }
}

/// Writes a record in the form that [`read_frame`] reads.
pub(super) fn write_frame(file: &mut impl Write, record: &Record) -> io::Result<()> {
    let mut body = record.encode_to_vec();
    let length = body.len() as u64;
    body.resize(body.len().next_multiple_of(8), 0);
    let padding = body.len() as u64 - length;
    let flags = if padding == 0 { 0 } else { 0x80 | padding };

    file.write_all(&(flags << 56 | length).to_le_bytes())?;
    file.write_all(&body)
}

fn torn_frame(what: &str, record_ignoring_length: Option<Record>) -> FrameResult {
    FrameResult::Unreadable(UnreadableFrame {
        what: what.to_owned(),
        is_torn: true,
        record_ignoring_length,
    })
}

/// Whether a record may have reached the disk only in part. As in etcd (`isTornEntry` in its
/// decoder), this is assumed if `body` is zero throughout a sector, or throughout the part of a
/// sector that it covers. `at` is the byte of the segment at which the frame begins.
pub(super) fn is_torn(at: u64, body: &[u8]) -> bool {
    let to_next_sector = u64::from(SECTOR_BYTES) - (at + 8) % u64::from(SECTOR_BYTES);
    let first = usize::try_from(to_next_sector).unwrap_or(0).min(body.len());
    let (first, others) = body.split_at(first);

    let is_zero = |piece: &[u8]| !piece.is_empty() && piece.iter().all(|byte| *byte == 0);
    is_zero(first) || others.chunks(SECTOR_BYTES.into()).any(is_zero)
}

/// Decodes the record at the beginning of `bytes` without knowing its length. This is possible
/// because etcd always writes the fields kind, checksum and data in this order.
fn decode_ignoring_length(bytes: &Bytes) -> Option<Record> {
    let mut rest = bytes.as_ref();
    let mut field = |tag: u64| {
        if decode_varint(&mut rest).ok()? != tag {
            return None;
        }
        decode_varint(&mut rest).ok()
    };

    let kind = i64::try_from(field(0x08)?).ok()?;
    let crc = u32::try_from(field(0x10)?).ok()?;
    let length = usize::try_from(field(0x1a)?).ok()?;
    let data = rest.get(..length)?;
    Some(Record { kind, crc, data: bytes.slice_ref(data) })
}
