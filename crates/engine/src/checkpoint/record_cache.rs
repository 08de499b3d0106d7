//! Caches decoded records that were read recently. This saves a system call for each.
//!
//! A cached record is never out of date: records do not change, and after a record is removed,
//! nothing refers to its revision any more.

use crate::limits::Limit;
use crate::mvcc::{Record, RecordRef, Revision};
use crate::platform::locks::Mutex;

/// The number of slots, each for one record. Many revisions share a slot, and the record that was
/// read last replaces the others.
const SLOT_COUNT: usize = 1 << 14;

/// A cache of decoded records that were read twice recently. Most records of a list are read only
/// once, and caching them would take a quarter of its time.
#[derive(Debug)]
pub(super) struct RecordCache(Mutex<Vec<Slot>>);

#[derive(Debug, Default)]
struct Slot {
    /// The record that was read last, which is `record` if there is one.
    revision: Revision,
    record: Option<Box<Record>>,
}

impl RecordCache {
    pub(super) fn new() -> RecordCache {
        RecordCache(Mutex::new(Vec::new()))
    }

    /// The record with this revision, if it is cached.
    pub(super) fn get(&self, at: Revision) -> Option<Record> {
        let slots = self.0.lock();
        slots.get(slot_of(at)).filter(|it| it.revision == at)?.record.as_deref().cloned()
    }

    /// Removes the record with this revision, because it is removed now.
    pub(super) fn remove(&self, at: Revision) {
        if let Some(slot) = self.0.lock().get_mut(slot_of(at)).filter(|it| it.revision == at) {
            slot.record = None;
        }
    }

    /// Notes that a record was read, in place of the one in the same slot.
    pub(super) fn insert(&self, record: &RecordRef<'_>) {
        if Limit::CachedRecordBytes.is_exceeded_by(record.key.len() + record.value.len()) {
            return;
        }
        let mut slots = self.0.lock();
        if slots.is_empty() {
            // Allocated on first use, so that a member without readers needs no memory for it.
            slots.resize_with(SLOT_COUNT, Slot::default);
        }
        let (slot, revision) = (&mut slots[slot_of(record.revision)], record.revision);
        let record = (slot.revision == revision).then(|| Box::new(record.to_record()));
        *slot = Slot { revision, record };
    }
}

/// The slot of a revision. Records with consecutive revisions, and those of one transaction, have
/// different slots.
fn slot_of(at: Revision) -> usize {
    let key = at.main.wrapping_add(at.sub).cast_unsigned();
    usize::try_from(key % SLOT_COUNT as u64).unwrap_or(0) // always less than SLOT_COUNT
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_io::proto::mvccpb::KeyValue;

    use super::*;

    fn record(main: i64, size: usize) -> Record {
        let value = Bytes::from(vec![b'v'; size]);
        let kv = KeyValue { key: "k".into(), value, mod_revision: main, ..KeyValue::default() };
        Record { revision: Revision { main, sub: 0 }, kv, tombstone: false }
    }

    #[test]
    fn a_record_that_was_read_twice_is_found_until_another_takes_its_slot() {
        let cache = RecordCache::new();
        let (first, next, large) =
            (record(7, 9), record(8, 9), record(9, Limit::CachedRecordBytes.get()));
        let same_slot = record(7 + i64::try_from(SLOT_COUNT).unwrap(), 9);
        assert_eq!(cache.get(first.revision), None);
        cache.insert(&first.borrowed());
        assert_eq!(cache.get(first.revision), None);
        for record in [&first, &next, &next, &large, &large] {
            cache.insert(&record.borrowed());
        }
        assert_eq!(cache.get(first.revision), Some(first.clone()));
        assert_eq!(cache.get(next.revision), Some(next));
        assert_eq!(cache.get(large.revision), None);
        cache.insert(&same_slot.borrowed());
        cache.insert(&same_slot.borrowed());
        assert_eq!(cache.get(first.revision), None);
        assert_eq!(cache.get(same_slot.revision), Some(same_slot.clone()));
        cache.remove(first.revision);
        assert_eq!(cache.get(same_slot.revision), Some(same_slot.clone()));
        cache.remove(same_slot.revision);
        assert_eq!(cache.get(same_slot.revision), None);
    }
}
