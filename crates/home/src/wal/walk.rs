//! Goes through the entries and the raft state in etcd's log, in the order in which they were written.

use std::path::Path;

use prost::Message;

use super::record::{Entry, HardState, KIND_ENTRY, KIND_HARD_STATE, KIND_SNAPSHOT, Snapshot};
use super::{NextRecord, SegmentReader, WalError, list_segments, wal_dir};

/// A decoded record.
pub(super) enum Item {
    /// It replaces the entries that a former leader had written from its index on.
    Entry(Entry),
    HardState(HardState),
    Snapshot(Snapshot),
}

/// Calls `visit` for each record. Segments that end before the entry `from_index` are skipped, and so are
/// the remains of an interrupted write. `visit` returns false for an entry that is invalid or out of place.
pub(super) fn for_each_item<E: From<WalError>>(
    data: &Path,
    from_index: u64,
    mut visit: impl FnMut(Item) -> Result<bool, E>,
) -> Result<(), E> {
    let mut paths = list_segments(&wal_dir(data))?.into_iter().peekable();
    while let Some(path) = paths.next() {
        let next_first_index = paths.peek().and_then(|next| first_index(next));
        if next_first_index.is_some_and(|index| index <= from_index) {
            continue;
        }

        let mut reader = SegmentReader::open(path)?;
        let mut crc = None;
        loop {
            let (record, bytes) = match reader.next(&mut crc)? {
                NextRecord::Record { record, bytes } => (record, bytes),
                NextRecord::End => break,
                NextRecord::Unreadable(_, true) if paths.peek().is_none() => break,
                NextRecord::Unreadable(defect, _) => return Err(WalError::Damaged(defect).into()),
            };

            let item = match record.kind {
                KIND_ENTRY => Some(Message::decode(record.data).map(Item::Entry)),
                KIND_HARD_STATE => Some(Message::decode(record.data).map(Item::HardState)),
                KIND_SNAPSHOT => Some(Message::decode(record.data).map(Item::Snapshot)),
                _ => None,
            };
            let is_valid = match item {
                Some(Ok(item)) => visit(item)?,
                Some(Err(_)) => false,
                None => true,
            };
            if !is_valid {
                let what = "this entry cannot be decoded, or those before it are missing";
                return Err(WalError::Damaged(reader.defect(what)).into());
            }

            reader.offset += bytes;
        }
    }
    Ok(())
}

/// The index of a segment's first entry, from its name.
fn first_index(segment: &Path) -> Option<u64> {
    let (_, index) = segment.file_stem()?.to_str()?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}
