//! The entries of the log, its options, and what it reports about itself.

use bytes::Bytes;
use quorate_types::{ClusterId, Incarnation, MemberId};

use super::LogDefect;
use crate::limits::Limit;

/// The member that writes a log, as recorded at the beginning of each segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberIds {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member.
    pub member: MemberId,
    /// A random number that was drawn when this data was created. It distinguishes the data from
    /// other data with the same IDs, such as the member's data before its disk was emptied.
    pub incarnation: Incarnation,
}

/// The term and index of an entry. If two logs have an entry with the same position, all entries
/// before it are the same, too (Raft thesis §3.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryPosition {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// One raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The entry's index: one more than that of the entry before.
    pub index: u64,
    /// The type of the payload. The log stores it without interpreting it.
    pub kind: u8,
    /// The payload, at most [`Entry::MAX_PAYLOAD_BYTES`] long. The log keeps it in memory for a
    /// while, so it must not be a slice of a network buffer: the whole buffer would stay in memory.
    pub payload: Bytes,
}

impl Entry {
    /// The maximum length of a payload. It is far above any reasonable `--max-request-bytes`.
    pub const MAX_PAYLOAD_BYTES: usize = 64 << 20;

    /// The entry's term and index.
    pub fn position(&self) -> EntryPosition {
        EntryPosition { term: self.term, index: self.index }
    }
}

/// The sizes and limits of a log. The defaults were the fastest in measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// The maximum length of a segment. A record that would exceed it is written to a new segment.
    pub segment_bytes: u64,
    /// How far the segment is filled with zeros after the last record. This makes an fdatasync
    /// faster: it has no metadata to write if the blocks are allocated and the length of the file
    /// stays the same.
    pub zeroed_ahead_bytes: u64,
    /// The maximum total size of the newest entries that are kept in memory. Older ones are read
    /// from disk.
    pub memory_bytes: usize,
    /// The maximum number of the newest entries that are kept in memory.
    pub memory_entries: usize,
    /// The maximum total length of requests that wait for the writer. Further requests wait for
    /// room in the queue.
    pub queue_bytes: u32,
    /// After this many bytes of requests, the writer calls fdatasync before it takes further ones.
    /// The last request may exceed the limit.
    pub group_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> Self {
        let segment_bytes = Limit::LogSegmentBytes.get() as u64;
        LogOptions {
            segment_bytes,
            zeroed_ahead_bytes: (segment_bytes / 4).min(1 << 20),
            memory_bytes: Limit::LogCacheBytes.get(),
            memory_entries: 10_000,
            queue_bytes: u32::try_from(Limit::LogQueueBytes.get()).unwrap_or(u32::MAX),
            group_bytes: Limit::LogGroupBytes.get(),
        }
    }
}

impl LogOptions {
    /// The defaults, with segments and zeros that are up to a sixteenth shorter, by an amount that follows from
    /// the member's data.
    ///
    /// All members log the same entries. With the same sizes they would all begin a segment at the same entry, and
    /// that write would wait for it. Out of step, the others are a quorum meanwhile.
    pub fn for_member(ids: MemberIds) -> LogOptions {
        let defaults = LogOptions::default();
        let share = u64::from(crc32c::crc32c(&ids.incarnation.0.to_le_bytes()) % 256);
        let shortened = |bytes: u64| bytes - bytes / 16 * share / 256;

        LogOptions {
            segment_bytes: shortened(defaults.segment_bytes),
            zeroed_ahead_bytes: shortened(defaults.zeroed_ahead_bytes),
            ..defaults
        }
    }
}

/// The first and the last index of the log, and how far it is purged and committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogBounds {
    /// The index of the first entry that can be read. It equals `next` if there is none.
    pub first: u64,
    /// The index that the next entry must have.
    pub next: u64,
    /// The position of the last entry, or the last purged position if no entry follows it.
    pub last: Option<EntryPosition>,
    /// The position up to which all entries were purged.
    pub purged: Option<EntryPosition>,
    /// The last saved commit position.
    pub committed: Option<EntryPosition>,
}

impl LogBounds {
    /// The number of entries that can be read.
    pub fn count(&self) -> u64 {
        self.next.saturating_sub(self.first)
    }
}

/// The state of a log that was just opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The member that writes the log.
    pub ids: MemberIds,
    /// The last saved vote, as it was passed to [`Log::save_vote`](super::Log::save_vote).
    pub vote: Option<Bytes>,
    /// The log's bounds. The entries are read with [`Log::read`](super::Log::read), so that opening
    /// a long log does not need memory for all of them.
    pub bounds: LogBounds,
    /// Where the last write had been interrupted, if it had. Its remains were removed; nothing in
    /// it was acknowledged.
    pub repaired: Option<LogDefect>,
}

/// Counters of the writer since the log was opened, and the log's current size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// The number of fdatasyncs for groups of requests.
    pub syncs: u64,
    /// The number of requests that were completed.
    pub requests: u64,
    /// The bytes of written records, without the zeros after them.
    pub bytes: u64,
    /// The current number of segments.
    pub segments: usize,
    /// The current number of entries in memory.
    pub cached_entries: usize,
}

/// The result of reading a whole log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogReport {
    /// The member that writes the log.
    pub ids: MemberIds,
    /// The number of segments.
    pub segments: usize,
    /// The length of all readable records in bytes. The files are larger because zeros follow the
    /// records.
    pub bytes: u64,
    /// The number of readable records.
    pub records: u64,
    /// The last saved vote, as it was passed to [`Log::save_vote`](super::Log::save_vote).
    pub vote: Option<Bytes>,
    /// The log's bounds, as far as the log could be read.
    pub bounds: LogBounds,
    /// Where the last write was interrupted, if it was. [`Log::open`](super::Log::open) removes its
    /// remains. No acknowledged entry is lost, because an interrupted write was never acknowledged.
    pub torn_tail: Option<LogDefect>,
    /// Where the log is damaged, if it is. Acknowledged entries from this record on may be lost.
    pub damage: Option<LogDefect>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_segments_of_members_differ_by_up_to_a_sixteenth() {
        let segment_bytes = |number| {
            let incarnation = Incarnation(number);
            let ids = MemberIds { cluster: ClusterId(1), member: MemberId(1), incarnation };
            LogOptions::for_member(ids).segment_bytes
        };
        let sizes: BTreeSet<_> = (0..2000).map(segment_bytes).collect();

        let largest = LogOptions::default().segment_bytes;
        assert!(sizes.len() > 200, "{}", sizes.len());
        assert!(sizes.iter().all(|bytes| (largest / 16 * 15..=largest).contains(bytes)));
    }
}
