//! The catalog of a checkpoint, in a database of sled 1.0 alpha: the metadata, such as leases, users
//! and members, and the list of segments. This module also works around weaknesses of that version:
//!
//! - sled does not sync its directories and its file `durability_cookie` when it creates a
//!   database. If that file is empty after a power loss, sled refuses to open the database. So
//!   [`Catalog::create`] syncs them.
//! - sled recovers from what the page cache has, and then reuses the space that this frees. It runs the
//!   program `sync` first, which any hung mount of the host would block. The binary hides that program
//!   from it (`quorate_io::programs`), so [`Catalog::open`] syncs sled's files.
//! - sled does not notice all damage of its files. So its metadata is checked before it is opened
//!   (`metadata_seal.rs`), and its entries are compared with a checksum (`layout.rs`).
//! - sled panics or loops for ever on some damaged files. Both become errors (`handle.rs`,
//!   `watchdog.rs`). This is possible only if the program is not built with `panic = "abort"`.
//!
//! A commit is stored completely or not at all: a flush makes all writes before it durable
//! together, and sled flushes only when it is told to.

mod changes;
mod handle;
mod layout;
mod metadata_seal;
mod watchdog;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use self::changes::apply_changes;
use self::handle::{Db, SledHandle};
use self::layout::{
    CheckpointHeader, ContentChecksum, EntryHash, FORMAT, FORMER_FORMAT, HEADER_KEY, metadata_key,
    metadata_name, record_revision,
};
use self::watchdog::{ResultSender, WatchedThread};
use super::MetadataChanges;
use super::durable_files::{create_dir_all, failed_to, sync_dir};
use crate::mvcc::{RecordRef, StoreError};

/// The maximum number of records that a scan reads at once.
const MAX_CHUNK_RECORDS: usize = 512;
/// After this many bytes, a scan adds no more records to a chunk.
const MAX_CHUNK_BYTES: usize = 512 << 10;
/// The maximum number of chunks that a scan reads ahead.
const MAX_QUEUED_CHUNKS: usize = 2;
/// How long the deletion of a checkpoint may take from its first file to its directory.
const DELETION_GRACE: Duration = Duration::from_secs(1);

/// The catalog of a checkpoint; see [the module](self).
#[derive(Debug)]
pub(super) struct Catalog {
    dir: PathBuf,
    /// The device and inode of `dir` when it was opened, to notice if the directory was deleted or
    /// replaced.
    directory_id: Option<(u64, u64)>,
    sled: Arc<SledHandle>,
    header: Mutex<CheckpointHeader>,
    /// The size after the last commit. Every status request needs it, and sled has 80 files.
    disk_size: AtomicU64,
}

impl Catalog {
    fn new(dir: &Path, sled: SledHandle, header: CheckpointHeader) -> Catalog {
        Catalog {
            dir: dir.to_owned(),
            directory_id: directory_id(dir).ok(),
            sled: Arc::new(sled),
            header: Mutex::new(header),
            disk_size: AtomicU64::new(disk_usage(&sled_dir(dir))),
        }
    }

    /// Creates the directory of a checkpoint with an empty catalog, durably.
    pub(super) fn create(dir: &Path) -> Result<Catalog, StoreError> {
        create_dir_all(dir)?;
        let sled_dir = sled_dir(dir);
        create_dir_all(&sled_dir)?;
        let sled = SledHandle::open(&sled_dir)?;
        sync_files(&sled_dir)?;
        let catalog = Catalog::new(
            dir,
            sled,
            CheckpointHeader { format: FORMAT, ..CheckpointHeader::default() },
        );
        catalog.commit(0, MetadataChanges::new())?;
        Ok(catalog)
    }

    /// Opens a catalog. One of the current format is checked as a whole.
    pub(super) fn open(dir: &Path) -> Result<Catalog, StoreError> {
        let sled_dir = sled_dir(dir);
        metadata_seal::check_and_repair_metadata(dir, &sled_dir)?;
        sync_files(&sled_dir)?;
        sync_dir(dir)?;
        let open = move || {
            let sled = SledHandle::open(&sled_dir)?;
            let header = sled.run("read the header", |db| db.get(HEADER_KEY))?;
            Ok((sled, CheckpointHeader::decode(header.as_deref().unwrap_or_default(), &sled_dir)?))
        };
        let opened = WatchedThread::start(1, move |sender| drop(sender.send(open())))?.next()?;
        let (sled, header) =
            opened.ok_or_else(|| StoreError::Io("sled could not be opened".to_owned()))?;
        let catalog = Catalog::new(dir, sled, header);
        if !catalog.has_former_format() {
            catalog.check_entries(|_| Ok(()))?;
        }
        Ok(catalog)
    }

    /// Whether [`Catalog::create`] was completed in this directory.
    pub(super) fn is_created(dir: &Path) -> Result<bool, StoreError> {
        metadata_seal::is_sealed(dir)
    }

    pub(super) fn has_former_format(&self) -> bool {
        self.header.lock().format == FORMER_FORMAT
    }

    pub(super) fn applied_index(&self) -> u64 {
        self.header.lock().applied
    }

    /// Checks that no entry is missing, and calls `visit` for each record of the former format.
    pub(super) fn check_entries(
        &self,
        mut visit: impl FnMut(RecordRef<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let damaged = |what| StoreError::Damaged(format!("{}: {what}", self.dir.display()));
        let sled = Arc::clone(&self.sled);
        let chunks = WatchedThread::start(MAX_QUEUED_CHUNKS, move |it| send_entries(&sled, it))?;
        let mut found = ContentChecksum::default();
        while let Some(chunk) = chunks.next()? {
            for (key, value) in chunk {
                if let Some(name) = metadata_name(&key) {
                    found.add(EntryHash::of_metadata(name, &value));
                } else {
                    let at = record_revision(&key)
                        .ok_or_else(|| damaged("a key cannot be decoded".to_owned()))?;
                    found.add(EntryHash::of_record(at));
                    visit(RecordRef::decode(at, &value)?)?;
                }
            }
        }
        let written = self.header.lock().content_checksum;
        if found != written {
            return Err(damaged(format!(
                "its {} entries are not the {} that were written",
                found.count, written.count
            )));
        }
        Ok(())
    }

    pub(super) fn all_metadata(&self, prefix: &[u8]) -> Result<Vec<(Bytes, Bytes)>, StoreError> {
        self.sled.run("read the metadata", |db| {
            let mut found = Vec::new();
            // sled's `scan_prefix` is not used, because it would read all leaves up to the last
            // one.
            for entry in db.range(metadata_key(prefix)..) {
                let (key, value) = entry?;
                match metadata_name(&key) {
                    Some(name) if name.starts_with(prefix) => {
                        let name = Bytes::copy_from_slice(name);
                        found.push((name, Bytes::copy_from_slice(&value)));
                    }
                    _ => break,
                }
            }
            Ok(found)
        })
    }

    /// Stores changes and the applied index, durably and atomically.
    pub(super) fn commit(&self, applied: u64, changes: MetadataChanges) -> Result<(), StoreError> {
        let mut header = self.header.lock();
        header.applied = applied;
        self.sled.run("write to sled", |db| {
            apply_changes(db, changes, &mut header.content_checksum)?;
            db.insert(HEADER_KEY, header.encode())?;
            db.flush()
        })?;
        self.disk_size.store(disk_usage(&sled_dir(&self.dir)), Ordering::Relaxed);
        metadata_seal::write_seal(&self.dir, &sled_dir(&self.dir)).inspect_err(|error| {
            // Somebody may be deleting the data directory just now. The member has to keep running
            // then (safety 10), which it decides by whether the directory is gone.
            if matches!(error, StoreError::Io(_)) && !self.was_deleted() {
                std::thread::sleep(DELETION_GRACE);
            }
        })
    }

    pub(super) fn was_deleted(&self) -> bool {
        // The IDs also differ if the directory was replaced by another one.
        match directory_id(&self.dir) {
            Ok(there) => Some(there) != self.directory_id,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        }
    }

    pub(super) fn disk_size(&self) -> u64 {
        self.disk_size.load(Ordering::Relaxed)
    }
}

/// Makes the files in and below a directory durable, with their names. Most of sled's 80 files are
/// empty, and each sync would wait for the disk.
fn sync_files(dir: &Path) -> Result<(), StoreError> {
    for entry in fs::read_dir(dir).map_err(failed_to("list", dir))? {
        let path = entry.map_err(failed_to("list", dir))?.path();
        let metadata = fs::symlink_metadata(&path).map_err(failed_to("measure", &path))?;
        if metadata.is_dir() {
            sync_files(&path)?;
        } else if metadata.is_file() && metadata.len() > 0 {
            File::open(&path).and_then(|it| it.sync_all()).map_err(failed_to("sync", &path))?;
        }
    }
    sync_dir(dir)
}

/// The directory of sled's files. The other files of the checkpoint are beside it.
fn sled_dir(dir: &Path) -> PathBuf {
    dir.join("sled")
}

/// The device and inode number of a directory.
fn directory_id(dir: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(dir).map(|it| (it.dev(), it.ino()))
}

/// The disk space that a file or a directory takes, in bytes. Files that cannot be read are not
/// counted, because an open checkpoint creates and removes files all the time.
fn disk_usage(path: &Path) -> u64 {
    let Ok(meta) = fs::symlink_metadata(path) else { return 0 };
    let own = meta.blocks() * 512;
    if !meta.is_dir() {
        return own;
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    own + entries.map(|it| disk_usage(&it.path())).sum::<u64>()
}

/// Sends all entries after the header in chunks, until the receiver is dropped.
fn send_entries(sled: &SledHandle, sender: &ResultSender<Entries>) {
    let mut next = metadata_key(b"");
    loop {
        let chunk = sled.run("read the entries", |db| read_chunk(db, &next));
        let is_last = match &chunk {
            Ok(chunk) => match chunk.last() {
                Some((last, _)) => {
                    next = last.to_vec();
                    // The smallest key after the last one.
                    next.push(0);
                    false
                }
                None => return,
            },
            Err(_) => true,
        };
        if sender.send(chunk).is_err() || is_last {
            return;
        }
    }
}

/// Keys with their values, as sled returns them.
type Entries = Vec<(::sled::InlineArray, ::sled::InlineArray)>;

fn read_chunk(db: &Db, from: &[u8]) -> io::Result<Entries> {
    let mut found: Entries = Vec::new();
    let mut bytes = 0;
    for entry in db.range(from..) {
        let (key, value) = entry?;
        bytes += value.len();
        found.push((key, value));
        if found.len() >= MAX_CHUNK_RECORDS || bytes >= MAX_CHUNK_BYTES {
            break;
        }
    }
    Ok(found)
}
