//! A message with some records of a snapshot, as the leader has stored them.
//!
//! ```text
//! CRC-32C of the header u32 | header: snapshot ID, revision before the first, last revision | block
//! ```
//!
//! The records have checksums of their own. Several chunks are under way at a time, so each names the
//! one before it, and the follower never writes records behind a gap.

use bytes::{BufMut, Bytes, BytesMut};

use super::outgoing::{decode_log_id, decode_revision, encode_log_id, encode_revision};
use crate::checkpoint::{Block, BlockEncoder};
use crate::limits::Limit;
use crate::mvcc::{RecordForm, Revision};
use crate::raft::adapter::codec::{Decoder, Encoder, Malformed};
use crate::raft::adapter::types::LogId;

const CHECKSUM_BYTES: usize = 4;
const HEADER_BYTES: usize = 48;

/// See [the module](self).
#[derive(Debug)]
pub(crate) struct StoredChunk {
    pub(crate) id: LogId,
    /// The snapshot has no record between this revision and the chunk's first one.
    pub(crate) after: Revision,
    pub(crate) last: Revision,
    block: Bytes,
}

impl StoredChunk {
    pub(crate) fn decode(bytes: Bytes) -> Result<StoredChunk, Malformed> {
        let mut decoder = Decoder(bytes);
        let checksum = decoder.u32()?;
        if decoder.0.get(..HEADER_BYTES).map(crc32c::crc32c) != Some(checksum) {
            return Err(Malformed("a chunk's checksum is wrong".to_owned()));
        }
        let id = decode_log_id(&mut decoder)?;
        let (after, last) = (decode_revision(&mut decoder)?, decode_revision(&mut decoder)?);
        // The block is copied, because it would keep the larger buffer of its frame in memory.
        Ok(StoredChunk { id, after, last, block: Bytes::copy_from_slice(&decoder.0) })
    }

    /// Verifies the records.
    pub(crate) fn block(&self) -> Result<Block<'_>, Malformed> {
        let is_whole =
            |it: &Block<'_>| it.heads().next_back().is_some_and(|it| it.revision == self.last);
        let block = Block::decode(&self.block).filter(is_whole);
        block.ok_or_else(|| Malformed("a record of a chunk is damaged or missing".to_owned()))
    }
}

/// Encodes consecutive chunks.
#[derive(Debug)]
pub(crate) struct StoredChunkEncoder {
    id: LogId,
    after: Revision,
    last: Revision,
    pub(super) records: BlockEncoder,
    chunk: BytesMut,
}

impl StoredChunkEncoder {
    pub(crate) fn new(id: LogId, after: Revision) -> StoredChunkEncoder {
        let (records, chunk) = Default::default();
        StoredChunkEncoder { id, after, last: after, records, chunk }
    }

    /// Adds a record, and returns the chunk if that has filled it.
    pub(crate) fn add(&mut self, record: RecordForm<'_>) -> Option<Bytes> {
        if self.chunk.is_empty() {
            self.chunk.reserve(Limit::SnapshotChunkBytes.get() / 8 * 9);
            self.chunk.put_bytes(0, CHECKSUM_BYTES + HEADER_BYTES);
        }
        self.last = record.head().revision;
        self.records.add(record, &mut self.chunk);
        if Limit::SnapshotChunkBytes.is_reached_by(self.chunk.len()) { self.take() } else { None }
    }

    /// Ends the chunk; `None` if it has no record.
    pub(crate) fn take(&mut self) -> Option<Bytes> {
        let mut chunk = Some(std::mem::take(&mut self.chunk)).filter(|it| !it.is_empty())?;
        let mut header = Encoder::default();
        encode_log_id(&mut header, &self.id);
        encode_revision(&mut header, std::mem::replace(&mut self.after, self.last));
        encode_revision(&mut header, self.last);
        let mut room = &mut chunk[..];
        room.put_u32_le(crc32c::crc32c(&header.0));
        room.put_slice(&header.0);
        Some(chunk.freeze())
    }
}
