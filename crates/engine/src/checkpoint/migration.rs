//! Copies a checkpoint of format 1, in which sled also had the records, to the current format.
//!
//! The former checkpoint stays the current one until the copy is durable and has the same hash. So
//! after a crash or an error, the former release can still start, and the next attempt begins anew.

use std::ops::ControlFlow;
use std::path::Path;

use super::segments::StoredRecord;
use super::{Batch, Catalog, Checkpoint, DiskCheckpoint};
use crate::mvcc::{KeyValueHasher, RecordSource, Revision, StoreError};
use crate::platform::disk;

/// The room that is needed beside the records, for the catalog and for the log to grow.
const SPARE_BYTES: u64 = 16 << 20;
const BATCH_BYTES: u64 = 1 << 20;
/// Progress is logged after this many batches.
const BATCHES_PER_REPORT: u64 = 512;

/// Creates a durable copy in `dir`. After an error, the caller has to remove that directory.
pub(super) fn copy(former: &Catalog, dir: &Path) -> Result<DiskCheckpoint, StoreError> {
    tracing::info!("the store has format 1, and is checked before it is copied to format 2");
    // Values are compressed in another way now, so the former size says little about the new one.
    let (mut needed, mut total, mut buffer) = (SPARE_BYTES, 0_u64, Vec::new());
    let mut expected = KeyValueHasher::new(0);
    former.check_entries(|record| {
        needed += StoredRecord::encode(&record, &mut buffer).disk_bytes();
        total += 1;
        expected.add(&record);
        Ok(())
    })?;
    let available = disk::available_bytes(dir.parent().unwrap_or(dir));
    if available < needed {
        return Err(StoreError::Full(format!(
            "its copy to format 2 needs {} MiB, and {} MiB are free. The data is unchanged: \
             enlarge the volume, or run the former release again",
            needed.div_ceil(1 << 20),
            available >> 20
        )));
    }

    let checkpoint = DiskCheckpoint::create(dir)?;
    let (mut batch, mut bytes, mut copied, mut batches) = (Batch::default(), 0, 0_u64, 0_u64);
    former.check_entries(|record| {
        batch.puts.push(record.to_record());
        (bytes, copied) = (bytes + record.size(), copied + 1);
        if bytes >= BATCH_BYTES {
            checkpoint.write(&std::mem::take(&mut batch))?;
            (bytes, batches) = (0, batches + 1);
            if batches.is_multiple_of(BATCHES_PER_REPORT) {
                tracing::info!(copied, total, "copying records to format 2");
            }
        }
        Ok(())
    })?;
    batch.metadata = former.all_metadata(b"")?.into_iter().map(|it| (it.0, Some(it.1))).collect();
    batch.applied = former.applied_index();
    checkpoint.write(&batch)?;
    checkpoint.flush()?;

    let mut found = KeyValueHasher::new(0);
    let read = checkpoint.scan(Revision::default(), i64::MAX, &mut |record| {
        found.add(&record);
        ControlFlow::Continue(())
    });
    // This is not reported as damage, because the member's own data is intact.
    if read.is_err() || found.finish(0) != expected.finish(0) {
        return Err(StoreError::Io(format!(
            "the copy in {} differs from the store; check the disk",
            dir.display()
        )));
    }
    tracing::info!(records = total, "the store is copied to format 2");
    Ok(checkpoint)
}
