//! The keys that a role may read or write, and whether several such sets cover a range together.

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

/// Disjoint intervals of keys, ascending.
#[derive(Clone, Debug)]
pub(super) struct KeySet(Vec<(Bytes, End)>);

impl KeySet {
    fn new(ranges: impl Iterator<Item = KeyRange>) -> KeySet {
        let interval = |range: KeyRange| {
            let (from, to) = range.into_interval();
            (from, to.map_or(End::Unbounded, End::Before))
        };
        let mut intervals: Vec<_> = ranges.map(interval).collect();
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

    /// The end of the interval that contains a key; `None` if there is none.
    fn interval_end(&self, key: &[u8]) -> Option<&End> {
        let (_, end) = self.0[..self.0.partition_point(|(start, _)| start <= key)].last()?;
        end.is_after(key).then_some(end)
    }
}

/// Whether each key of a range is in one of the sets. An empty range counts as its first key.
pub(super) fn covers<'a>(
    sets: impl Iterator<Item = &'a KeySet> + Clone,
    range: &'a KeyRange,
) -> bool {
    let (KeyRange::One(first) | KeyRange::Span { from: first, .. } | KeyRange::From(first)) = range;
    let mut next = first;
    loop {
        match sets.clone().filter_map(|it| it.interval_end(next)).max() {
            Some(End::Before(end)) if range.contains(end) => next = end,
            end => return end.is_some(),
        }
    }
}
