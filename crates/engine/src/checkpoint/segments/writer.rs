//! Opens the segments and changes them. After an error, the writer must not be used again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{MAX_PLAIN_BYTES, StoredRecord};
use super::reclaim::{self, Usage};
use super::segment::{self, AppendBuffer, Lengths, Segment};
use super::{Block, SamplingEncoder, Segments, position_of, segment_bytes};
use crate::checkpoint::durable_files::{failed_to, sync_dir};
use crate::limits::Limit;
use crate::mvcc::{Record, RecordList, Revision, StoreError};
use crate::platform::disk;
use crate::platform::locks::RwLock;

/// A copy is synced after this many bytes, because the log's syncs wait behind a large one.
const COPY_SYNC_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(in crate::checkpoint) struct SegmentWriter {
    dir: PathBuf,
    segments: Arc<Segments>,
    next_number: u64,
    /// The segments with lower numbers existed when the last defragmentation was requested.
    marked_below: u64,
    /// The segments with lower numbers belong to another checkpoint, and get no further records.
    borrowed_below: u64,
    /// The segments that were changed since the last commit, by number.
    changed: BTreeMap<u64, Arc<Segment>>,
    /// The segments that were replaced since the last commit.
    replaced: Vec<Arc<Segment>>,
    has_new_files: bool,
    /// The bytes of records that were appended since the last sync.
    unsynced_bytes: usize,
}

impl SegmentWriter {
    /// Opens the segments that the catalog lists, and removes the files of all others. With
    /// `original`, the listed ones are only read, in that directory.
    pub(in crate::checkpoint) fn open(
        dir: &Path,
        listed: &[(u64, Lengths)],
        original: Option<&Path>,
    ) -> Result<(SegmentWriter, Arc<Segments>), StoreError> {
        let (reads, place) = (Arc::default(), original.unwrap_or(dir));
        let opened = listed.iter().map(|it| {
            Segment::open(place, it.0, it.1, original.is_none(), Arc::clone(&reads)).map(Arc::new)
        });
        let mut list = opened.collect::<Result<Vec<_>, _>>()?;
        list.sort_by_key(|it| it.first);
        if !list.is_sorted_by(|a, b| a.last_appended() < b.first) {
            return Err(StoreError::Damaged(format!("the segments in {} overlap", dir.display())));
        }
        let needed: BTreeSet<_> =
            list.iter().flat_map(|it| segment::paths(dir, it.number)).collect();
        for path in disk::list_dir(dir).map_err(failed_to("list", dir))? {
            let number = path.file_stem().and_then(|it| it.to_str()?.parse().ok());
            if number.is_some_and(|it| segment::paths(dir, it).contains(&path))
                && !needed.contains(&path)
            {
                disk::remove_file(&path).map_err(failed_to("remove", &path))?;
            }
        }
        let next_number = list.iter().map(|it| it.number + 1).max().unwrap_or(1);
        let segments = Arc::new(Segments { list: RwLock::new(list.into()), reads });
        let writer = SegmentWriter {
            dir: dir.to_owned(),
            segments: Arc::clone(&segments),
            next_number,
            marked_below: 0,
            borrowed_below: if original.is_some() { next_number } else { 0 },
            changed: BTreeMap::new(),
            replaced: Vec::new(),
            has_new_files: false,
            unsynced_bytes: 0,
        };
        Ok((writer, segments))
    }

    /// Appends records, which have to be later than all others.
    pub(in crate::checkpoint) fn append(&mut self, records: &RecordList) -> Result<(), StoreError> {
        let (mut buffer, mut encoded) = (AppendBuffer::default(), Vec::new());
        for record in records.iter() {
            check_size(record.revision, record.encoded_len())?;
            let stored = StoredRecord::encode(&record, &mut encoded);
            self.unsynced_bytes += stored.bytes.len();
            self.add(&stored, &mut buffer)?;
        }
        self.append_buffer(&mut buffer)?;

        if Limit::UnsyncedBytes.is_reached_by(self.unsynced_bytes) {
            self.unsynced_bytes = 0;
            self.segments.list().last().map_or(Ok(()), |last| last.sync_records())?;
        }
        Ok(())
    }

    /// As [`SegmentWriter::append`], for records that are imported.
    pub(in crate::checkpoint) fn append_imported(
        &mut self,
        records: &[Record],
        encoder: &mut SamplingEncoder,
    ) -> Result<(), StoreError> {
        let mut buffer = AppendBuffer::default();
        for record in records.iter().map(Record::borrowed) {
            check_size(record.revision, record.encoded_len())?;
            self.add(&encoder.encode(&record), &mut buffer)?;
        }
        self.append_buffer(&mut buffer)
    }

    /// Appends those records of a block that are later than `after`, which no other record may be.
    pub(in crate::checkpoint) fn append_block(
        &mut self,
        block: &Block<'_>,
        after: Revision,
    ) -> Result<(), StoreError> {
        let mut buffer = AppendBuffer::default();
        for record in block.0.iter().filter(|it| it.head.revision > after) {
            check_size(record.head.revision, record.bytes.len())?;
            self.add(record, &mut buffer)?;
        }
        self.append_buffer(&mut buffer)
    }

    fn add(
        &mut self,
        record: &StoredRecord<'_>,
        buffer: &mut AppendBuffer,
    ) -> Result<(), StoreError> {
        buffer.push(record);
        if buffer.is_full() { self.append_buffer(buffer) } else { Ok(()) }
    }

    fn append_buffer(&mut self, buffer: &mut AppendBuffer) -> Result<(), StoreError> {
        let Some(first) = buffer.first_revision() else { return Ok(()) };
        let list = self.segments.list();
        if let Some(last) = list.last() {
            if first <= last.last_appended() {
                return Err(StoreError::Damaged(format!(
                    "revision {} is out of order",
                    first.main
                )));
            }
            let is_full = Limit::SegmentBytes.count_path(last.lengths().records >= segment_bytes());
            if !is_full && last.number >= self.borrowed_below {
                self.changed.insert(last.number, Arc::clone(last));
                return last.append(buffer);
            }
            last.shrink();
        }
        let segment = self.create_segment(first)?;
        segment.append(buffer)?;
        self.replace(list.len()..list.len(), Some(segment));
        Ok(())
    }

    fn create_segment(&mut self, first: Revision) -> Result<Segment, StoreError> {
        self.has_new_files = true;
        self.next_number += 1;
        Segment::create(&self.dir, self.next_number - 1, first, Arc::clone(&self.segments.reads))
    }

    fn replace(&mut self, old: Range<usize>, new: Option<Segment>) {
        let (mut list, new) = (self.segments.list().to_vec(), new.map(Arc::new));
        self.changed.extend(new.clone().map(|it| (it.number, it)));
        for old in list.splice(old, new) {
            self.changed.remove(&old.number);
            self.replaced.push(old);
        }
        *self.segments.list.write() = list.into();
    }

    /// Removes records. Unknown revisions are ignored.
    pub(in crate::checkpoint) fn remove(
        &mut self,
        revisions: &[Revision],
    ) -> Result<(), StoreError> {
        let (list, mut revisions) = (self.segments.list(), revisions.to_vec());
        revisions.sort_unstable();
        revisions.dedup();
        for group in revisions.chunk_by(|a, b| position_of(&list, *a) == position_of(&list, *b)) {
            if let Some(segment) = list.get(position_of(&list, group[0])) {
                self.changed.insert(segment.number, Arc::clone(segment));
                segment.remove(group)?;
            }
        }
        Ok(())
    }

    /// Makes all garbage that exists now due for [`SegmentWriter::reclaim`].
    pub(in crate::checkpoint) fn mark_all_garbage(&mut self) {
        self.marked_below = self.next_number;
    }

    /// Replaces some segments by a copy without their garbage. Returns false if none is due.
    pub(in crate::checkpoint) fn reclaim(&mut self) -> Result<bool, StoreError> {
        let list = self.segments.list();
        let usage = |it: &Arc<Segment>| Usage {
            live: it.live_bytes(),
            garbage: it.garbage_bytes(),
            is_marked: it.number < self.marked_below,
        };
        // The copy has an index too, and must not take the last room from the log.
        let room = disk::available_bytes(&self.dir) / 3;
        let Some(chosen) = reclaim::choose(&list.iter().map(usage).collect::<Vec<_>>(), room)
        else {
            return Ok(false);
        };
        let old = &list[chosen.clone()];
        let copy = old.iter().any(|it| it.live_bytes() > 0).then(|| self.copy(old)).transpose()?;
        self.replace(chosen, copy);
        Ok(true)
    }

    fn copy(&mut self, old: &[Arc<Segment>]) -> Result<Segment, StoreError> {
        let copy = self.create_segment(old[0].first)?;
        let (mut buffer, mut next, mut synced_bytes) = (AppendBuffer::default(), copy.first, 0);
        for segment in old {
            let _ = segment.scan(&mut next, |stored| {
                buffer.push(&stored);
                if buffer.is_full() {
                    copy.append(&mut buffer)?;
                    if copy.lengths().records >= synced_bytes + COPY_SYNC_BYTES {
                        synced_bytes = copy.lengths().records;
                        copy.sync_records()?;
                    }
                }
                Ok(ControlFlow::Continue(()))
            })?;
        }
        copy.append(&mut buffer)?;
        copy.shrink();
        Ok(copy)
    }

    /// Makes all changes durable. `update_catalog` has to store the new lengths durably, where
    /// `None` stands for a segment that no longer exists.
    pub(in crate::checkpoint) fn commit(
        &mut self,
        update_catalog: impl FnOnce(Vec<(u64, Option<Lengths>)>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.changed.values().try_for_each(|it| it.sync())?;
        self.unsynced_bytes = 0;
        if std::mem::take(&mut self.has_new_files) {
            sync_dir(&self.dir)?;
        }
        let changed = std::mem::take(&mut self.changed)
            .into_values()
            .map(|it| (it.number, Some(it.lengths())));
        update_catalog(changed.chain(self.replaced.iter().map(|it| (it.number, None))).collect())?;
        self.replaced.drain(..).try_for_each(|it| it.unlink())
    }
}

fn check_size(Revision { main, .. }: Revision, bytes: usize) -> Result<(), StoreError> {
    // The rest of the limit is for the index entries that share a frame with this one.
    if bytes > MAX_PLAIN_BYTES - (1 << 20) {
        return Err(StoreError::Io(format!("revision {main} is larger than 127 MiB")));
    }
    Ok(())
}
