//! Reads records by revision: the newest from memory, and the others from a [`RecordSource`].

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::error::StoreError;
use super::garbage::ReaderPin;
use super::range::KeyRange;
use super::recent::RecentRecords;
use super::record_list::ListedRecord;
use super::revision::{Record, RecordForm, RecordHead, RecordRef, Revision};

/// Reads the records that the store no longer holds in memory.
pub trait RecordSource: Send + Sync {
    /// The record at a revision; `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if it cannot be read. A record that cannot be read is never reported as
    /// missing.
    fn get(&self, at: Revision) -> Result<Option<Record>, StoreError>;

    /// Calls `visit` for the first records of a list, in its order, until it returns [`ControlFlow::Break`].
    /// It ends before a missing record, and may end after any other.
    ///
    /// # Errors
    ///
    /// As [`RecordSource::get`].
    fn get_many(
        &self,
        revisions: &[Revision],
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        for at in revisions {
            if self.get(*at)?.is_none_or(|record| visit(record.borrowed()).is_break()) {
                break;
            }
        }
        Ok(())
    }

    /// Calls `visit` for each record from the revision `from` to the last one of the transaction
    /// `to_main_inclusive`, ascending, until `visit` returns [`ControlFlow::Break`].
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn scan(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError>;

    /// Like [`RecordSource::scan`], but the values of keys outside of a range may be left empty.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn scan_for_range(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        _range: &KeyRange,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan(from, to_main_inclusive, visit)
    }

    /// Like [`RecordSource::scan`], but a record that is in a segment is not decompressed.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn scan_as_stored(
        &self,
        from: Revision,
        to_main_inclusive: i64,
        visit: &mut dyn FnMut(RecordForm<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan(from, to_main_inclusive, &mut |record| visit(RecordForm::Plain(record)))
    }

    /// Calls `visit` for all records, ascending, until it returns [`ControlFlow::Break`]. This need
    /// not read any value.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn scan_heads(
        &self,
        visit: &mut dyn FnMut(RecordHead<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.scan(Revision::default(), i64::MAX, &mut |record| visit(record.head()))
    }
}

/// Ends a read on another thread. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    /// Makes the read fail at its next record.
    pub fn cancel(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(super) fn check(&self) -> Result<(), StoreError> {
        if self.0.load(Ordering::Relaxed) {
            return Err(StoreError::Io("the read was cancelled".to_owned()));
        }
        Ok(())
    }
}

/// The records of a store. A clone can read all that were not compacted when it was made, until it
/// keeps too many of them: then it fails with [`StoreError::ReadTooSlow`].
#[derive(Clone)]
pub struct Records {
    source: Arc<dyn RecordSource>,
    /// The newest records, ascending. Among them are all that `source` may not have yet.
    pub(super) in_memory: RecentRecords,
    /// While a clone holds this, the store deletes nothing that later compactions have removed.
    pub(super) pin: ReaderPin,
    pub(super) cancellation: Cancellation,
}

impl Records {
    pub(super) fn new(source: Arc<dyn RecordSource>) -> Records {
        Records {
            source,
            in_memory: RecentRecords::default(),
            pin: ReaderPin::default(),
            cancellation: Cancellation::default(),
        }
    }

    /// The record at a revision, which the key index has to know.
    ///
    /// # Errors
    ///
    /// [`StoreError`], also if the record is missing.
    pub fn read(&self, at: Revision) -> Result<Record, StoreError> {
        self.cancellation.check()?;
        if self.is_in_memory(at)
            && let Some(found) =
                self.in_memory.starting_at(at).next().filter(|it| it.borrowed().revision == at)
        {
            return Ok(found.to_record());
        }
        let missing = || StoreError::Damaged(format!("revision {}.{} is missing", at.main, at.sub));
        let record = self.source.get(at)?;
        self.pin.check()?;
        record.ok_or_else(missing)
    }

    /// Calls `visit` for the first records of a list, until it returns [`ControlFlow::Break`] at the latest. Returns
    /// their number, which is 0 only for an empty list.
    ///
    /// # Errors
    ///
    /// As [`Records::read`]. What was visited must not be used then.
    pub fn read_some(
        &self,
        revisions: &[Revision],
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<usize, StoreError> {
        let stored = revisions.iter().take_while(|at| !self.is_in_memory(**at)).count();
        let mut visited = 0;
        if stored > 1 {
            self.source.get_many(&revisions[..stored], &mut |record| {
                visited += 1;
                visit(record)
            })?;
            self.check()?;
        }

        if let (0, Some(first)) = (visited, revisions.first()) {
            let _ = visit(self.read(*first)?.borrowed());
            visited = 1;
        }
        Ok(visited)
    }

    /// Fails if the reader has to end.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.cancellation.check().and_then(|()| self.pin.check())
    }

    /// Whether all records from this revision on are in memory.
    pub(super) fn is_in_memory(&self, at: Revision) -> bool {
        self.in_memory.first_revision().is_some_and(|first| first <= at)
    }

    /// Like [`RecordSource::scan_for_range`]. It may also visit compacted records.
    pub(super) fn scan(
        &self,
        from: Revision,
        to: i64,
        range: &KeyRange,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut flow = ControlFlow::Continue(());
        if !self.is_in_memory(from) {
            self.source.scan_for_range(from, to, range, &mut |record| {
                self.check_source_is_needed(record.revision)?;
                flow = visit(record);
                flow
            })?;
        }
        self.finish_scan(flow, from, to, visit)
    }

    /// Like [`RecordSource::scan_as_stored`]. It may also visit compacted records.
    pub(super) fn scan_as_stored(
        &self,
        from: Revision,
        to: i64,
        visit: &mut dyn FnMut(RecordForm<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut flow = ControlFlow::Continue(());
        if !self.is_in_memory(from) {
            self.source.scan_as_stored(from, to, &mut |record| {
                self.check_source_is_needed(record.head().revision)?;
                flow = visit(record);
                flow
            })?;
        }
        self.finish_scan(flow, from, to, &mut |record| visit(RecordForm::Plain(record)))
    }

    /// Like [`RecordSource::scan_heads`], up to the transaction `to`. It may also visit compacted
    /// records.
    pub(super) fn scan_heads(
        &self,
        to: i64,
        visit: &mut dyn FnMut(RecordHead<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut flow = ControlFlow::Continue(());
        self.source.scan_heads(&mut |head| {
            self.check_source_is_needed(head.revision)?;
            flow = if head.revision.main <= to { visit(head) } else { ControlFlow::Break(()) };
            flow
        })?;
        self.finish_scan(flow, Revision::default(), to, &mut |record| visit(record.head()))
    }

    fn check_source_is_needed(&self, at: Revision) -> ControlFlow<()> {
        if self.is_in_memory(at) || self.check().is_err() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Visits the records in memory, unless `flow` says that the visitor has ended the scan.
    fn finish_scan(
        &self,
        flow: ControlFlow<()>,
        from: Revision,
        to: i64,
        visit: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.check()?;
        if flow.is_continue() {
            let rest = self.in_memory.starting_at(from).map(ListedRecord::borrowed);
            let _ = rest.take_while(|it| it.revision.main <= to).try_for_each(visit);
        }
        Ok(())
    }
}

impl std::fmt::Debug for Records {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Records").field("in_memory", &self.in_memory.len()).finish_non_exhaustive()
    }
}
