//! Answers a range request: filters and sorts the keys, and applies the limit. Unless the request
//! sorts by value, no value is read that it does not return.
//!
//! Source: etcd's `etcdserver/txn/range.go`. As in etcd, a request with a sort target but without a
//! sort order (`NONE`) first gets the lowest keys up to the limit, and only these are sorted.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_io::proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::pairs::PairCollector;
use super::{OperationError, revision_header};
use crate::mvcc::{Direction, KeyRange, KeyReader, RecordHead, StoreError};

/// A key, with its value if the request sorts by values.
pub(super) type SortItem<'a> = (RecordHead<'a>, Bytes);

/// The key range that a request gives by `key` and `range_end`.
pub(super) fn key_range(key: &Bytes, range_end: &Bytes) -> KeyRange {
    KeyRange::new(key.clone(), range_end.clone())
}

/// Visits keys while `visit` returns true. Returns whether it did so for all of them.
pub(super) fn visit_while<'a>(
    reader: &'a impl KeyReader,
    keys: &KeyRange,
    at: i64,
    direction: Direction,
    mut visit: impl FnMut(RecordHead<'a>) -> Result<bool, StoreError>,
) -> Result<bool, StoreError> {
    let flow = reader.visit_keys(keys, at, direction, |head| match visit(head) {
        Ok(true) => ControlFlow::Continue(()),
        end => ControlFlow::Break(end),
    });
    flow.break_value().unwrap_or(Ok(true))
}

/// Answers a range request.
pub(super) fn execute_range(
    reader: &impl KeyReader,
    it: &RangeRequest,
    pairs: &mut PairCollector,
) -> Result<RangeResponse, OperationError> {
    pairs.begin_operation();
    let (keys, at) = (key_range(&it.key, &it.range_end), reader.resolve_revision(it.revision)?);
    // Nothing below can refuse the request, so all members get the same result without it.
    if !pairs.wants_pairs() {
        return Ok(RangeResponse::default());
    }
    // A negative limit means none, as 0 does.
    let limit = usize::try_from(it.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let (mut kvs, mut matches, mut count) = (Vec::new(), 0, None);
    if !it.count_only && it.sort_target() == SortTarget::Key {
        let is_descending = it.sort_order() == SortOrder::Descend;
        let direction = if is_descending { Direction::Descending } else { Direction::Ascending };
        let mut visited = 0;
        let is_complete = visit_while(reader, &keys, at, direction, |head| {
            visited += 1;
            if matches_filters(&head, it) {
                matches += 1;
                if matches <= limit {
                    kvs.extend(pairs.collect_for_range(reader, &head, it.keys_only)?);
                }
            }
            Ok(matches <= limit && pairs.wants_pairs())
        })?;
        count = is_complete.then_some(visited);
    } else if !it.count_only {
        // One key more than the limit shows that there are more.
        let sorted = first_sorted(reader, it, &keys, at, limit.saturating_add(1), pairs)?;
        pairs.release(sorted.iter().map(item_bytes).sum());
        matches = sorted.len();
        for (head, _) in sorted.into_iter().take(limit) {
            kvs.extend(pairs.collect_for_range(reader, &head, it.keys_only)?);
        }
    }
    let count = i64::try_from(count.unwrap_or_else(|| reader.count(&keys, at))).unwrap_or(i64::MAX);
    let header = revision_header(reader.current_revision());
    Ok(RangeResponse { header, kvs, more: matches > limit, count })
}

fn item_bytes((_, value): &SortItem<'_>) -> usize {
    size_of::<SortItem<'_>>() + value.len()
}

/// The first `count` keys in the order of the request. At most twice as many are held in memory.
fn first_sorted<'a>(
    reader: &'a impl KeyReader,
    it: &RangeRequest,
    keys: &KeyRange,
    at: i64,
    count: usize,
    pairs: &mut PairCollector,
) -> Result<Vec<SortItem<'a>>, StoreError> {
    let (mut items, is_by_value) = (Vec::new(), it.sort_target() == SortTarget::Value);
    visit_while(reader, keys, at, Direction::Ascending, |head| {
        if matches_filters(&head, it) {
            let value =
                if is_by_value { reader.read_kv(head.revision)?.value } else { Bytes::new() };
            let item = (head, value);
            pairs.hold(item_bytes(&item));
            items.push(item);
        }
        if items.len() / 2 >= count {
            items.select_nth_unstable_by(count, |a, b| compare(it, a, b));
            pairs.release(items.iter().skip(count).map(item_bytes).sum());
            items.truncate(count);
        }
        Ok(pairs.wants_pairs() && (items.len() < count || sorts_all_keys(it)))
    })?;
    items.sort_unstable_by(|a, b| compare(it, a, b));
    pairs.release(items.iter().skip(count).map(item_bytes).sum());
    items.truncate(count);
    Ok(items)
}

/// Whether all keys are sorted before the limit is applied.
fn sorts_all_keys(it: &RangeRequest) -> bool {
    it.sort_order() != SortOrder::None
        || it.min_mod_revision != 0
        || it.max_mod_revision != 0
        || it.min_create_revision != 0
        || it.max_create_revision != 0
}

fn matches_filters(head: &RecordHead<'_>, it: &RangeRequest) -> bool {
    let at_least = |value: i64, limit: i64| limit == 0 || value >= limit;
    let at_most = |value: i64, limit: i64| limit == 0 || value <= limit;
    at_least(head.revision.main, it.min_mod_revision)
        && at_most(head.revision.main, it.max_mod_revision)
        && at_least(head.create_revision, it.min_create_revision)
        && at_most(head.create_revision, it.max_create_revision)
}

/// Keys with equal sort targets stay in ascending order, even if the request sorts descending.
fn compare(
    it: &RangeRequest,
    (a, a_value): &SortItem<'_>,
    (b, b_value): &SortItem<'_>,
) -> Ordering {
    let order = match it.sort_target() {
        SortTarget::Key => a.key.cmp(b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.revision.main.cmp(&b.revision.main),
        SortTarget::Value => a_value.cmp(b_value),
    };
    let order = if it.sort_order() == SortOrder::Descend { order.reverse() } else { order };
    order.then_with(|| a.key.cmp(b.key))
}
