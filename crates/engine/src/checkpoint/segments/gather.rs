//! Reads the records of a list together. They are asked for in the order of their keys, but read in the order of the
//! files, so those that lie close to each other share a system call.

use std::ops::Range;
use std::sync::Arc;

use super::segment::Segment;
use super::{Segments, position_of};
use crate::limits::Limit;
use crate::mvcc::{RecordRef, Revision, StoreError};

/// Records as they are stored, in the order in which they were asked for.
pub(in crate::checkpoint) struct Gathered {
    segments: Arc<[Arc<Segment>]>,
    places: Vec<Place>,
    bytes: Vec<u8>,
}

struct Place {
    revision: Revision,
    /// The position of its segment.
    segment: usize,
    in_file: Range<u32>,
    /// Where it begins in [`Gathered::bytes`].
    gathered_at: usize,
}

impl Segments {
    /// Reads the first records of a list: up to one that is missing, or to the one that reaches [`Limit::TransferBytes`].
    pub(in crate::checkpoint) fn gather(
        &self,
        revisions: impl Iterator<Item = Revision>,
    ) -> Result<Gathered, StoreError> {
        let segments = self.list();
        let (mut places, mut total_bytes) = (Vec::new(), 0);
        for revision in revisions {
            let segment = position_of(&segments, revision);
            let Some(in_file) = segments.get(segment).and_then(|found| found.span_of(revision))
            else {
                break;
            };

            total_bytes += in_file.len();
            places.push(Place { revision, segment, in_file, gathered_at: 0 });
            if Limit::TransferBytes.is_reached_by(total_bytes) {
                break;
            }
        }

        let mut in_file_order: Vec<&mut Place> = places.iter_mut().collect();
        in_file_order.sort_unstable_by_key(|place| (place.segment, place.in_file.start));

        let mut bytes = Vec::with_capacity(total_bytes);
        for neighbours in
            in_file_order.chunk_by_mut(|earlier, later| earlier.is_close_before(later))
        {
            let span = neighbours[0].in_file.start..neighbours[neighbours.len() - 1].in_file.end;
            let read = segments[neighbours[0].segment].read_span(span.clone())?;
            for place in neighbours {
                place.gathered_at = bytes.len();
                bytes.extend_from_slice(
                    &read[(place.in_file.start - span.start) as usize..][..place.in_file.len()],
                );
            }
        }
        Ok(Gathered { segments, places, bytes })
    }
}

impl Place {
    /// Whether one read should cover both. No read crosses a multiple of [`Limit::TransferBytes`] for that, which
    /// limits its length.
    fn is_close_before(&self, later: &Place) -> bool {
        let piece_of = |place: &Place| {
            (place.segment, place.in_file.start as usize / Limit::TransferBytes.get())
        };
        let gap = later.in_file.start.saturating_sub(self.in_file.end) as usize;
        piece_of(self) == piece_of(later) && !Limit::SkippedBytes.is_exceeded_by(gap)
    }
}

impl Gathered {
    /// Verifies the record at a position of the list, and decompresses its value into `value`. `None` if it was not read.
    pub(in crate::checkpoint) fn record<'a>(
        &'a self,
        position: usize,
        value: &'a mut Vec<u8>,
    ) -> Result<Option<RecordRef<'a>>, StoreError> {
        let Some(place) = self.places.get(position) else { return Ok(None) };
        let segment = &self.segments[place.segment];
        let stored = segment
            .decode(place.revision, &self.bytes[place.gathered_at..][..place.in_file.len()])?;

        value.clear();
        segment.read_value(&stored, value)?;
        Ok(Some(stored.head.with_value(value)))
    }
}
