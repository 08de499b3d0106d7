//! A sparse index of the entries on disk. It has the location of only some entries; the others are
//! found by reading on from the last one before them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::segment::Segment;
use crate::limits::Limit;

/// Where an entry is on disk. All entries up to the next one in the index follow in the same
/// segment. Records of other kinds, such as votes, can be between them.
#[derive(Clone, Debug)]
pub(super) struct EntryLocation {
    pub(super) index: u64,
    pub(super) segment: Arc<Segment>,
    pub(super) offset: u64,
}

impl EntryLocation {
    /// The distance in bytes from the log's very beginning. Each earlier segment counts as full,
    /// which it is but for less than one record.
    fn position(&self, segment_bytes: u64) -> u64 {
        self.segment.header.sequence.saturating_mul(segment_bytes).saturating_add(self.offset)
    }
}

/// Chooses which entries are added to the sparse index.
#[derive(Debug)]
pub(super) struct LocationSampler {
    is_next_selected: bool,
    bytes_since_last: u64,
}

impl LocationSampler {
    pub(super) fn new() -> LocationSampler {
        LocationSampler { is_next_selected: true, bytes_since_last: 0 }
    }

    /// Requires that the next entry is added to the index, because it cannot be found by reading on
    /// from the last one: it is in another segment, or follows a truncation or a purge.
    pub(super) fn select_next_entry(&mut self) {
        self.is_next_selected = true;
    }

    /// Counts an entry of `size` bytes, and returns whether it has to be added to the index.
    pub(super) fn should_add_location(&mut self, size: u64) -> bool {
        let is_due = self.bytes_since_last >= Limit::LogLocationBytes.get() as u64;
        let is_selected = self.is_next_selected || Limit::LogLocationBytes.count_path(is_due);
        if is_selected {
            self.bytes_since_last = 0;
        }
        self.is_next_selected = false;
        self.bytes_since_last += size;
        is_selected
    }
}

/// The locations, ascending by entry index. From them, every entry on disk can be found.
#[derive(Debug, Default)]
pub(super) struct SparseIndex(VecDeque<EntryLocation>);

impl SparseIndex {
    pub(super) fn push(&mut self, location: EntryLocation) {
        self.0.push_back(location);
    }

    /// Removes the locations of entries from `index` on, which were truncated.
    pub(super) fn truncate_from(&mut self, index: u64) {
        while self.0.back().is_some_and(|location| location.index >= index) {
            self.0.pop_back();
        }
    }

    /// Removes the locations that are only needed to find purged entries, whose index is below
    /// `first`. `next` is the index after the last entry on disk.
    pub(super) fn remove_below(&mut self, first: u64, next: u64) {
        let is_obsolete = |locations: &VecDeque<EntryLocation>| {
            let end = locations.get(1).map_or(next, |location| location.index);
            !locations.is_empty() && end <= first
        };
        while is_obsolete(&self.0) {
            self.0.pop_front();
        }
    }

    /// The sequence number of the segment that has the oldest entry; `None` if there is no entry.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.0.front().map(|location| location.segment.header.sequence)
    }

    /// The bytes between the location from which an entry is found and the last location.
    pub(super) fn bytes_from(&self, index: u64, segment_bytes: u64) -> u64 {
        let start = self.0.partition_point(|location| location.index <= index).saturating_sub(1);
        let (Some(start), Some(end)) = (self.0.get(start), self.0.back()) else { return 0 };
        end.position(segment_bytes).saturating_sub(start.position(segment_bytes))
    }

    /// The lowest index for which [`SparseIndex::bytes_from`] is at most `bytes`; `None` if there
    /// is no entry.
    pub(super) fn first_index_within(&self, bytes: u64, segment_bytes: u64) -> Option<u64> {
        let from = self.0.back()?.position(segment_bytes).saturating_sub(bytes);
        let start = self.0.partition_point(|location| location.position(segment_bytes) < from);
        self.0.get(start).map(|location| location.index)
    }

    /// Returns the locations from which the entries `from..to` have to be read, at most `limit`.
    /// With each location comes the index of the entry at which the next location takes over.
    pub(super) fn locations_for(
        &self,
        from: u64,
        to: u64,
        limit: usize,
    ) -> Vec<(EntryLocation, u64)> {
        let start = self.0.partition_point(|location| location.index <= from).saturating_sub(1);
        let locations =
            self.0.iter().skip(start).take_while(|location| location.index < to).take(limit);
        locations
            .enumerate()
            .map(|(n, location)| {
                let end = self.0.get(start + n + 1).map_or(to, |next| next.index.min(to));
                (location.clone(), end)
            })
            .collect()
    }
}
