//! The records of a checkpoint, in files that are only appended to.
//!
//! Each segment has the records of consecutive revisions. A record is compressed and checksummed by
//! itself, so it is read with one system call. A second file repeats everything except the values,
//! and lists the removed records, so a start reads no value (`format.rs`). Segments with many
//! removed records are copied without them (`reclaim.rs`).
//!
//! Only the catalog says which segments exist and how long their files are. It is changed after the
//! files are durable, and files are deleted after that. So a crash leaves nothing to repair, and any
//! missing or changed byte within those lengths is damage.

mod block;
mod damaged;
mod format;
mod gather;
mod reclaim;
mod reindex;
mod salvaged;
mod sampling;
mod segment;
mod writer;

use std::ops::ControlFlow;
use std::sync::Arc;

pub use self::block::Block;
pub(crate) use self::block::BlockEncoder;
pub(super) use self::format::StoredRecord;
#[cfg(feature = "fuzzing")]
pub use self::format::fuzz_segment;
pub(crate) use self::salvaged::SalvagedRecords;
pub(crate) use self::sampling::SamplingEncoder;
pub(super) use self::segment::Lengths;
use self::segment::Segment;
pub(super) use self::writer::SegmentWriter;
use crate::durations::Stopwatch;
use crate::limits::Limit;
use crate::mvcc::{KeyRange, Record, RecordForm, RecordHead, RecordRef, Revision, StoreError};
use crate::platform::locks::RwLock;

/// The segments in the order of their revisions, for readers.
#[derive(Debug)]
pub(super) struct Segments {
    list: RwLock<Arc<[Arc<Segment>]>>,
    pub(super) reads: Arc<Stopwatch>,
}

fn segment_bytes() -> u64 {
    Limit::SegmentBytes.get() as u64
}

/// The position of the only segment that can have a revision.
fn position_of(segments: &[Arc<Segment>], at: Revision) -> usize {
    segments.partition_point(|it| it.first <= at).saturating_sub(1)
}

impl Segments {
    fn list(&self) -> Arc<[Arc<Segment>]> {
        Arc::clone(&self.list.read())
    }

    fn first_reaching(&self, at: Revision) -> Option<Arc<Segment>> {
        let list = self.list();
        list[position_of(&list, at)..].iter().find(|it| it.last_appended() >= at).cloned()
    }

    pub(super) fn get(&self, at: Revision) -> Result<Option<Record>, StoreError> {
        let list = self.list();
        list.get(position_of(&list, at)).map_or(Ok(None), |it| it.get(at))
    }

    /// Visits at least the records that were written before the call and are not removed. Only the
    /// keys of `range` have their values.
    pub(super) fn scan(
        &self,
        from: Revision,
        to: i64,
        range: &KeyRange,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut value = Vec::new();
        self.for_each(from, to, |segment, stored| {
            value.clear();
            if range.contains(stored.head.key) {
                segment.read_value(&stored, &mut value)?;
            }
            Ok(visit(stored.head.with_value(&value)))
        })
    }

    pub(super) fn scan_as_stored(
        &self,
        from: Revision,
        to: i64,
        visit: &mut dyn FnMut(RecordForm<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.for_each(from, to, |_, it| Ok(visit(RecordForm::Stored(it.head, it.bytes))))
    }

    fn for_each(
        &self,
        from: Revision,
        to: i64,
        mut visit: impl FnMut(&Segment, StoredRecord<'_>) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        self.for_each_segment(from, |segment, next| {
            segment.scan(next, |stored| {
                if stored.head.revision.main > to {
                    return Ok(ControlFlow::Break(()));
                }
                visit(segment, stored)
            })
        })
    }

    pub(super) fn scan_heads(
        &self,
        visit: &mut dyn FnMut(RecordHead<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.for_each_segment(Revision::default(), |segment, next| segment.scan_heads(next, visit))
    }

    /// Calls `scan` for each segment from a revision on. It has to visit the records from the given
    /// revision on, and move that past each of them.
    fn for_each_segment(
        &self,
        mut next: Revision,
        mut scan: impl FnMut(&Segment, &mut Revision) -> Result<ControlFlow<()>, StoreError>,
    ) -> Result<(), StoreError> {
        // A slow scan holds only one segment, so that the space of the others can be freed.
        while let Some(segment) = self.first_reaching(next) {
            let last = segment.last_appended();
            if scan(&segment, &mut next)?.is_break() {
                break;
            }
            next = next.max(Revision { sub: last.sub + 1, ..last });
        }
        Ok(())
    }

    /// Verifies the checksums of about `bytes` from a revision on. Returns where to continue, or
    /// `None` after the last record.
    pub(super) fn verify(
        &self,
        mut next: Revision,
        mut bytes: usize,
    ) -> Result<Option<Revision>, StoreError> {
        let list = self.list();
        for segment in &list[position_of(&list, next)..] {
            let flow = segment.scan(&mut next, |stored| {
                bytes = bytes.saturating_sub(stored.bytes.len());
                Ok(if bytes == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            if flow.is_break() {
                return Ok(Some(next));
            }
            let _ =
                segment.scan_heads(&mut Revision::default(), &mut |_| ControlFlow::Continue(()))?;
        }
        Ok(None)
    }

    pub(super) fn last_revision(&self) -> Revision {
        self.list().iter().rev().find_map(|it| it.last_live()).unwrap_or_default()
    }

    pub(super) fn garbage_size(&self) -> u64 {
        self.list().iter().map(|it| it.garbage_bytes()).sum()
    }

    pub(super) fn disk_size(&self) -> u64 {
        self.list().iter().map(|it| it.lengths()).map(|it| it.records + it.index).sum()
    }
}
