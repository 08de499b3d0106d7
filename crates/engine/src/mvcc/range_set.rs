//! The union of key ranges, such as those that a transaction has deleted.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use super::range::KeyRange;

/// The keys at which the set begins (true) and ends (false).
#[derive(Debug, Default)]
pub(super) struct RangeSet(BTreeMap<Bytes, bool>);

impl RangeSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back().is_some_and(|it| *it.1)
    }

    /// Adds a range, which must not be empty.
    pub(super) fn insert(&mut self, range: KeyRange) {
        let (from, to) = match range {
            KeyRange::One(key) => (key.clone(), Some([&key[..], &[0]].concat().into())),
            KeyRange::Span { from, to } => (from, Some(to)),
            KeyRange::From(from) => (from, None),
        };
        let end = to.clone().filter(|it| !self.contains(it));
        let covered = (Included(from.clone()), to.map_or(Unbounded, Included));
        self.0.extract_if(covered, |_, _| true).for_each(drop);
        self.0.insert(from, true);
        self.0.extend(end.map(|it| (it, false)));
    }
}
