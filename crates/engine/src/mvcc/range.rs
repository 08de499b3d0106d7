//! Key ranges, which requests give by `key` and `range_end`.

use std::ops::Bound;

use bytes::Bytes;

/// The bounds of a range in a sorted map.
pub(super) type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// A set of keys, which a request gives by `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// A single key.
    One(Bytes),
    /// The keys from `from`, inclusive, to `to`, exclusive.
    Span {
        /// The first key.
        from: Bytes,
        /// The end, which is not in the range. If it is not above `from`, the range is empty.
        to: Bytes,
    },
    /// All keys from this one on.
    From(Bytes),
}

impl KeyRange {
    /// The range of a request. An empty `range_end` means the single key, and a `range_end` of one
    /// zero byte means that the range has no end.
    pub fn new(key: Bytes, range_end: Bytes) -> KeyRange {
        if range_end.is_empty() {
            KeyRange::One(key)
        } else if range_end.as_ref() == [0] {
            KeyRange::From(key)
        } else {
            KeyRange::Span { from: key, to: range_end }
        }
    }

    /// Whether a key is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(it) => it == key,
            KeyRange::Span { from, to } => key >= from && key < to,
            KeyRange::From(from) => key >= from,
        }
    }

    /// The first key of the range, and the first one after it, if it has an end.
    pub(crate) fn into_interval(self) -> (Bytes, Option<Bytes>) {
        match self {
            KeyRange::One(key) => (key.clone(), Some([&key[..], &[0]].concat().into())),
            KeyRange::Span { from, to } => (from, Some(to)),
            KeyRange::From(from) => (from, None),
        }
    }

    /// The range as bounds for `BTreeMap::range`. `None` for an empty range, because
    /// `BTreeMap::range` panics if the end is below the beginning.
    pub(super) fn bounds(&self) -> Option<KeyBounds<'_>> {
        match self {
            KeyRange::One(key) => Some((Bound::Included(key), Bound::Included(key))),
            KeyRange::Span { from, to } if from < to => {
                Some((Bound::Included(from), Bound::Excluded(to)))
            }
            KeyRange::Span { .. } => None,
            KeyRange::From(from) => Some((Bound::Included(from), Bound::Unbounded)),
        }
    }
}

/// The order in which the keys of a range are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The lowest key comes first.
    Ascending,
    /// The highest key comes first.
    Descending,
}

impl Direction {
    /// Puts ascending items into this order.
    pub(super) fn order<T>(
        self,
        mut items: impl DoubleEndedIterator<Item = T>,
    ) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || match self {
            Direction::Ascending => items.next(),
            Direction::Descending => items.next_back(),
        })
    }

    pub(super) fn is_before(self, key: &[u8], other: &[u8]) -> bool {
        match self {
            Direction::Ascending => key < other,
            Direction::Descending => key > other,
        }
    }
}
