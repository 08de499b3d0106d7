//! Reads the keys of a store, either under its lock or from a copy that later writes do not change.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_io::proto::mvccpb::KeyValue;
use quorate_io::proto::quoratepb::Amounts;

use super::error::{ReadError, StoreError};
use super::index::{KeyIndex, Summary};
use super::range::{Direction, KeyRange};
use super::records::{Cancellation, Records};
use super::revision::{Record, RecordHead, RecordRef, Revision};

/// The answer to a range read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RangeResult {
    /// The key-value pairs, ascending by key; at most as many as the limit allows.
    pub kvs: Vec<KeyValue>,
    /// How many keys the range has, whatever the limit.
    pub count: i64,
    /// The store's current revision.
    pub revision: i64,
}

/// One change of one key, as it is reported to watches.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The record of the change, with the key-value pair after it.
    pub record: Record,
}

/// Something from which keys can be read: a store, or a transaction with its own writes.
pub trait KeyReader {
    /// The revision that a read reports as the current one.
    fn current_revision(&self) -> i64;

    /// The revision that a request for `at` reads: the current one if `at` is 0 or less.
    ///
    /// # Errors
    ///
    /// [`ReadError::Compacted`], [`ReadError::Future`].
    fn resolve_revision(&self, at: i64) -> Result<i64, ReadError>;

    /// How many keys of a range exist at a resolved revision.
    fn count(&self, range: &KeyRange, at: i64) -> usize;

    /// Calls `visit` for the keys of a range that exist at a resolved revision. No value is read.
    fn visit_keys<'a, B>(
        &'a self,
        range: &KeyRange,
        at: i64,
        direction: Direction,
        visit: impl FnMut(RecordHead<'a>) -> ControlFlow<B>,
    ) -> ControlFlow<B>;

    /// The pair of a key that was visited, with its value.
    ///
    /// # Errors
    ///
    /// [`StoreError`].
    fn read_kv(&self, at: Revision) -> Result<KeyValue, StoreError>;
}

/// The part of a [`Store`](super::Store) that readers need.
#[derive(Clone, Debug)]
pub struct StoreView {
    pub(super) index: KeyIndex,
    pub(super) records: Records,
    pub(super) revision: i64,
}

impl StoreView {
    /// A copy for another thread. Its cost does not depend on the number of keys, but writes have to
    /// copy the parts of the index that it shares, so it should not be kept for long.
    #[must_use]
    pub fn detach(&self, cancellation: Cancellation) -> StoreView {
        let mut records = self.records.clone();
        records.cancellation = cancellation;
        StoreView { index: self.index.clone(), records, revision: self.revision }
    }

    /// The records, from which values can be read later.
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// The last put or deletion of a key up to a revision that is not compacted.
    pub fn last_change(&self, key: &[u8], at: i64) -> Option<Revision> {
        self.index.last_change(key, at)
    }

    /// The size of a range, in logarithmic time.
    pub fn summary(&self, range: &KeyRange) -> Summary {
        self.index.summary(range)
    }

    /// Calls `visit` for each key with this prefix, ascending, with what its records take in the quota.
    /// Deleted keys that still have history are among them. The changes after the revision
    /// `writes_after` count as writes. No value is read.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the read was cancelled.
    pub fn visit_amounts(
        &self,
        prefix: &Bytes,
        writes_after: i64,
        visit: &mut dyn FnMut(&[u8], Amounts),
    ) -> Result<(), StoreError> {
        let (range, cancellation) = (KeyRange::From(prefix.clone()), &self.records.cancellation);
        let _ = self.index.visit_amounts(&range, writes_after, |key, amounts| {
            if !key.starts_with(prefix) || cancellation.check().is_err() {
                return ControlFlow::Break(());
            }
            visit(key, amounts);
            ControlFlow::Continue(())
        });
        cancellation.check()
    }

    /// The current revision, which is that of the last transaction.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compacted revision: the oldest that can be read. 0 before the first compaction.
    pub fn compacted(&self) -> i64 {
        self.index.compacted()
    }

    /// Reads the keys of a range at the revision `at`. An `at` of 0 or less means the current
    /// revision, and a `limit` of 0 means no limit.
    ///
    /// # Errors
    ///
    /// [`ReadError`].
    pub fn range(
        &self,
        range: &KeyRange,
        at: i64,
        limit: usize,
        count_only: bool,
    ) -> Result<RangeResult, ReadError> {
        let (at, mut kvs) = (self.resolve_revision(at)?, Vec::new());
        if !count_only {
            let _ = self.visit_keys(range, at, Direction::Ascending, |it| {
                kvs.push(self.read_kv(it.revision));
                if kvs.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            });
        }
        let count = i64::try_from(self.count(range, at)).unwrap_or(i64::MAX);
        Ok(RangeResult {
            kvs: kvs.into_iter().collect::<Result<_, _>>()?,
            count,
            revision: self.revision,
        })
    }

    /// The changes of a range from one revision to another, oldest first, and the revision from
    /// which the next call has to continue. Returns at most `max` changes (0 means all), but
    /// completes the last transaction.
    ///
    /// # Errors
    ///
    /// [`ReadError::Compacted`] if `from` is older than the compacted revision.
    pub fn changes(
        &self,
        from: i64,
        to: i64,
        range: &KeyRange,
        max: usize,
    ) -> Result<(Vec<Change>, i64), ReadError> {
        if from < self.compacted() {
            return Err(ReadError::Compacted);
        }
        let to = to.min(self.revision);
        let limit = if max == 0 { usize::MAX } else { max };
        let mut revisions =
            self.index.changed_revisions(range, from, limit, usize::MAX).unwrap_or_default();
        revisions.retain(|it| it.main <= to);
        let next = match revisions.last() {
            Some(last) if max > 0 && revisions.len() >= max => last.main + 1,
            _ => to + 1,
        };
        let changes = revisions.into_iter().map(|at| Ok(Change { record: self.records.read(at)? }));
        Ok((changes.collect::<Result<_, StoreError>>()?, next))
    }

    /// The key-value pair before the transaction that changed it (`prev_kv` of a watch). `None` if
    /// the key did not exist then, or if that revision is compacted. Earlier changes of the same
    /// transaction are disregarded, as in etcd: for a key that it both creates and deletes, this is
    /// `None`. The value is not read.
    pub fn previous_head(&self, record: &RecordRef<'_>) -> Option<RecordHead<'_>> {
        let before = record.revision.main - 1;
        self.index.get(record.key, before).filter(|_| before >= self.compacted())
    }
}

impl KeyReader for StoreView {
    fn current_revision(&self) -> i64 {
        self.revision
    }

    fn resolve_revision(&self, at: i64) -> Result<i64, ReadError> {
        match at {
            _ if at > self.revision => Err(ReadError::Future),
            ..=0 => Ok(self.revision),
            _ if at < self.compacted() => Err(ReadError::Compacted),
            _ => Ok(at),
        }
    }

    fn count(&self, range: &KeyRange, at: i64) -> usize {
        self.index.count(range, at)
    }

    fn visit_keys<'a, B>(
        &'a self,
        range: &KeyRange,
        at: i64,
        direction: Direction,
        visit: impl FnMut(RecordHead<'a>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.index.visit_keys(range, at, direction, visit)
    }

    fn read_kv(&self, at: Revision) -> Result<KeyValue, StoreError> {
        Ok(self.records.read(at)?.kv)
    }
}
