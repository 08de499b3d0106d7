//! The union of key ranges, such as those that a transaction has deleted.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use super::range::KeyRange;

/// The keys at which the set begins (true) and ends (false).
#[derive(Debug, Default)]
pub(super) struct RangeSet(BTreeMap<Bytes, bool>);

impl RangeSet {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.range::<[u8], _>((Unbounded, Included(key))).next_back().is_some_and(|it| *it.1)
    }

    /// The parts of a range that are in the set.
    pub(super) fn parts_of(&self, range: &KeyRange) -> Vec<KeyRange> {
        let Some(bounds) = range.bounds().filter(|_| !self.0.is_empty()) else { return Vec::new() };
        let (from, to) = range.clone().into_interval();
        let (mut parts, mut start) = (Vec::new(), Some(from).filter(|it| self.contains(it)));
        for (key, begins) in self.0.range::<[u8], _>(bounds) {
            parts.extend(start.map(|from| KeyRange::Span { from, to: key.clone() }));
            start = begins.then(|| key.clone());
        }
        parts.extend(start.map(|from| match to {
            Some(to) => KeyRange::Span { from, to },
            None => KeyRange::From(from),
        }));
        parts
    }

    /// Adds a range, which must not be empty.
    pub(super) fn insert(&mut self, range: KeyRange) {
        let (from, to) = range.into_interval();
        let end = to.clone().filter(|it| !self.contains(it));
        let covered = (Included(from.clone()), to.map_or(Unbounded, Included));
        self.0.extract_if(covered, |_, _| true).for_each(drop);
        self.0.insert(from, true);
        self.0.extend(end.map(|it| (it, false)));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        let key = |it: u8| Bytes::from(vec![it]);
        (1..10_u8, 0..6_u8).prop_map(move |(from, length)| match length {
            0 => KeyRange::One(key(from)),
            5 => KeyRange::From(key(from)),
            _ => KeyRange::Span { from: key(from), to: key(from + length) },
        })
    }

    proptest! {
        #[test]
        fn each_key_of_the_union_is_in_one_part(added in prop::collection::vec(range(), 0..6), asked in range()) {
            let mut set = RangeSet::default();
            for it in &added {
                set.insert(it.clone());
            }
            for key in (0..16).flat_map(|it| [vec![it], vec![it, 0]]) {
                let is_in = added.iter().any(|it| it.contains(&key));
                prop_assert_eq!(set.contains(&key), is_in);
                let parts = set.parts_of(&asked).iter().filter(|it| it.contains(&key)).count();
                prop_assert_eq!(parts, usize::from(is_in && asked.contains(&key)));
            }
        }
    }
}
