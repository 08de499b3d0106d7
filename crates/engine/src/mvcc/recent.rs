//! The newest records of a store, which it holds in memory until they are written.

use std::collections::VecDeque;
use std::sync::Arc;

use super::record_list::{ListedRecord, RecordRun};
use super::revision::Revision;
use crate::limits::Limit;

/// Records in ascending order. Clones share them in chunks, none of which is empty, because
/// there can be many, and each large read needs a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentRecords(VecDeque<Arc<Vec<RecordRun>>>);

impl RecentRecords {
    /// The number of runs, on which the work of copying or dropping them depends.
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|it| it.len()).sum()
    }

    /// About how many runs there are up to the transaction `main`.
    pub(super) fn count_up_to(&self, main: i64) -> usize {
        self.0.iter().take_while(|it| it[0].first_revision().main <= main).map(|it| it.len()).sum()
    }

    pub(super) fn first_revision(&self) -> Option<Revision> {
        self.0.front().map(|it| it[0].first_revision())
    }

    /// Adds records, which must be later than all others.
    pub(super) fn push(&mut self, run: RecordRun) {
        match self.0.back_mut().and_then(Arc::get_mut) {
            Some(chunk) if !Limit::RecentChunkRuns.is_reached_by(chunk.len()) => chunk.push(run),
            _ => self.0.push_back(Arc::new(vec![run])),
        }
    }

    /// The records from a revision on.
    pub(super) fn starting_at(&self, from: Revision) -> impl Iterator<Item = ListedRecord<'_>> {
        self.runs_reaching(from).flat_map(move |it| it.starting_at(from))
    }

    /// The runs that have a record at or after a revision.
    pub(super) fn runs_reaching(&self, from: Revision) -> impl Iterator<Item = &RecordRun> {
        let first = self.0.partition_point(|it| it[0].first_revision() <= from).saturating_sub(1);
        let mut chunks = self.0.range(first..);
        let head =
            chunks.next().map(|it| &it[it.partition_point(|it| it.last_revision() < from)..]);
        head.into_iter().flatten().chain(chunks.flat_map(|it| it.iter()))
    }

    /// Removes the records up to the transaction `main`.
    pub(super) fn remove_up_to(&mut self, main: i64) {
        let is_removed = |it: &RecordRun| it.first_revision().main <= main;
        while self.0.pop_front_if(|it| it.last().is_some_and(is_removed)).is_some() {}
        if let Some(chunk) = self.0.front_mut().filter(|it| is_removed(&it[0])) {
            let count = chunk.partition_point(is_removed);
            Arc::make_mut(chunk).drain(..count);
        }
    }
}
