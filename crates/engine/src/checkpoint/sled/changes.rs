//! Writes changed metadata to sled, and keeps the checksum of its entries in step.
//!
//! A batch of sled is much faster than single insertions, which matters for the leases of a snapshot. It is used
//! only for new entries: it does not return the values that it replaces, and sled merges no empty leaves after it.

use std::io;

use ::sled::{Batch, InlineArray};

use super::handle::Db;
use super::layout::{ContentChecksum, EntryHash, metadata_key};
use crate::checkpoint::MetadataChanges;

pub(super) fn apply_changes(
    db: &Db,
    changes: MetadataChanges,
    checksum: &mut ContentChecksum,
) -> io::Result<()> {
    let mut additions = Batch::default();
    let mut next_stored = Some(InlineArray::default());

    for (name, value) in changes {
        let key = metadata_key(&name);
        let replaced = if let Some(value) = value {
            checksum.add(EntryHash::of_metadata(&name, &value));

            // The names ascend, so one search tells that all up to the next stored key are new.
            if next_stored.as_deref().is_some_and(|stored| stored < &key[..]) {
                next_stored = db.range(&key[..]..).next().transpose()?.map(|(stored, _)| stored);
            }
            if next_stored.as_deref() != Some(&key) {
                additions.insert(key, &value[..]);
                continue;
            }
            db.insert(key, &value[..])?
        } else {
            db.remove(key)?
        };

        if let Some(replaced) = replaced {
            checksum.remove(EntryHash::of_metadata(&name, &replaced));
        }
    }
    db.apply_batch(additions)
}
