//! Reads the history of a key range in chunks, for watches that have not received it yet.

use std::ops::ControlFlow;

use super::error::{ReadError, StoreError};
use super::range::KeyRange;
use super::revision::{Record, RecordRef, Revision};
use super::view::{Change, KeyReader, StoreView};
use crate::limits::Limit;

/// The choice between the index and a scan looks at this fraction of what either of them would read.
const SAMPLE_DIVISOR: usize = 16;

/// How much one call of [`StoreView::read_history`] reads. It stops at the first limit that it reaches,
/// but never within a transaction, so the last transaction may exceed the limits. It is left out if the
/// chunk would then be more than twice as large as a limit allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryLimits {
    /// The number of changes of the range.
    pub changes: usize,
    /// The size of these changes in bytes, as [`Record::size`] counts them.
    pub bytes: u64,
    /// The number of records that are scanned, whether they belong to the range or not.
    pub scanned_records: usize,
}

impl StoreView {
    /// Whether the history from a revision on is in memory, so that reading it takes little time.
    pub fn is_history_in_memory(&self, from: i64) -> bool {
        from > self.revision || self.records.is_in_memory(Revision::first_of(from))
    }

    /// The changes of a range from a revision on, oldest first, and the revision from which the
    /// next call has to continue. If no changes are left, that is the one after the current
    /// revision. If it is `from`, that transaction is too large, and needs [`StoreView::visit_changes`].
    ///
    /// The number of records that are read depends on `limits` alone, not on the size of the range
    /// or the store, because many watches may read history at the same time.
    ///
    /// # Errors
    ///
    /// [`ReadError::Compacted`] if `from` is older than the compacted revision, and
    /// [`ReadError::Store`] if the records cannot be read.
    pub fn read_history(
        &self,
        from: i64,
        range: &KeyRange,
        limits: HistoryLimits,
    ) -> Result<(Vec<Change>, i64), ReadError> {
        if from < self.compacted() {
            return Err(ReadError::Compacted);
        }
        let end = self.revision + 1;
        if from >= end {
            return Ok((Vec::new(), from));
        }
        let mut chunk = HistoryChunk {
            limits,
            changes: Vec::new(),
            bytes: 0,
            scanned_records: 0,
            last: 0,
            next: end,
        };
        if let Some(revisions) = self.find_changes_in_index(from, range, limits)? {
            // The index may be ahead of this view; see `Store::adopt_index`.
            for at in revisions.into_iter().take_while(|it| it.main < end) {
                if chunk.finish_if_full(at.main) {
                    return Ok((chunk.changes, chunk.next));
                }
                chunk.add(self.records.read(at)?);
                if chunk.finish_if_overfull() {
                    return Ok((chunk.changes, chunk.next));
                }
            }
            // The index may have left out changes beyond the limit. They are later than the last
            // transaction that it returned.
            let last = chunk.changes.last().map_or(0, |it| it.record.revision.main);
            let is_complete = chunk.changes.len() < limits.changes;
            return Ok((chunk.changes, if is_complete { end } else { last + 1 }));
        }
        self.records.scan(Revision::first_of(from), self.revision, range, &mut |record| {
            if chunk.finish_if_full(record.revision.main) {
                return ControlFlow::Break(());
            }
            chunk.scanned_records += 1;
            chunk.last = record.revision.main;
            if self.is_change_of(range, &record) {
                chunk.add(record.to_record());
            }
            if chunk.finish_if_overfull() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        Ok((chunk.changes, chunk.next))
    }

    /// The revisions for the next chunk, or `None` if scanning the records is cheaper.
    fn find_changes_in_index(
        &self,
        from: i64,
        range: &KeyRange,
        limits: HistoryLimits,
    ) -> Result<Option<Vec<Revision>>, StoreError> {
        if self.is_history_in_memory(from) {
            return Ok(None);
        }
        let find = |max_keys| self.index.changed_revisions(range, from, limits.changes, max_keys);
        let max_keys = Limit::KeysReadByIndex.get();
        if let Some(revisions) = find(max_keys.div_ceil(SAMPLE_DIVISOR)) {
            return Ok(Some(revisions));
        }
        // The search visits all changed keys again for each chunk, which may have room for only a few values.
        Ok(if self.is_worth_scanning(from, range, limits)? { None } else { find(max_keys) })
    }

    /// Whether at least half of the first records from a revision on belong to a range.
    fn is_worth_scanning(
        &self,
        from: i64,
        range: &KeyRange,
        limits: HistoryLimits,
    ) -> Result<bool, StoreError> {
        let (mut records, mut matches, mut bytes) = (0, 0, 0);
        self.records.scan_as_stored(Revision::first_of(from), self.revision, &mut |record| {
            let head = record.head();
            records += 1;
            matches += usize::from(range.contains(head.key));
            bytes += head.key.len() + head.value_bytes;
            let is_enough = records * SAMPLE_DIVISOR >= limits.changes
                || (bytes * SAMPLE_DIVISOR) as u64 >= limits.bytes;
            if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(2 * matches >= records)
    }

    /// Calls `visit` for the changes of a range in one transaction, beginning with the change `from`,
    /// while it returns true.
    ///
    /// # Errors
    ///
    /// As [`StoreView::read_history`], and that of `visit`.
    pub fn visit_changes(
        &self,
        from: Revision,
        range: &KeyRange,
        mut visit: impl FnMut(RecordRef<'_>) -> Result<bool, StoreError>,
    ) -> Result<(), ReadError> {
        let mut goes_on = Ok(true);
        self.records.scan(from, self.resolve_revision(from.main)?, range, &mut |record| {
            if self.is_change_of(range, &record) {
                goes_on = visit(record);
            }
            if goes_on == Ok(true) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(goes_on.map(drop)?)
    }

    /// Of the compacted revision itself, only the last change of each key is kept. Later revisions
    /// are complete.
    fn is_change_of(&self, range: &KeyRange, record: &RecordRef<'_>) -> bool {
        range.contains(record.key)
            && (record.revision.main > self.compacted()
                || self.index.contains(record.key, record.revision))
    }
}

/// What a call of [`StoreView::read_history`] has read so far.
struct HistoryChunk {
    limits: HistoryLimits,
    changes: Vec<Change>,
    bytes: u64,
    scanned_records: usize,
    /// The revision of the last transaction that was read; 0 before the first.
    last: i64,
    /// The revision from which the next call has to continue.
    next: i64,
}

impl HistoryChunk {
    fn add(&mut self, record: Record) {
        self.bytes += record.size();
        self.last = record.revision.main;
        self.changes.push(Change { record });
    }

    /// Ends the chunk before its last transaction if that is too large, and returns whether it is.
    fn finish_if_overfull(&mut self) -> bool {
        let is_overfull = self.changes.len().div_ceil(2) > self.limits.changes
            || self.bytes.div_ceil(2) > self.limits.bytes
            || self.scanned_records.div_ceil(2) > self.limits.scanned_records;
        if is_overfull {
            self.changes.retain(|it| it.record.revision.main < self.last);
            self.next = self.last;
        }
        is_overfull
    }

    /// Ends the chunk before the transaction `main` if a limit is reached, and returns whether it
    /// is. The transaction that was read last is completed first.
    fn finish_if_full(&mut self, main: i64) -> bool {
        let is_full = main > self.last
            && (self.changes.len() >= self.limits.changes
                || self.bytes >= self.limits.bytes
                || self.scanned_records >= self.limits.scanned_records);
        if is_full {
            self.next = main;
        }
        is_full
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::mvcc::{RecordSource, Store};

    /// The records that are no longer in the store's memory.
    #[derive(Default)]
    struct Storage(Mutex<Vec<Record>>);

    impl RecordSource for Storage {
        fn get(&self, at: Revision) -> Result<Option<Record>, StoreError> {
            Ok(self.0.lock().iter().find(|it| it.revision == at).cloned())
        }

        fn scan(
            &self,
            from: Revision,
            to: i64,
            visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
        ) -> Result<(), StoreError> {
            for record in self.0.lock().iter() {
                let is_in = record.revision >= from && record.revision.main <= to;
                if is_in && visit(record.borrowed()).is_break() {
                    break;
                }
            }
            Ok(())
        }
    }

    #[test]
    fn the_index_is_searched_only_for_few_keys_or_if_most_changes_are_of_other_ranges() {
        let max_keys = Limit::KeysReadByIndex.get();
        let few_keys = max_keys.div_ceil(SAMPLE_DIVISOR);
        let limits = HistoryLimits { changes: 160, bytes: 1 << 20, scanned_records: 800 };
        for (keys, changes_in_ten, is_searched) in [
            (few_keys, 10, true),
            (few_keys + 1, 10, false),
            (max_keys, 5, false),
            (max_keys, 4, true),
            (max_keys + 1, 4, false),
        ] {
            let storage = Arc::new(Storage::default());
            let mut store = Store::new(Arc::clone(&storage) as Arc<dyn RecordSource>);
            let mut watched = (0..keys).cycle();
            for n in 0..3 * max_keys {
                let key = (n % 10 < changes_in_ten).then(|| watched.next()).flatten();
                let mut txn = store.begin_txn();
                txn.put(key.map_or("a".to_owned(), |it| format!("k{it}")).as_bytes(), b"", 0)
                    .unwrap();
                txn.commit();
            }
            *storage.0.lock() = store.take_new_records().to_records();
            store.mark_written(store.revision(), 0);
            let found = store.find_changes_in_index(2, &KeyRange::From("k".into()), limits);
            assert_eq!(
                found.unwrap().is_some(),
                is_searched,
                "{keys} keys, {changes_in_ten} in ten"
            );
        }
    }

    /// Reads history in chunks of different sizes, for ranges with few keys and with many, partly
    /// from memory and partly from storage. Each change comes once and in order.
    #[test]
    fn chunks_of_history_contain_each_change_once_and_in_order() {
        let storage = Arc::new(Storage::default());
        let mut store = Store::new(Arc::clone(&storage) as Arc<dyn RecordSource>);
        for n in 0..3000_u32 {
            let mut txn = store.begin_txn();
            for key in [n * 7919 % 2000, n % 5] {
                txn.put(format!("k{key:04}").as_bytes(), &n.to_le_bytes(), 0).unwrap();
            }
            if n % 10 == 3 {
                let key = format!("k{:04}", n * 31 % 2000);
                txn.delete(&KeyRange::One(key.into()));
            }
            txn.commit();
            if n == 1500 {
                *storage.0.lock() = store.take_new_records().to_records();
                store.mark_written(1200, 0);
            }
        }
        store.compact(700).unwrap();
        let span = |from: &str, to: &str| KeyRange::Span {
            from: from.to_owned().into(),
            to: to.to_owned().into(),
        };
        let ranges = [
            span("k", "l"),
            span("k0003", "k1999"),
            span("k01", "k02"),
            KeyRange::One("k0004".into()),
        ];
        for range in ranges {
            let all_changes = store.changes(700, i64::MAX - 1, &range, 0).unwrap().0;
            assert!(all_changes.len() > 100);
            for (changes, bytes, scanned_records) in
                [(1, u64::MAX, 9999), (9999, 1, 9999), (9999, u64::MAX, 10), (50, 2000, 300)]
            {
                let limits = HistoryLimits { changes, bytes, scanned_records };
                let (mut from, mut read_changes) = (700, Vec::new());
                while from <= store.revision() {
                    let (mut chunk, mut next) = store.read_history(from, &range, limits).unwrap();
                    if next == from {
                        let add = |it: RecordRef<'_>| {
                            chunk.push(Change { record: it.to_record() });
                            Ok(true)
                        };
                        store.visit_changes(Revision::first_of(from), &range, add).unwrap();
                        next += 1;
                    }
                    assert!(next > from && chunk.len() <= changes.saturating_add(3));
                    let is_within = |it: &Change| (from..next).contains(&it.record.revision.main);
                    assert!(chunk.iter().all(is_within));
                    read_changes.extend(chunk);
                    from = next;
                }
                assert_eq!(from, store.revision() + 1);
                assert!(read_changes == all_changes, "{range:?} {limits:?}");
            }
            let limits = HistoryLimits { changes: 1, bytes: 1, scanned_records: 1 };
            let none = store.read_history(699, &range, limits);
            assert_eq!(none, Err(ReadError::Compacted));
        }
    }
}
