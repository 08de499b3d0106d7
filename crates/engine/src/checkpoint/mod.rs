//! The checkpoint: a copy of the replicated state on disk, written some time after the log.
//!
//! ```text
//!  apply ── Batch ──> CheckpointWriter (a thread) ── write, flush ──> DiskCheckpoint in data/store
//!                        │                                                 ^
//!                        │ status: written, durable                        │ reads old revisions
//!                        v                                                 │
//!      written records are dropped from memory,                mvcc::Store, the key-value
//!      and the log is purged up to what is durable             store in memory
//! ```
//!
//! A write is acknowledged without waiting for the checkpoint. Changes that were not flushed are
//! applied again from the log after a restart, because the log is purged only up to what is durable
//! here. A checkpoint may therefore be old, but it is always consistent: batches are stored in
//! order, and each one as a whole, together with the index of the last log entry that it contains.
//!
//! A checkpoint never repairs itself. If it cannot be read completely, the result is
//! [`StoreError::Damaged`], and the caller decides whether it can be built again from the log, or
//! whether the member has to be replaced. After a failed write or fsync nothing is tried again, and
//! every later write returns the same error.

mod directory;
mod disk;
mod durable_files;
mod import;
mod memory;
mod migration;
mod page_cache;
mod record_cache;
mod segments;
#[cfg(feature = "simulation")]
mod simulated;
#[cfg(not(feature = "simulation"))]
mod sled;
#[cfg(test)]
#[cfg(not(feature = "simulation"))]
mod tests;
mod upkeep;
mod writer;

use bytes::Bytes;
use quorate_io::clock::Moment;

pub use self::directory::CheckpointDirectory;
pub use self::disk::DiskCheckpoint;
pub use self::import::{ImportedSnapshot, SnapshotImport};
pub use self::memory::MemoryCheckpoint;
pub(crate) use self::page_cache::without_waiting;
pub use self::segments::Block;
pub(crate) use self::segments::BlockEncoder;
#[cfg(feature = "fuzzing")]
pub use self::segments::fuzz_segment;
#[cfg(feature = "simulation")]
use self::simulated::Catalog;
#[cfg(not(feature = "simulation"))]
use self::sled::Catalog;
pub use self::writer::{CheckpointWriter, SendError, WriterLimits, WriterPosition, WriterStatus};
use super::mvcc::{RecordList, RecordSource, Revision, StoreError};

/// Changed metadata by name; `None` removes it.
type MetadataChanges = std::collections::BTreeMap<Bytes, Option<Bytes>>;

/// A change of the checkpoint. It is stored either completely or not at all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    /// New records, in the order of their revisions. They are newer than all records in earlier
    /// batches.
    pub puts: RecordList,
    /// Revisions of records to remove, because compaction made them unreachable.
    pub removes: Vec<Revision>,
    /// Changed metadata by name, such as leases and members; `None` removes the metadata with this
    /// name.
    pub metadata: Vec<(Bytes, Option<Bytes>)>,
    /// The index of the last log entry that is contained in the batch. It never decreases from one
    /// batch to the next.
    pub applied: u64,
}

impl Batch {
    /// The approximate memory that the batch takes, in bytes.
    pub fn size(&self) -> usize {
        const OVERHEAD_BYTES: usize = 64;
        let value_length = |it: &Option<Bytes>| it.as_ref().map_or(0, Bytes::len);
        let metadata =
            self.metadata.iter().map(|(name, it)| name.len() + value_length(it) + OVERHEAD_BYTES);
        OVERHEAD_BYTES + self.puts.size() + self.removes.len() * 16 + metadata.sum::<usize>()
    }

    /// Appends a later batch, so that both are written as one.
    fn append(&mut self, later: Batch) {
        self.puts.append(later.puts);
        self.removes.extend(later.removes);
        self.metadata.extend(later.metadata);
        self.applied = later.applied;
    }
}

/// Stores the checkpoint of the replicated state.
pub trait Checkpoint: RecordSource {
    /// The applied index of the last batch; 0 before the first one.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn applied_index(&self) -> Result<u64, StoreError>;

    /// The revision of the last record; the default revision if there is none.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn last_revision(&self) -> Result<Revision, StoreError>;

    /// The metadata with this name; `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn metadata(&self, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        Ok(self.all_metadata(name)?.into_iter().find(|it| it.0 == name).map(|it| it.1))
    }

    /// All metadata whose names begin with `prefix`, as names and contents, sorted by name.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn all_metadata(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError>;

    /// Writes a batch. It can be read immediately, and is durable after the next [`Self::flush`].
    ///
    /// # Errors
    ///
    /// [`StoreError`], which every later call returns, too.
    fn write(&self, batch: &Batch) -> Result<(), StoreError>;

    /// Makes all written batches durable.
    ///
    /// # Errors
    ///
    /// [`StoreError`], which every later call returns, too.
    fn flush(&self) -> Result<(), StoreError>;

    /// Frees some space of removed records, where that is worth the work, and flushes. Returns false
    /// if there was nothing to do. Reads continue meanwhile.
    ///
    /// # Errors
    ///
    /// [`StoreError`], which every later call returns, too.
    fn reclaim(&self) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Lets [`Self::reclaim`] free the space of all records that are removed by now.
    fn mark_all_garbage(&self) {}

    /// Verifies the checksums of about this many bytes from a revision on. Returns the revision
    /// with which to continue, or `None` after the last record.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn verify(&self, _from: Revision, _bytes: usize) -> Result<Option<Revision>, StoreError> {
        Ok(None)
    }

    /// The disk space that the checkpoint takes, in bytes. It is never 0, because clients divide by
    /// it.
    fn disk_size(&self) -> u64;

    /// How much of [`Self::disk_size`] is taken by removed records.
    fn garbage_size(&self) -> u64 {
        0
    }

    /// When the oldest read began that still waits for the disk.
    fn reading_since(&self) -> Option<Moment> {
        None
    }

    /// Whether the checkpoint's files were deleted while it was open. `false` if this cannot be
    /// determined.
    fn was_deleted(&self) -> bool {
        false
    }
}
