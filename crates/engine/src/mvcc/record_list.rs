//! New records on their way from a transaction to the store, to watches and to the checkpoint.
//!
//! A request of a few bytes can delete millions of keys. So deletions are packed, at four bytes beside
//! each key, and all who need them share one copy.

use std::sync::Arc;

use super::revision::{RECORD_OVERHEAD_BYTES, Record, RecordHead, RecordRef, Revision};
use crate::limits::Limit;

/// Records in ascending order; see [the module](self).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordList(pub(super) Vec<RecordRun>);

/// Consecutive records of one transaction; never none. A clone copies no key or value.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum RecordRun {
    One(Record),
    Deletions(Arc<Deletions>),
}

#[derive(Debug, PartialEq)]
pub(super) struct Deletions {
    first: Revision,
    keys: Vec<u8>,
    /// Where each key but the last one ends.
    ends: Vec<u32>,
}

/// A record in a [`RecordList`].
#[derive(Clone, Copy, Debug)]
pub struct ListedRecord<'a> {
    run: &'a RecordRun,
    position: usize,
}

impl<'a> ListedRecord<'a> {
    /// The record, borrowed.
    pub fn borrowed(self) -> RecordRef<'a> {
        let Deletions { first, keys, ends } = match self.run {
            RecordRun::One(record) => return record.borrowed(),
            RecordRun::Deletions(it) => &**it,
        };
        let start = self.position.checked_sub(1).map_or(0, |it| ends[it] as usize);
        let key = &keys[start..ends.get(self.position).map_or(keys.len(), |it| *it as usize)];
        let revision =
            Revision { sub: first.sub.saturating_add_unsigned(self.position as u64), ..*first };
        RecordHead { revision, tombstone: true, key, ..RecordHead::default() }.with_value(&[])
    }

    /// The record by itself. Its value is shared, not copied.
    pub fn to_record(self) -> Record {
        match self.run {
            RecordRun::One(record) => record.clone(),
            RecordRun::Deletions(_) => self.borrowed().to_record(),
        }
    }
}

impl RecordRun {
    pub(super) fn first_revision(&self) -> Revision {
        match self {
            RecordRun::One(record) => record.revision,
            RecordRun::Deletions(it) => it.first,
        }
    }

    pub(super) fn last_revision(&self) -> Revision {
        let first = self.first_revision();
        Revision { sub: first.sub.saturating_add_unsigned(self.len() as u64 - 1), ..first }
    }

    fn len(&self) -> usize {
        match self {
            RecordRun::One(_) => 1,
            RecordRun::Deletions(it) => it.ends.len() + 1,
        }
    }

    /// The records from a revision on, which must not be later than the last one.
    pub(super) fn starting_at(&self, from: Revision) -> impl Iterator<Item = ListedRecord<'_>> {
        let first = self.first_revision();
        let skipped = usize::try_from(from.max(first).sub - first.sub).unwrap_or(0);
        (skipped..self.len()).map(|position| ListedRecord { run: self, position })
    }
}

impl RecordList {
    /// The number of records.
    pub fn len(&self) -> usize {
        self.0.iter().map(RecordRun::len).sum()
    }

    /// The sum of [`Record::size`]. It does not visit each deleted key, because raft's thread needs it.
    pub fn size(&self) -> usize {
        let bytes = |run: &RecordRun| match run {
            RecordRun::One(it) => it.kv.key.len() + it.kv.value.len(),
            RecordRun::Deletions(it) => it.keys.len(),
        };
        self.0.iter().map(bytes).sum::<usize>() + self.len() * RECORD_OVERHEAD_BYTES
    }

    /// The length of the values that the records have.
    pub fn value_bytes(&self) -> usize {
        let bytes = |run: &RecordRun| match run {
            RecordRun::One(it) => it.kv.value.len(),
            RecordRun::Deletions(_) => 0,
        };
        self.0.iter().map(bytes).sum()
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The revision of the last record.
    pub fn last_revision(&self) -> Option<Revision> {
        self.0.last().map(RecordRun::last_revision)
    }

    /// The records, for a caller that keeps some of them.
    pub fn entries(&self) -> impl Iterator<Item = ListedRecord<'_>> {
        self.0.iter().flat_map(|it| it.starting_at(Revision::default()))
    }

    /// The records, borrowed.
    pub fn iter(&self) -> impl Iterator<Item = RecordRef<'_>> {
        self.entries().map(ListedRecord::borrowed)
    }

    /// The records, each by itself.
    pub fn to_records(&self) -> Vec<Record> {
        self.entries().map(ListedRecord::to_record).collect()
    }

    /// Adds a later record.
    pub fn push(&mut self, record: Record) {
        self.0.push(RecordRun::One(record));
    }

    /// Adds later records.
    pub fn append(&mut self, later: RecordList) {
        if self.is_empty() {
            *self = later;
        } else {
            self.0.extend(later.0);
        }
    }

    /// Adds the deletion of a key, whose revision must be the next one of the same transaction.
    pub(super) fn push_deletion(&mut self, at: Revision, key: &[u8]) {
        if let Some(RecordRun::Deletions(last)) = self.0.last_mut()
            && let Some(last) = Arc::get_mut(last)
            && let Ok(end) = u32::try_from(last.keys.len())
        {
            if !Limit::PackedKeyBytes.is_exceeded_by(last.keys.len() + key.len()) {
                last.ends.push(end);
                return last.keys.extend_from_slice(key);
            }
            last.keys.shrink_to_fit();
            last.ends.shrink_to_fit();
        }
        let run = Deletions { first: at, keys: key.to_vec(), ends: Vec::new() };
        self.0.push(RecordRun::Deletions(Arc::new(run)));
    }

    pub(super) fn get(&self, at: Revision) -> Option<ListedRecord<'_>> {
        let run = self.0.get(self.0.partition_point(|it| it.last_revision() < at))?;
        run.starting_at(at).next().filter(|_| run.first_revision() <= at)
    }
}

impl FromIterator<Record> for RecordList {
    fn from_iter<I: IntoIterator<Item = Record>>(records: I) -> RecordList {
        RecordList(records.into_iter().map(RecordRun::One).collect())
    }
}

impl From<Vec<Record>> for RecordList {
    fn from(records: Vec<Record>) -> RecordList {
        records.into_iter().collect()
    }
}
