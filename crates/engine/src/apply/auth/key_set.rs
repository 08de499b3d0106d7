//! The keys that a role may read or write, and whether several such sets cover a range together.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use quorate_io::proto::authpb::Role;
use quorate_io::proto::authpb::permission::Type;

use crate::mvcc::KeyRange;

/// The permissions of one role.
#[derive(Clone, Debug)]
pub(super) struct RoleKeys {
    pub(super) readable: KeySet,
    pub(super) writable: KeySet,
}

impl RoleKeys {
    pub(super) fn of(role: &Role) -> RoleKeys {
        let keys = |wanted: Type| {
            // The numbers are compared, because prost would take an unknown type for `Read`.
            let types = [wanted as i32, Type::Readwrite as i32];
            let granted = role.key_permission.iter().filter(|it| types.contains(&it.perm_type));
            KeySet::new(granted.map(|it| KeyRange::new(it.key.clone(), it.range_end.clone())))
        };
        RoleKeys { readable: keys(Type::Read), writable: keys(Type::Write) }
    }
}

/// The end of an interval. The derived order is that of the keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Unbounded,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        !matches!(self, End::Before(end) if end <= key)
    }
}

/// Disjoint intervals of keys, ascending. None is empty.
#[derive(Clone, Debug)]
pub(super) struct KeySet(Vec<(Bytes, End)>);

impl KeySet {
    fn new(ranges: impl Iterator<Item = KeyRange>) -> KeySet {
        let interval = |range: KeyRange| {
            let (from, to) = range.into_interval();
            (from, to.map_or(End::Unbounded, End::Before))
        };
        let mut intervals: Vec<_> =
            ranges.map(interval).filter(|(start, end)| end.is_after(start)).collect();
        intervals.sort();
        intervals.dedup_by(|(start, end), (_, previous_end)| {
            let overlaps = previous_end.is_after(start);
            if overlaps && end > previous_end {
                previous_end.clone_from(end);
            }
            overlaps
        });
        KeySet(intervals)
    }

    /// The intervals that contain a key or lie after it.
    fn intervals_from(&self, key: &[u8]) -> &[(Bytes, End)] {
        &self.0[self.0.partition_point(|(_, end)| !end.is_after(key))..]
    }
}

/// Whether each key of a range is in one of the sets. An empty range counts as its first key.
pub(super) fn covers<'a>(sets: impl Iterator<Item = &'a KeySet>, range: &'a KeyRange) -> bool {
    let (KeyRange::One(first) | KeyRange::Span { from: first, .. } | KeyRange::From(first)) = range;
    let leaves_rest = |end: &End| matches!(end, End::Before(end) if range.contains(end));

    // Mostly one permission covers the whole range, and then nothing is allocated.
    let (mut rests, mut by_start) = (Vec::new(), BinaryHeap::new());
    for set in sets {
        let mut intervals = set.intervals_from(first).iter();
        let Some((start, end)) = intervals.next() else { continue };
        if start <= first && !leaves_rest(end) {
            return true;
        }
        if start <= first || range.contains(start) {
            by_start.push(Reverse((start, end, rests.len())));
            rests.push(intervals);
        }
    }

    // The sets are merged, so that a range across many roles costs no more than its intervals.
    let mut covered_until = first;
    while let Some(Reverse((start, end, set))) = by_start.pop()
        && start <= covered_until
    {
        match end {
            End::Before(key) if leaves_rest(end) => covered_until = covered_until.max(key),
            _ => return true,
        }
        by_start.extend(rests[set].next().map(|(start, end)| Reverse((start, end, set))));
    }
    false
}

/// Whether each of some keys is in one of the sets. `first_from` returns the first of them that is not before its argument.
/// It is called once for each interval that has keys, so their number does not matter.
pub(super) fn covers_keys<'a>(
    sets: &[&KeySet],
    first_from: impl Fn(&[u8]) -> Option<&'a Bytes>,
) -> bool {
    let Some(mut uncovered) = first_from(b"") else { return true };
    let next_interval = |set: usize, key: &[u8]| {
        sets[set].intervals_from(key).first().map(|(start, end)| Reverse((start, end, set)))
    };

    let mut by_start: BinaryHeap<_> =
        (0..sets.len()).filter_map(|set| next_interval(set, uncovered)).collect();
    while let Some(Reverse((start, end, set))) = by_start.pop()
        && start <= uncovered
    {
        let End::Before(end) = end else { return true };
        if end > uncovered {
            let Some(next) = first_from(end) else { return true };
            uncovered = next;
        }
        by_start.extend(next_interval(set, uncovered));
    }
    false
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::proptest;

    use super::*;

    fn key(number: u32) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    /// An end of 0 means that there is none.
    fn span((from, to): (u32, u32)) -> KeyRange {
        KeyRange::new(key(from), if to == 0 { Bytes::from_static(&[0]) } else { key(to) })
    }

    fn covers_and_searches(sets: &[KeySet], keys: &BTreeSet<Bytes>) -> (bool, usize) {
        let searches = Cell::new(0);
        let is_covered = covers_keys(&sets.iter().collect::<Vec<_>>(), |from| {
            searches.update(|count| count + 1);
            keys.range(Bytes::copy_from_slice(from)..).next()
        });
        (is_covered, searches.get())
    }

    #[test]
    fn the_keys_of_a_lease_are_searched_once_for_each_permission() {
        let sets = [KeySet::new([(0, 1000), (2000, 3000)].map(span).into_iter())];
        let mut keys: BTreeSet<_> = (0..1000).chain(2000..3000).map(key).collect();
        assert_eq!(covers_and_searches(&sets, &keys), (true, 3));

        keys.insert(key(1000));
        assert_eq!(covers_and_searches(&sets, &keys), (false, 2));
    }

    proptest! {
        #[test]
        fn a_range_is_covered_if_each_of_its_keys_is_granted(
            roles in vec(vec((0..12_u32, 0..12_u32), 0..4), 0..5),
            asked in (0..12_u32, 0..12_u32),
            attached in vec(0..13_u32, 0..5),
        ) {
            let has = |(from, to): (u32, u32), number| from <= number && (to == 0 || number < to);
            let is_granted = |number| roles.iter().flatten().any(|granted| has(*granted, number));
            let mut wanted = (0..=12).filter(|number| *number == asked.0 || has(asked, *number));
            let sets: Vec<_> = roles.iter().map(|role| KeySet::new(role.iter().copied().map(span))).collect();

            assert_eq!(covers(sets.iter(), &span(asked)), wanted.all(is_granted));
            assert_eq!(covers(sets.iter(), &KeyRange::One(key(asked.0))), is_granted(asked.0));

            let keys = attached.iter().copied().map(key).collect();
            assert_eq!(covers_and_searches(&sets, &keys).0, attached.into_iter().all(is_granted));
        }
    }

    /// If each step looked at all roles, this would take hours.
    #[test]
    fn a_range_across_many_roles_is_checked_in_one_pass() {
        const ROLES: u32 = 200_000;
        let role = |from| KeySet::new([span((from, from + 1))].into_iter());
        let sets: Vec<_> = (0..ROLES).rev().map(role).collect();

        assert!(covers(sets.iter(), &span((0, ROLES))));
        assert!(!covers(sets.iter(), &span((0, ROLES + 1))));
    }
}
