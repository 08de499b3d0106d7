//! How the header, the metadata and the records are stored in sled's key-value tree, and the
//! checksum that detects lost entries.
//!
//! ```text
//! 00                      header: format u8 | applied index u64 | entries u64 | sum of hashes u64
//! 01 name                 metadata, such as the members
//! 02 main i64 | sub i64   a record; only in format 1
//! ```
//!
//! All numbers are big-endian.

use std::path::Path;

use bytes::Buf;

use crate::mvcc::{Revision, StoreError};

/// The format of the checkpoints that this version writes.
pub(super) const FORMAT: u8 = 2;
/// The format in which sled also has the records. It is only read.
pub(super) const FORMER_FORMAT: u8 = 1;

/// The key of the header.
pub(super) const HEADER_KEY: &[u8] = &[0];
const METADATA_PREFIX: u8 = 1;
const RECORD_PREFIX: u8 = 2;

pub(super) fn metadata_key(name: &[u8]) -> Vec<u8> {
    [&[METADATA_PREFIX], name].concat()
}

/// The name of the metadata with this key; `None` if it is not the key of metadata.
pub(super) fn metadata_name(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(&[METADATA_PREFIX])
}

/// The revision of the record with this key; `None` if it is not the key of a record.
pub(super) fn record_revision(key: &[u8]) -> Option<Revision> {
    Revision::from_bytes(key.strip_prefix(&[RECORD_PREFIX])?)
}

/// The number of all records and metadata entries, and the sum of their hashes. This detects
/// entries that were lost, and removed ones that reappeared after a crash; sled itself does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ContentChecksum {
    pub(super) count: u64,
    sum: u64,
}

impl ContentChecksum {
    pub(super) fn add(&mut self, entry: EntryHash) {
        self.count = self.count.wrapping_add(1);
        self.sum = self.sum.wrapping_add(entry.0);
    }

    pub(super) fn remove(&mut self, entry: EntryHash) {
        self.count = self.count.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(entry.0);
    }
}

/// The hash of a record or of metadata.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryHash(u64);

impl EntryHash {
    /// Only the revision is hashed, because there are never two different records with the same
    /// revision.
    pub(super) fn of_record(at: Revision) -> EntryHash {
        EntryHash(mix_bits(at.main.cast_unsigned() ^ at.sub.cast_unsigned().rotate_left(40)))
    }

    pub(super) fn of_metadata(name: &[u8], value: &[u8]) -> EntryHash {
        let (name, value) = (crc32c::crc32c(name), crc32c::crc32c(value));
        EntryHash(mix_bits(!((u64::from(name) << 32) | u64::from(value))))
    }
}

/// Distributes similar numbers over 64 bits, as the random number generator `splitmix64` does. So
/// different sets of entries practically never have the same sum.
fn mix_bits(mut it: u64) -> u64 {
    it = it.wrapping_add(0x9e37_79b9_7f4a_7c15);
    it = (it ^ (it >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    it = (it ^ (it >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    it ^ (it >> 31)
}

/// The part of the checkpoint that changes with every batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CheckpointHeader {
    pub(super) format: u8,
    pub(super) applied: u64,
    pub(super) content_checksum: ContentChecksum,
}

impl CheckpointHeader {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.format];
        for number in [self.applied, self.content_checksum.count, self.content_checksum.sum] {
            bytes.extend_from_slice(&number.to_be_bytes());
        }
        bytes
    }

    pub(super) fn decode(mut bytes: &[u8], dir: &Path) -> Result<CheckpointHeader, StoreError> {
        let (dir, format) = (dir.display(), bytes.try_get_u8().unwrap_or(0));
        // This is no damage, so that the member is not replaced for it.
        if format > FORMAT {
            return Err(StoreError::Io(format!(
                "{dir} has format {format}; this version reads up to {FORMAT}. Run the later version again"
            )));
        }
        if format < FORMER_FORMAT || bytes.len() != 24 {
            return Err(StoreError::Damaged(format!("{dir}: its header cannot be read")));
        }
        let applied = bytes.get_u64();
        let content_checksum = ContentChecksum { count: bytes.get_u64(), sum: bytes.get_u64() };
        Ok(CheckpointHeader { format, applied, content_checksum })
    }
}
