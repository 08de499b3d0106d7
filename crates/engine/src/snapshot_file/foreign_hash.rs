//! Hashes a store as another cluster with the same history would, which may have compacted more of it.
//!
//! Source: etcd's `storage/mvcc/hash.go`.

use std::ops::ControlFlow;

use bytes::Bytes;
use crc32c::crc32c_append;

use super::schema::{encode_record, encode_revision};
use crate::mvcc::{
    KeyRange, KeyReader, KeyValueHasher, Revision, StoreError, StoreScan, StoreView,
};

/// The hashes that an upstream etcd and Quorate's engine have at the scan's revision if they are compacted
/// to `compacted`. `bumped_to` is as in [`Summary`](super::Summary).
///
/// # Errors
///
/// [`StoreError`].
pub fn hashes_of_both_engines(
    view: &StoreView,
    scan: &StoreScan,
    compacted: i64,
    bumped_to: i64,
) -> Result<[u32; 2], StoreError> {
    // Of the compacted records, etcd hashes those that are still current. If no key exists any more, it
    // hashes all that the compaction has kept.
    let has_keys = bumped_to > 0 || view.count(&KeyRange::From(Bytes::new()), scan.revision()) > 0;
    let current_at = if has_keys { scan.revision() } else { compacted };
    let mut bump = (bumped_to > 0).then(|| Revision::first_of(bumped_to));
    let add_bump = |hash, bump: Option<Revision>| {
        bump.map_or(hash, |it| crc32c_append(hash, &encode_revision(it)))
    };
    let (mut etcd, mut own) = (crc32c::crc32c(b"key"), KeyValueHasher::new(compacted));
    scan.for_each_from(Revision::default(), &mut |record| {
        let (at, is_recent) = (record.revision, record.revision.main > compacted);
        let is_last_at = |revision| view.last_change(record.key, revision) == Some(at);
        etcd = add_bump(etcd, bump.take_if(|it| *it < at));
        if is_recent || !record.tombstone && is_last_at(current_at) {
            let (key, value) = encode_record(&record);
            etcd = crc32c_append(crc32c_append(etcd, &key), &value);
        }
        if is_recent || (!record.tombstone || at.main == compacted) && is_last_at(compacted) {
            own.add(&record);
        }
        ControlFlow::Continue(())
    })?;
    Ok([add_bump(etcd, bump), own.finish(scan.revision()).hash])
}
