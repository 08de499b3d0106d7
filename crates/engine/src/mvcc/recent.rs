//! The newest records of a store, which it holds in memory until they are written.

use std::collections::VecDeque;
use std::sync::Arc;

use super::revision::{Record, Revision};
use crate::limits::Limit;

/// Records in ascending order. Clones share them in chunks, none of which is empty, because one
/// transaction can write millions and each large read needs a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentRecords(VecDeque<Arc<Vec<Record>>>);

impl RecentRecords {
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|it| it.len()).sum()
    }

    /// About how many records there are up to the transaction `main`.
    pub(super) fn count_up_to(&self, main: i64) -> usize {
        self.0.iter().take_while(|it| it[0].revision.main <= main).map(|it| it.len()).sum()
    }

    pub(super) fn first_revision(&self) -> Option<Revision> {
        self.0.front().map(|it| it[0].revision)
    }

    /// Adds a record, which must be later than all others.
    pub(super) fn push(&mut self, record: Record) {
        match self.0.back_mut().and_then(Arc::get_mut) {
            Some(chunk) if !Limit::RecentChunkRuns.is_reached_by(chunk.len()) => chunk.push(record),
            _ => self.0.push_back(Arc::new(vec![record])),
        }
    }

    /// The records from a revision on.
    pub(super) fn starting_at(&self, from: Revision) -> impl Iterator<Item = &Record> {
        let first = self.0.partition_point(|it| it[0].revision <= from).saturating_sub(1);
        let mut chunks = self.0.range(first..);
        let head = chunks.next().map(|it| &it[it.partition_point(|it| it.revision < from)..]);
        head.into_iter().flatten().chain(chunks.flat_map(|it| it.iter()))
    }

    /// Removes the records up to the transaction `main`.
    pub(super) fn remove_up_to(&mut self, main: i64) {
        let is_removed = |it: &Record| it.revision.main <= main;
        while self.0.pop_front_if(|it| it.last().is_some_and(is_removed)).is_some() {}
        if let Some(chunk) = self.0.front_mut().filter(|it| is_removed(&it[0])) {
            let count = chunk.partition_point(is_removed);
            Arc::make_mut(chunk).drain(..count);
        }
    }
}
