//! Writes the state at a resolved revision as a snapshot file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};

use quorate_engine::apply::RestoredState;
use quorate_engine::mvcc::{Record, RecordForm, Revision};
use quorate_engine::snapshot_file::{
    FileFormat, MAX_REVISION, PackedWriter, Summary, merge, read_records,
};

use super::room::RoomCheck;
use super::{BackupError, Reader, Reserve, Resolved, Result};

/// The TTL of a lease that was gone before the job could ask for it. Without a lease, its keys
/// would never expire.
const UNKNOWN_LEASE_TTL_SECONDS: i64 = 60;

/// A file that was exported.
#[derive(Clone, Copy, Debug)]
pub struct Exported {
    /// What the quota of a restored cluster counts of it.
    pub bytes: u64,
    /// The revision with which a restored cluster begins.
    pub revision: i64,
    /// Whether it has the revisions before its last one, as far as the backups do.
    pub has_history: bool,
    /// The compacted revision of its full.
    pub(super) compacted: i64,
}

type KeepRecord<'a> = &'a dyn Fn(Revision) -> bool;

impl Reader<'_> {
    /// Writes a snapshot file to the empty `output`. Unless `bump` is 0, it is added to the revision, and
    /// all earlier ones are compacted.
    ///
    /// # Errors
    ///
    /// If a segment cannot be read, or `output` cannot be written.
    pub fn export(
        &self,
        resolved: &Resolved,
        output: &File,
        format: FileFormat,
        bump: u64,
    ) -> Result<Exported> {
        self.write_file(resolved, &mut LimitedFile::new(output, u64::MAX), format, bump)
    }

    /// Writes a snapshot file with all history to the empty `output`, unless the changes would take
    /// more than half of the room that the full leaves in `quota_bytes`. In that case the file has no
    /// history, and its revision is raised by 1. The backups also have the changes that the cluster had
    /// compacted, and a cluster that started with all of them could be above its quota.
    ///
    /// # Errors
    ///
    /// As for [`Reader::export`].
    pub fn export_for_quota(
        &self,
        resolved: &Resolved,
        mut output: &File,
        format: FileFormat,
        quota_bytes: u64,
    ) -> Result<Exported> {
        resolved.cache.enable();
        let max_bytes = resolved.snapshot.metadata()?.len().midpoint(quota_bytes);
        let mut limited = LimitedFile::new(output, max_bytes);
        let exported = self.write_file(resolved, &mut limited, format, 0);
        if !limited.is_exceeded {
            return exported;
        }
        output.set_len(0)?;
        output.rewind()?;
        // etcd's format marks a file as compacted with a record at a revision that no key has.
        self.export(resolved, output, format, 1)
    }

    fn write_file(
        &self,
        resolved: &Resolved,
        output: &mut LimitedFile<'_>,
        format: FileFormat,
        bump: u64,
    ) -> Result<Exported> {
        (self.progress)("writing the snapshot file".to_owned());
        let raised = raised_revision(resolved.revision, bump)?;
        // etcd would compact the history at its start, but count its room towards the quota.
        let current = raised.map(|_| self.current_records(resolved)).transpose()?;
        let is_kept = |it| current.as_ref().is_none_or(|current| current.contains(&it));
        let (full, bytes) = match format {
            FileFormat::Etcd => self.write_etcd_file(resolved, output, raised, &is_kept)?,
            FileFormat::Packed => self.write_packed_file(resolved, output, raised, &is_kept)?,
        };
        Ok(Exported {
            bytes,
            revision: raised.unwrap_or(resolved.revision),
            has_history: raised.is_none(),
            compacted: full.compacted,
        })
    }

    /// Returns the summary of the full, and the size of the file.
    fn write_etcd_file(
        &self,
        resolved: &Resolved,
        output: &mut LimitedFile<'_>,
        raised: Option<i64>,
        is_kept: KeepRecord<'_>,
    ) -> Result<(Summary, u64)> {
        let full = read_records(&resolved.snapshot, |_| Ok::<_, BackupError>(()))?;
        merge(&resolved.snapshot, &mut *output, raised, is_kept, |append| {
            self.add_changes(resolved, &full, append)
        })?;
        Ok((full, output.file.metadata()?.len()))
    }

    /// Returns the summary of the full, and the size of the records before their compression.
    fn write_packed_file(
        &self,
        resolved: &Resolved,
        output: &mut LimitedFile<'_>,
        raised: Option<i64>,
        is_kept: KeepRecord<'_>,
    ) -> Result<(Summary, u64)> {
        let (mut file, mut bytes) = (output.file, 0);
        let mut writer = PackedWriter::new(&mut file)?;
        let mut append = |record: &Record| {
            if !is_kept(record.revision) {
                return Ok(());
            }
            bytes += record.size();
            output.check_size(bytes)?;
            writer.add(RecordForm::Plain(record.borrowed()))
        };
        let full = read_records(&resolved.snapshot, |it| Ok::<_, BackupError>(append(&it)?))?;
        let leases = self.add_changes(resolved, &full, &mut append)?;
        writer.finish(RestoredState {
            revision: raised.unwrap_or(resolved.revision.max(full.revision)),
            compacted: raised.unwrap_or(full.compacted),
            leases,
            auth: full.auth.clone(),
        })?;
        Ok((full, bytes))
    }

    /// Calls `append` for each change after the full, and returns the TTLs of all leases by ID.
    fn add_changes(
        &self,
        resolved: &Resolved,
        full: &Summary,
        append: &mut dyn FnMut(&Record) -> io::Result<()>,
    ) -> Result<BTreeMap<i64, i64>> {
        // Of the leases in segments, only those that still have a key at the end are needed.
        let mut leased_keys = HashMap::<Box<[u8]>, (i64, i64)>::new();
        self.read_resolved_changes(resolved, full.revision, |record, change| {
            match record.kv.lease {
                0 => leased_keys.remove(&record.kv.key[..]),
                id => leased_keys.insert(record.kv.key[..].into(), (id, change.lease_ttl)),
            };
            Ok(append(record)?)
        })?;
        let mut leases = full.leases.clone();
        for (id, ttl) in leased_keys.into_values() {
            let known = leases.entry(id).or_insert(UNKNOWN_LEASE_TTL_SECONDS);
            *known = if ttl > 0 { ttl } else { *known };
        }
        Ok(leases)
    }

    /// The revisions of the records that hold the keys' values at the resolved revision.
    fn current_records(&self, resolved: &Resolved) -> Result<BTreeSet<Revision>> {
        resolved.cache.enable();
        let mut last = HashMap::<Box<[u8]>, Revision>::new();
        self.read_records(resolved, |record| {
            if record.tombstone {
                last.remove(&record.kv.key[..]);
            } else {
                last.insert(record.kv.key[..].into(), record.revision);
            }
            Ok(())
        })?;
        Ok(last.into_values().collect())
    }
}

/// The revision of a snapshot file after a bump; `None` if there is none.
///
/// # Errors
///
/// [`BackupError::Invalid`] if it would be too high.
pub fn raised_revision(revision: i64, bump: u64) -> Result<Option<i64>> {
    let raised = revision.saturating_add_unsigned(bump);
    if raised > MAX_REVISION {
        let most = MAX_REVISION - revision;
        return Err(BackupError::Invalid(format!("--bump-revision may be at most {most}")));
    }
    Ok((bump > 0).then_some(raised))
}

/// A file that refuses to grow beyond a size, or into the reserve of its disk.
pub(super) struct LimitedFile<'a> {
    file: &'a File,
    max_bytes: u64,
    is_exceeded: bool,
    room: RoomCheck,
}

impl LimitedFile<'_> {
    pub(super) fn new(file: &File, max_bytes: u64) -> LimitedFile<'_> {
        LimitedFile { file, max_bytes, is_exceeded: false, room: RoomCheck::new(Reserve::Whole) }
    }

    fn check_size(&mut self, bytes: u64) -> io::Result<()> {
        self.is_exceeded |= bytes > self.max_bytes;
        if self.is_exceeded {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.room.allow(self.file, bytes)
    }
}

impl Write for LimitedFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let end = self.file.stream_position()? + bytes.len() as u64;
        self.check_size(end)?;
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Read for LimitedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Seek for LimitedFile<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.file.seek(position)
    }
}
