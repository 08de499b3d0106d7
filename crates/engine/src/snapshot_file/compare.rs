//! Compares a store with a snapshot file of another cluster that should have the same history.
//!
//! The two may be compacted to different revisions, and the file may show a compaction half done. So both are
//! hashed as if they were compacted to the later revision: the values that the keys had then, and all changes since.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Seek};
use std::ops::ControlFlow;

use super::{FileError, read_records};
use crate::mvcc::{KeyRange, KeyReader, KeyValueHasher, RecordRef, Revision, StoreScan, StoreView};

/// Whether a file that is compacted to `compacted` has the keys and the history of `scan`, which has to end at the
/// file's revision.
///
/// # Errors
///
/// The file or the store cannot be read.
pub fn has_same_history(
    file: impl Read + Seek,
    compacted: i64,
    view: &StoreView,
    scan: &StoreScan,
) -> Result<bool, FileError> {
    let compacted = compacted.max(scan.compacted());
    let is_hashed = |it: &RecordRef<'_>| {
        it.revision.main > compacted
            || !it.tombstone && view.last_change(it.key, compacted) == Some(it.revision)
    };
    let (mut own, mut theirs) = (KeyValueHasher::new(compacted), KeyValueHasher::new(compacted));
    let scanned = scan.for_each_from(Revision::default(), &mut |record| {
        if is_hashed(&record) {
            own.add(&record);
        }
        ControlFlow::Continue(())
    });
    scanned.map_err(io::Error::other)?;

    // The store's index decides which records of the file are left out, and may be wrong itself. These are the keys
    // for which the file has not confirmed it so far.
    let (mut disputed, keys) = (HashSet::new(), RandomState::new());
    read_records(file, |record| {
        let key = &record.kv.key;
        let is_absent = || view.count(&KeyRange::One(key.clone()), compacted) == 0;
        // The store's last change of the key may be a deletion at the revision of the file's put.
        let is_hashed =
            is_hashed(&record.borrowed()) && (record.revision.main > compacted || !is_absent());
        if is_hashed {
            theirs.add(&record.borrowed());
        }
        if record.revision.main <= compacted {
            if is_hashed || record.tombstone && is_absent() {
                disputed.remove(&keys.hash_one(key));
            } else {
                disputed.insert(keys.hash_one(key));
            }
        }
        Ok::<_, FileError>(())
    })?;
    Ok(disputed.is_empty() && own.finish(scan.revision()) == theirs.finish(scan.revision()))
}
