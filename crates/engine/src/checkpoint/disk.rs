//! A checkpoint on disk: its records in segments, and everything else in the catalog.
//!
//! ```text
//! sled/, seal                    the catalog: metadata, applied index, lengths of the segments
//! NUMBER.records, NUMBER.index   a segment
//! suspect                        exists if a read has failed; the next start verifies all records
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::{Buf, Bytes};
use quorate_io::clock::Moment;

use super::durable_files::{remove_file, replace_file};
use super::page_cache;
use super::record_cache::RecordCache;
use super::segments::{Block, Lengths, SamplingEncoder, SegmentWriter, Segments};
use super::{Batch, Catalog, Checkpoint, MetadataChanges};
use crate::mvcc::{
    KeyRange, Record, RecordForm, RecordHead, RecordRef, RecordSource, Revision, StoreError,
};
use crate::platform::disk;
use crate::platform::locks::Mutex;

/// The catalog lists a segment under this prefix and its number, with the lengths of its two files.
/// All three are big-endian u64.
const SEGMENT_PREFIX: &[u8] = b"segment/";
const SUSPECT_FILE: &str = "suspect";

/// A checkpoint on disk; see [the module](self). Dropping it loses what was not flushed.
#[derive(Debug)]
pub struct DiskCheckpoint {
    dir: PathBuf,
    catalog: Catalog,
    segments: Arc<Segments>,
    record_cache: RecordCache,
    /// Readers of records never take this lock.
    write_state: Mutex<WriteState>,
    /// The first error. Nothing is written after it, but intact records can still be read.
    failure: OnceLock<StoreError>,
}

#[derive(Debug)]
struct WriteState {
    segments: SegmentWriter,
    import_encoder: SamplingEncoder,
    applied: u64,
    /// The catalog gets these changes only once the records that they describe are durable.
    metadata: MetadataChanges,
    is_flushed: bool,
}

impl DiskCheckpoint {
    /// Creates an empty checkpoint, durably. After an error, the caller has to remove `dir` before
    /// the next attempt.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    pub fn create(dir: &Path) -> Result<DiskCheckpoint, StoreError> {
        DiskCheckpoint::with_catalog(dir, Catalog::create(dir)?, None)
    }

    /// Opens a checkpoint of the current format.
    ///
    /// # Errors
    ///
    /// [`StoreError::Damaged`] if it was not created completely or is damaged. Damaged values are
    /// found only when they are read or verified.
    pub fn open(dir: &Path) -> Result<DiskCheckpoint, StoreError> {
        DiskCheckpoint::with_catalog(dir, Catalog::open(dir)?, None)
    }

    /// With `original`, the segments that the catalog lists are only read, in that directory.
    pub(super) fn with_catalog(
        dir: &Path,
        catalog: Catalog,
        original: Option<&Path>,
    ) -> Result<DiskCheckpoint, StoreError> {
        let listed = listed_segments(dir, &catalog)?;
        let (writer, segments) = SegmentWriter::open(dir, &listed, original)?;
        if disk::exists(&dir.join(SUSPECT_FILE)) {
            segments.verify(Revision::default(), usize::MAX)?;
            remove_file(dir, SUSPECT_FILE)?;
        }
        let write_state = WriteState {
            segments: writer,
            import_encoder: SamplingEncoder::default(),
            applied: catalog.applied_index(),
            metadata: BTreeMap::new(),
            is_flushed: true,
        };
        Ok(DiskCheckpoint {
            dir: dir.to_owned(),
            catalog,
            segments,
            record_cache: RecordCache::new(),
            write_state: Mutex::new(write_state),
            failure: OnceLock::new(),
        })
    }

    /// Appends those records of a block that are later than all others, as they are.
    pub(super) fn write_block(&self, block: &Block<'_>) -> Result<(), StoreError> {
        self.with_write_state(|state| {
            state.is_flushed = false;
            state.segments.append_block(block, self.segments.last_revision())
        })
    }

    /// Appends records that are imported, which have to be later than all others.
    pub(super) fn write_imported(&self, records: &[Record]) -> Result<(), StoreError> {
        self.with_write_state(|state| {
            state.is_flushed = false;
            state.segments.append_imported(records, &mut state.import_encoder)
        })
    }

    /// Adds all metadata to the records that were imported, and makes both durable.
    pub(super) fn commit_imported(
        &self,
        metadata: Vec<(Bytes, Bytes)>,
        applied: u64,
    ) -> Result<(), StoreError> {
        self.with_write_state(|state| {
            // A map is built much faster at once than by adding to it.
            let mut all = metadata.into_iter().map(|(name, value)| (name, Some(value))).collect();
            state.metadata.append(&mut all);
            state.applied = applied;
            self.commit(state)
        })
    }

    fn with_write_state<T>(
        &self,
        work: impl FnOnce(&mut WriteState) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut state = self.write_state.lock();
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        match work(&mut state) {
            damaged @ Err(StoreError::Damaged(_)) => self.note_failed_read(damaged),
            other => other.map_err(|error| self.failure.get_or_init(|| error).clone()),
        }
    }

    fn note_failed_read<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        if !page_cache::may_wait() {
            return result;
        }
        result.inspect_err(|error| {
            self.failure.get_or_init(|| {
                // Without the file, a restarted member serves until it meets the damage again.
                if !self.was_deleted() {
                    let _ = replace_file(&self.dir, SUSPECT_FILE, format!("{error}\n").as_bytes());
                }
                error.clone()
            });
        })
    }

    fn commit(&self, state: &mut WriteState) -> Result<(), StoreError> {
        let (mut metadata, applied) = (std::mem::take(&mut state.metadata), state.applied);
        state.is_flushed = true;
        state.segments.commit(|segments| {
            for (number, lengths) in segments {
                let value =
                    lengths.map(|it| [it.records, it.index].map(u64::to_be_bytes).concat().into());
                metadata.insert([SEGMENT_PREFIX, &number.to_be_bytes()].concat().into(), value);
            }
            self.catalog.commit(applied, metadata)
        })
    }
}

/// The numbers of the segments in a catalog, ascending, and the lengths of their files.
pub(super) fn listed_segments(
    dir: &Path,
    catalog: &Catalog,
) -> Result<Vec<(u64, Lengths)>, StoreError> {
    let damaged = |what| StoreError::Damaged(format!("{} {what}", dir.display()));
    if catalog.has_former_format() {
        return Err(damaged("has a former format"));
    }
    let decode = |(name, mut value): (Bytes, Bytes)| {
        let number = (&name[SEGMENT_PREFIX.len()..]).try_get_u64().ok()?;
        Some((
            number,
            Lengths { records: value.try_get_u64().ok()?, index: value.try_get_u64().ok()? },
        ))
    };
    let listed: Option<Vec<_>> =
        catalog.all_metadata(SEGMENT_PREFIX)?.into_iter().map(decode).collect();
    listed.ok_or_else(|| damaged("has an invalid list of segments"))
}

impl RecordSource for DiskCheckpoint {
    fn get(&self, at: Revision) -> Result<Option<Record>, StoreError> {
        if let Some(record) = self.record_cache.get(at) {
            return Ok(Some(record));
        }
        Ok(self
            .note_failed_read(self.segments.get(at))?
            .inspect(|record| self.record_cache.insert(&record.borrowed())))
    }

    fn get_many(
        &self,
        revisions: &[Revision],
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let cached: Vec<_> =
            revisions.iter().map(|at| self.record_cache.get(*at).map(Box::new)).collect();
        let uncached = revisions.iter().zip(&cached).filter(|(_, found)| found.is_none());
        let gathered = self.note_failed_read(self.segments.gather(uncached.map(|(at, _)| *at)))?;

        let (mut position, mut value) = (0, Vec::new());
        for found in &cached {
            let record = if let Some(record) = found {
                record.borrowed()
            } else {
                let read = self.note_failed_read(gathered.record(position, &mut value))?;
                let Some(record) = read else { break };
                position += 1;
                self.record_cache.insert(&record);
                record
            };
            if visit(record).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan_for_range(from, to_main_inclusive, &KeyRange::From(Bytes::new()), visit)
    }

    fn scan_for_range(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        range: &KeyRange,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.note_failed_read(self.segments.scan(from, to_main_inclusive, range, visit))
    }

    fn scan_as_stored(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        visit: &mut dyn FnMut(RecordForm<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.note_failed_read(self.segments.scan_as_stored(from, to_main_inclusive, visit))
    }

    fn scan_heads(
        &self,
        visit: &mut dyn FnMut(RecordHead<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.note_failed_read(self.segments.scan_heads(visit))
    }
}

impl Checkpoint for DiskCheckpoint {
    fn applied_index(&self) -> Result<u64, StoreError> {
        self.with_write_state(|state| Ok(state.applied))
    }

    fn last_revision(&self) -> Result<Revision, StoreError> {
        self.with_write_state(|_| Ok(self.segments.last_revision()))
    }

    fn all_metadata(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.with_write_state(|state| {
            let mut all = self.catalog.all_metadata(prefix)?;
            all.retain(|(name, _)| {
                !name.starts_with(SEGMENT_PREFIX) && !state.metadata.contains_key(name)
            });
            let unflushed = state.metadata.iter().filter(|(name, _)| name.starts_with(prefix));
            all.extend(unflushed.filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
            all.sort();
            Ok(all)
        })
    }

    fn write(&self, batch: &Batch) -> Result<(), StoreError> {
        self.with_write_state(|state| {
            state.segments.append(&batch.puts)?;
            state.segments.remove(&batch.removes)?;
            for at in &batch.removes {
                self.record_cache.remove(*at);
            }
            state.metadata.extend(batch.metadata.iter().cloned());
            (state.applied, state.is_flushed) = (batch.applied, false);
            Ok(())
        })
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.with_write_state(|state| if state.is_flushed { Ok(()) } else { self.commit(state) })
    }

    fn reclaim(&self) -> Result<bool, StoreError> {
        self.with_write_state(|state| {
            let has_copied = state.segments.reclaim()?;
            if has_copied {
                self.commit(state)?;
            }
            Ok(has_copied)
        })
    }

    fn mark_all_garbage(&self) {
        self.write_state.lock().segments.mark_all_garbage();
    }

    fn verify(&self, from: Revision, bytes: usize) -> Result<Option<Revision>, StoreError> {
        self.note_failed_read(self.segments.verify(from, bytes))
    }

    fn disk_size(&self) -> u64 {
        (self.segments.disk_size() + self.catalog.disk_size()).max(1)
    }

    fn garbage_size(&self) -> u64 {
        self.segments.garbage_size()
    }

    fn reading_since(&self) -> Option<Moment> {
        self.segments.reads.start()
    }

    fn was_deleted(&self) -> bool {
        self.catalog.was_deleted()
    }
}
