//! One segment: its two files, and where each record is in them.

use std::io::ErrorKind;
use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{
    self, IndexEntry, MAX_PLAIN_BYTES, RECORDS_FRAME, REMOVALS_FRAME, StoredRecord, to_u32,
};
use crate::checkpoint::durable_files::failed_to;
use crate::checkpoint::page_cache::{self, ReadAhead};
use crate::durations::Stopwatch;
use crate::limits::Limit;
use crate::mvcc::{Record, RecordHead, Revision, StoreError};
use crate::platform::disk::{self, File};
use crate::platform::locks::RwLock;

/// No file is larger: a segment ends after the record that fills it.
const MAX_FILE_BYTES: u64 = 4 * MAX_PLAIN_BYTES as u64;
/// The bit of [`Slot::sub_and_removed`] that marks a removed record.
const REMOVED_BIT: u32 = 1 << 31;

/// The lengths of a segment's files. Bytes beyond them are the rest of an interrupted write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::checkpoint) struct Lengths {
    pub(in crate::checkpoint) records: u64,
    pub(in crate::checkpoint) index: u64,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    main: i64,
    sub_and_removed: u32,
    /// The record ends at this offset, and begins at the end of the one before.
    end: u32,
}

impl Slot {
    fn revision(self) -> Revision {
        Revision { main: self.main, sub: i64::from(self.sub_and_removed & !REMOVED_BIT) }
    }

    fn is_live(self) -> bool {
        self.sub_and_removed & REMOVED_BIT == 0
    }
}

/// Where the records of a segment are.
#[derive(Debug, Default)]
pub(super) struct Layout {
    slots: Vec<Slot>,
    lengths: Lengths,
    garbage_bytes: u64,
}

impl Layout {
    /// `None` if the index is damaged.
    pub(super) fn of_index(segment: u64, index: &[u8]) -> Option<Layout> {
        let mut layout = Layout::default();
        format::decode_index(segment, index, &mut |entry| match entry {
            IndexEntry::Record(head, bytes) => layout.push(head.revision, bytes),
            IndexEntry::Removal(position) => layout.remove(position),
        })?;
        layout.lengths.index = index.len() as u64;
        layout.slots.shrink_to_fit();
        Some(layout)
    }

    fn push(&mut self, at: Revision, bytes: u32) -> Option<()> {
        let sub_and_removed = u32::try_from(at.sub).ok().filter(|it| *it < REMOVED_BIT)?;
        let end = u32::try_from(self.lengths.records).ok()?.checked_add(bytes)?;
        self.slots.last().is_none_or(|it| it.revision() < at).then(|| {
            self.slots.push(Slot { main: at.main, sub_and_removed, end });
            self.lengths.records = end.into();
        })
    }

    fn remove(&mut self, position: usize) -> Option<()> {
        self.slots.get_mut(position).filter(|it| it.is_live())?.sub_and_removed |= REMOVED_BIT;
        self.garbage_bytes += self.span(position).len() as u64;
        Some(())
    }

    fn span(&self, position: usize) -> Range<u32> {
        position.checked_sub(1).map_or(0, |it| self.slots[it].end)..self.slots[position].end
    }

    /// Where a revision would be if those between it and a known position were spread evenly.
    fn guess_from(&self, known: usize, at: Revision) -> usize {
        let (count, from) = (self.slots.len(), self.slots[known].revision());
        let mains = i128::from(self.slots[count - 1].main) - i128::from(self.slots[0].main) + 1;
        let slots_of = |main: i64| i128::from(main) * count as i128;

        let distance = (slots_of(at.main) - slots_of(from.main)) / mains;
        let guess = known as i128 + distance + i128::from(at.sub) - i128::from(from.sub);
        usize::try_from(guess.max(0)).unwrap_or(usize::MAX).min(count - 1)
    }

    /// Some positions, among which a revision has to be. Revisions are spread about evenly, and a
    /// search from a corrected guess misses the processor's cache far less often than one over all slots.
    fn window_around(&self, at: Revision) -> Range<usize> {
        let count = self.slots.len();
        if count == 0 {
            return 0..0;
        }

        let guess = self.guess_from(self.guess_from(0, at), at);
        let (mut window, mut step) = (guess..guess + 1, 4);
        while window.start > 0 && self.slots[window.start].revision() > at {
            (window, step) = (window.start.saturating_sub(step)..window.start, step * 4);
        }
        while window.end < count && self.slots[window.end - 1].revision() < at {
            (window, step) = (window.end..count.min(window.end + step), step * 4);
        }
        window
    }

    fn find(&self, at: Revision) -> Option<usize> {
        let window = self.window_around(at);
        let position =
            window.start + self.slots[window].binary_search_by_key(&at, |it| it.revision()).ok()?;
        self.slots[position].is_live().then_some(position)
    }

    /// The next records from a revision on that can be read with one system call.
    fn next_spans(&self, from: Revision) -> Vec<(Revision, Range<u32>)> {
        let mut spans: Vec<(Revision, Range<u32>)> = Vec::new();
        for position in self.slots.partition_point(|it| it.revision() < from)..self.slots.len() {
            let slot = self.slots[position];
            let bytes = spans.first().map_or(0, |first| slot.end - first.1.start);
            if Limit::TransferBytes.is_exceeded_by(bytes as usize) {
                break;
            }
            if slot.is_live() {
                spans.push((slot.revision(), self.span(position)));
            }
        }
        spans
    }
}

#[derive(Debug)]
struct SegmentFile {
    path: PathBuf,
    file: File,
}

impl SegmentFile {
    fn create(path: PathBuf) -> Result<SegmentFile, StoreError> {
        Ok(SegmentFile { file: File::create(&path).map_err(failed_to("create", &path))?, path })
    }

    fn open(path: PathBuf, length: u64, for_writing: bool) -> Result<SegmentFile, StoreError> {
        let damaged = |what| StoreError::Damaged(format!("{} {what}", path.display()));
        let file = match File::open(&path, for_writing) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(damaged("is missing")),
            opened => opened.map_err(failed_to("open", &path))?,
        };
        if file.length().map_err(failed_to("measure", &path))?.min(MAX_FILE_BYTES) < length {
            return Err(damaged("is cut short"));
        }
        Ok(SegmentFile { path, file })
    }

    fn read(&self, offset: u64, length: u64) -> Result<Vec<u8>, StoreError> {
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        let read = if page_cache::may_wait() { File::read_at } else { File::read_cached_at };
        read(&self.file, offset, length).map_err(failed_to("read", &self.path))
    }

    fn write(&self, bytes: &[u8], offset: u64) -> Result<(), StoreError> {
        self.file.write_all_at(bytes, offset).map_err(failed_to("write", &self.path))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.file.sync_all().map_err(failed_to("sync", &self.path))
    }

    fn damage_error(&self) -> StoreError {
        StoreError::Damaged(format!("{} is not as it was written", self.path.display()))
    }
}

/// Records that wait to be appended together.
#[derive(Debug, Default)]
pub(super) struct AppendBuffer {
    records: Vec<u8>,
    index_entries: Vec<u8>,
    lengths: Vec<(Revision, u32)>,
}

impl AppendBuffer {
    pub(super) fn push(&mut self, record: &StoredRecord<'_>) {
        self.records.extend_from_slice(record.bytes);
        record.put_index_entry(&mut self.index_entries);
        self.lengths.push((record.head.revision, to_u32(record.bytes.len())));
    }

    pub(super) fn is_full(&self) -> bool {
        Limit::TransferBytes.is_reached_by(self.records.len())
    }

    pub(super) fn first_revision(&self) -> Option<Revision> {
        self.lengths.first().map(|it| it.0)
    }
}

/// A segment. One thread at a time may change it, while any number read. No lock is held during I/O.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// No record of the segment is earlier, and all of the segment before it are.
    pub(super) first: Revision,
    records: SegmentFile,
    index: SegmentFile,
    layout: RwLock<Layout>,
    read_ahead: ReadAhead,
    /// Times the reads of records that may wait for the disk. All segments share it.
    reads: Arc<Stopwatch>,
}

pub(super) fn paths(dir: &Path, number: u64) -> [PathBuf; 2] {
    ["records", "index"].map(|kind| dir.join(format!("{number:08}.{kind}")))
}

impl Segment {
    pub(super) fn create(
        dir: &Path,
        number: u64,
        first: Revision,
        reads: Arc<Stopwatch>,
    ) -> Result<Segment, StoreError> {
        let [records, index] = paths(dir, number).map(SegmentFile::create);
        Ok(Segment {
            number,
            first,
            records: records?,
            index: index?,
            layout: RwLock::default(),
            read_ahead: ReadAhead::default(),
            reads,
        })
    }

    pub(super) fn open(
        dir: &Path,
        number: u64,
        lengths: Lengths,
        for_writing: bool,
        reads: Arc<Stopwatch>,
    ) -> Result<Segment, StoreError> {
        let [records, index] = paths(dir, number);
        let records = SegmentFile::open(records, lengths.records, for_writing)?;
        let index = SegmentFile::open(index, lengths.index, for_writing)?;
        let layout = Layout::of_index(number, &index.read(0, lengths.index)?);
        let layout = layout.filter(|it| it.lengths == lengths && !it.slots.is_empty());
        let layout = layout.ok_or_else(|| index.damage_error())?;
        Ok(Segment {
            number,
            first: layout.slots[0].revision(),
            records,
            index,
            layout: RwLock::new(layout),
            read_ahead: ReadAhead::default(),
            reads,
        })
    }

    pub(super) fn lengths(&self) -> Lengths {
        self.layout.read().lengths
    }

    pub(super) fn garbage_bytes(&self) -> u64 {
        self.layout.read().garbage_bytes
    }

    pub(super) fn live_bytes(&self) -> u64 {
        self.lengths().records - self.garbage_bytes()
    }

    /// The revision of the last record, even if it is removed.
    pub(super) fn last_appended(&self) -> Revision {
        self.layout.read().slots.last().map_or(self.first, |it| it.revision())
    }

    pub(super) fn last_live(&self) -> Option<Revision> {
        self.layout.read().slots.iter().rfind(|it| it.is_live()).map(|it| it.revision())
    }

    /// Where a record is in the file; `None` if the segment does not have it.
    pub(super) fn span_of(&self, at: Revision) -> Option<Range<u32>> {
        let layout = self.layout.read();
        layout.find(at).map(|position| layout.span(position))
    }

    /// Reads bytes of the records for a reader that jumps through the file.
    pub(super) fn read_span(&self, span: Range<u32>) -> Result<Vec<u8>, StoreError> {
        let (offset, length) = (span.start.into(), span.len() as u64);
        let timing = page_cache::may_wait().then(|| self.reads.begin());
        if timing.is_some() {
            self.read_ahead.request_blocks(&self.records.file, offset, length);
        }
        self.records.read(offset, length)
    }

    pub(super) fn get(&self, at: Revision) -> Result<Option<Record>, StoreError> {
        let Some(span) = self.span_of(at) else { return Ok(None) };
        let bytes = self.read_span(span)?;
        let stored = self.decode(at, &bytes)?;
        // The key and the value share one allocation.
        let mut both = Vec::with_capacity(stored.head.key.len() + stored.head.value_bytes);
        both.extend_from_slice(stored.head.key);
        self.read_value(&stored, &mut both)?;
        let mut value = bytes::Bytes::from(both);
        let kv = stored.head.to_kv(value.split_to(stored.head.key.len()), value);
        Ok(Some(Record { revision: at, kv, tombstone: stored.head.tombstone }))
    }

    pub(super) fn decode<'a>(
        &self,
        at: Revision,
        bytes: &'a [u8],
    ) -> Result<StoredRecord<'a>, StoreError> {
        StoredRecord::decode(at, bytes).ok_or_else(|| {
            let path = self.records.path.display();
            StoreError::Damaged(format!("revision {} in {path} has a wrong checksum", at.main))
        })
    }

    pub(super) fn read_value(
        &self,
        stored: &StoredRecord<'_>,
        to: &mut Vec<u8>,
    ) -> Result<(), StoreError> {
        stored.read_value(to).ok_or_else(|| self.records.damage_error())
    }

    /// Verifies and visits the records from `next` on, and moves `next` past each of them.
    pub(super) fn scan(
        &self,
        next: &mut Revision,
        mut visit: impl FnMut(StoredRecord<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<ControlFlow<()>, StoreError> {
        loop {
            let spans = self.layout.read().next_spans(*next);
            let Some((first, last)) = spans.first().zip(spans.last()) else {
                return Ok(ControlFlow::Continue(()));
            };
            let start = first.1.start;
            let timing = self.reads.begin();
            let bytes = self.records.read(start.into(), (last.1.end - start).into())?;
            drop(timing);
            for (at, span) in spans {
                let stored =
                    self.decode(at, &bytes[(span.start - start) as usize..][..span.len()])?;
                *next = Revision { sub: at.sub + 1, ..at };
                if visit(stored)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
    }

    /// Like [`Segment::scan`], but reads only the index.
    pub(super) fn scan_heads(
        &self,
        next: &mut Revision,
        visit: &mut dyn FnMut(RecordHead<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, StoreError> {
        // The visitor may pause, so it must not hold up the writer.
        let layout = self.layout.read();
        let index_bytes = layout.lengths.index;
        let are_live: Vec<_> = layout.slots.iter().map(|slot| slot.is_live()).collect();
        drop(layout);

        let timing = self.reads.begin();
        let index = self.index.read(0, index_bytes)?;
        drop(timing);

        let (mut are_live, mut flow) = (are_live.into_iter(), ControlFlow::Continue(()));
        let decoded = format::decode_index(self.number, &index, &mut |entry| {
            if let IndexEntry::Record(head, _) = entry
                && are_live.next()?
                && head.revision >= *next
                && flow.is_continue()
            {
                *next = Revision { sub: head.revision.sub + 1, ..head.revision };
                flow = visit(head);
            }
            Some(())
        });
        decoded.map(|()| flow).ok_or_else(|| self.index.damage_error())
    }

    /// Appends the records of a buffer, and empties it.
    pub(super) fn append(&self, buffer: &mut AppendBuffer) -> Result<(), StoreError> {
        self.records.write(&buffer.records, self.lengths().records)?;
        self.append_frame(RECORDS_FRAME, &buffer.index_entries, |layout| {
            buffer.lengths.drain(..).try_for_each(|(at, bytes)| layout.push(at, bytes))
        })?;
        buffer.records.clear();
        buffer.index_entries.clear();
        Ok(())
    }

    /// Marks records as removed. Unknown revisions are ignored, and none may occur twice.
    pub(super) fn remove(&self, revisions: &[Revision]) -> Result<(), StoreError> {
        let positions: Vec<_> =
            revisions.iter().filter_map(|at| self.layout.read().find(*at)).collect();
        let entries: Vec<_> = positions.iter().flat_map(|it| to_u32(*it).to_le_bytes()).collect();
        self.append_frame(REMOVALS_FRAME, &entries, |layout| {
            positions.into_iter().try_for_each(|it| layout.remove(it))
        })
    }

    fn append_frame(
        &self,
        kind: u8,
        entries: &[u8],
        apply: impl FnOnce(&mut Layout) -> Option<()>,
    ) -> Result<(), StoreError> {
        if entries.is_empty() {
            return Ok(());
        }
        let offset = self.lengths().index;
        let frame = format::encode_frame(self.number, offset, kind, entries);
        self.index.write(&frame, offset)?;
        let mut layout = self.layout.write();
        layout.lengths.index += frame.len() as u64;
        apply(&mut layout)
            .ok_or_else(|| StoreError::Damaged("a record has an invalid revision".to_owned()))
    }

    /// Frees the memory that was kept for further records.
    pub(super) fn shrink(&self) {
        self.layout.write().slots.shrink_to_fit();
    }

    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.records.sync()?;
        self.index.sync()
    }

    /// Writes the records to the disk ahead of [`Segment::sync`], which then has less to do at once.
    pub(super) fn sync_records(&self) -> Result<(), StoreError> {
        self.records.sync()
    }

    /// Removes the files. Reads that are under way continue, because the files are open.
    pub(super) fn unlink(&self) -> Result<(), StoreError> {
        for SegmentFile { file, path } in [&self.records, &self.index] {
            disk::remove_file(path).map_err(failed_to("remove", path))?;
            file.mark_removed();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_record_is_found_however_unevenly_the_revisions_are_spread(
            gaps in prop::collection::vec(prop_oneof![0..2_i64, 0..1_000_000_000_i64], 0..300),
        ) {
            let (mut layout, mut at, mut all) = (Layout::default(), Revision::first_of(2), Vec::new());
            for gap in gaps {
                at = Revision { main: at.main + gap, sub: if gap == 0 { at.sub + 2 } else { 0 } };
                layout.push(at, 1).unwrap();
                all.push(at);
            }
            prop_assert_eq!(layout.find(Revision::first_of(1)), None);
            for (position, at) in all.into_iter().enumerate() {
                prop_assert_eq!(layout.find(at), Some(position));
                prop_assert_eq!(layout.find(Revision { sub: at.sub + 1, ..at }), None);
            }
        }
    }
}
