//! Simulated disks. A power loss discards a random part of the writes that were not synced.
//!
//! The first component of a path names the disk. Each file has its current content, its durable
//! content, and a list of the writes that were not synced yet. A power loss preserves a random
//! selection of the sectors of these writes. Creations, renames and removals in a directory also
//! become durable only when the directory is synced. Of those that were not synced, a power loss
//! preserves a random number, beginning with the earliest. If only the process is killed, nothing
//! is lost.
//!
//! A process that was killed or lost its power gets errors for all files that it had open, and
//! cannot change them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{SimulationRun, coroutine, threads, with_run};

/// The size of a sector in bytes. A disk writes a sector either completely or not at all.
const SECTOR_BYTES: usize = 512;
/// How often an fdatasync or a read looks whether its disk still hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct SimulatedDisks(BTreeMap<PathBuf, Disk>);

#[derive(Clone, Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "the faults are independent")]
struct Disk {
    /// The files by inode number.
    inodes: BTreeMap<u64, Inode>,
    last_inode: u64,
    /// All directories and files by path, as the running process sees them.
    entries: BTreeMap<PathBuf, DirEntry>,
    /// The directories and files that would still exist after a power loss.
    durable_entries: BTreeMap<PathBuf, DirEntry>,
    /// The creations, renames and removals in each directory that are not durable yet.
    unsynced_changes: BTreeMap<PathBuf, Vec<DirChange>>,
    /// The shortest and the longest duration of an fdatasync.
    sync_duration: Range<Duration>,
    is_full: bool,
    /// No fdatasync ends meanwhile.
    is_hung: bool,
    /// No read ends meanwhile, unless the page cache has its bytes.
    has_hung_reads: bool,
    /// Reports an fdatasync of the log as successful without making anything durable.
    ignores_log_syncs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirEntry {
    Dir,
    /// A file with this inode number.
    File(u64),
}

#[derive(Clone, Debug)]
enum DirChange {
    Created(PathBuf, DirEntry),
    Renamed(PathBuf, PathBuf),
    Removed(PathBuf),
}

#[derive(Clone, Debug, Default)]
struct Inode {
    bytes: Vec<u8>,
    durable_bytes: Vec<u8>,
    /// The offset and the bytes of each write since the last sync.
    unsynced_writes: Vec<(usize, Vec<u8>)>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. The machine keeps running, so nothing that was written is lost.
    Killed,
    /// The machine loses its power.
    PowerLost,
}

/// An open file.
#[derive(Debug)]
pub(crate) struct File {
    disk: PathBuf,
    inode: u64,
}

fn disk_path(path: &Path) -> PathBuf {
    path.components().take(2).collect()
}

fn disk_removed_error() -> io::Error {
    io::Error::other("the disk was removed")
}

impl SimulationRun {
    fn disk(&mut self, path: &Path) -> io::Result<&mut Disk> {
        self.disks.0.get_mut(&disk_path(path)).ok_or_else(disk_removed_error)
    }
}

/// Attaches an empty disk.
pub fn attach(disk: &Path) {
    with_run(|run| {
        let sync_duration = Duration::ZERO..Duration::from_millis(1);
        let mut it = Disk { sync_duration, ..Disk::default() };
        it.entries.insert(disk.to_owned(), DirEntry::Dir);
        it.durable_entries.insert(disk.to_owned(), DirEntry::Dir);
        run.disks.0.insert(disk.to_owned(), it);
    });
}

/// Ends all use of a disk by its process, and attaches the disk with its remaining content under a
/// new path.
pub fn reattach(disk: &Path, crash: Crash, new_path: &Path) {
    with_run(|run| {
        let Some(mut it) = run.disks.0.remove(disk) else { return };
        if crash == Crash::PowerLost {
            it.lose_power(run);
        }
        run.disks.0.insert(new_path.to_owned(), it.with_new_root(disk, new_path));
    });
}

/// Sets the shortest and the longest duration of an fdatasync; each takes a random time in between.
pub fn set_sync_duration(disk: &Path, time: Range<Duration>) {
    with_run(|run| {
        if let Ok(it) = run.disk(disk) {
            it.sync_duration = time;
        }
    });
}

/// Makes a disk full, or not full any more.
pub fn set_full(disk: &Path, is_full: bool) {
    with_run(|run| {
        if let Ok(it) = run.disk(disk) {
            it.is_full = is_full;
        }
    });
}

/// Makes each fdatasync wait, or lets those that wait end.
pub fn set_hung(disk: &Path, is_hung: bool) {
    with_run(|run| {
        if let Ok(it) = run.disk(disk) {
            it.is_hung = is_hung;
        }
    });
}

/// Makes the reads of threads wait, or lets those that wait end.
pub fn set_reads_hung(disk: &Path, is_hung: bool) {
    with_run(|run| {
        if let Ok(it) = run.disk(disk) {
            it.has_hung_reads = is_hung;
        }
    });
}

/// Makes a disk report each fdatasync of the log as successful without doing it.
pub fn ignore_log_syncs(disk: &Path) {
    with_run(|run| {
        if let Ok(it) = run.disk(disk) {
            it.ignores_log_syncs = true;
        }
    });
}

impl Disk {
    fn lose_power(&mut self, run: &mut SimulationRun) {
        for (_, changes) in std::mem::take(&mut self.unsynced_changes) {
            let preserved_changes = run.random_below(changes.len() as u64 + 1);
            for change in changes.into_iter().take(usize::try_from(preserved_changes).unwrap_or(0))
            {
                change.apply(&mut self.durable_entries);
            }
        }
        // A file is lost if a directory that contains it is lost.
        let entries = self.durable_entries.clone();
        let exists = |path: &Path| {
            path.ancestors()
                .skip(1)
                .all(|it| it.components().count() < 2 || entries.contains_key(it))
        };
        self.durable_entries.retain(|path, _| exists(path));
        self.entries = self.durable_entries.clone();
        for inode in self.inodes.values_mut() {
            inode.lose_power(run);
        }
        let used: Vec<_> = self.entries.values().copied().collect();
        self.inodes.retain(|id, _| used.contains(&DirEntry::File(*id)));
    }

    fn with_new_root(self, from: &Path, to: &Path) -> Disk {
        let new_path_of =
            |it: &PathBuf| it.strip_prefix(from).map_or_else(|_| it.clone(), |rest| to.join(rest));
        let entries = |it: BTreeMap<PathBuf, DirEntry>| {
            it.iter().map(|(at, node)| (new_path_of(at), *node)).collect()
        };
        let change = |it: DirChange| match it {
            DirChange::Created(at, node) => DirChange::Created(new_path_of(&at), node),
            DirChange::Renamed(at, new) => DirChange::Renamed(new_path_of(&at), new_path_of(&new)),
            DirChange::Removed(at) => DirChange::Removed(new_path_of(&at)),
        };
        let unsynced_changes = self.unsynced_changes.into_iter();
        let unsynced_changes = unsynced_changes
            .map(|(at, all)| (new_path_of(&at), all.into_iter().map(change).collect()));
        Disk {
            entries: entries(self.entries),
            durable_entries: entries(self.durable_entries),
            unsynced_changes: unsynced_changes.collect(),
            ..self
        }
    }

    fn apply_dir_change(&mut self, dir: &Path, change: DirChange) {
        change.clone().apply(&mut self.entries);
        self.unsynced_changes.entry(dir.to_owned()).or_default().push(change);
    }

    fn find_entry(&self, path: &Path) -> io::Result<DirEntry> {
        self.entries.get(path).copied().ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn file_inode(&mut self, path: &Path) -> io::Result<(u64, &mut Inode)> {
        match self.find_entry(path)? {
            DirEntry::File(id) => {
                Ok((id, self.inodes.get_mut(&id).ok_or_else(disk_removed_error)?))
            }
            DirEntry::Dir => Err(ErrorKind::IsADirectory.into()),
        }
    }
}

impl DirChange {
    fn apply(self, entries: &mut BTreeMap<PathBuf, DirEntry>) {
        match self {
            DirChange::Created(path, node) => {
                entries.insert(path, node);
            }
            DirChange::Renamed(from, to) => {
                if let Some(node) = entries.remove(&from) {
                    entries.insert(to, node);
                }
            }
            DirChange::Removed(path) => entries.retain(|it, _| !it.starts_with(&path)),
        }
    }
}

impl Inode {
    fn lose_power(&mut self, run: &mut SimulationRun) {
        for (at, bytes) in std::mem::take(&mut self.unsynced_writes) {
            // 0: all of the write is preserved; 1: some of its sectors; 2: nothing.
            let outcome = run.random_below(3);
            let mut position = 0;
            while position < bytes.len() {
                let start = at + position;
                let end = (start / SECTOR_BYTES + 1) * SECTOR_BYTES;
                let count = (end - start).min(bytes.len() - position);
                if outcome == 0 || (outcome == 1 && run.random_below(2) == 0) {
                    write_bytes(&mut self.durable_bytes, start, &bytes[position..position + count]);
                }
                position += count;
            }
        }
        self.bytes = self.durable_bytes.clone();
    }
}

fn write_bytes(into: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    if into.len() < at + bytes.len() {
        into.resize(at + bytes.len(), 0);
    }
    into[at..at + bytes.len()].copy_from_slice(bytes);
}

fn to_usize(at: u64) -> usize {
    usize::try_from(at).unwrap_or(usize::MAX)
}

impl File {
    pub(crate) fn open(path: &Path, _: bool) -> io::Result<File> {
        with_run(|run| {
            let inode = run.disk(path)?.file_inode(path)?.0;
            Ok(File { disk: disk_path(path), inode })
        })
    }

    pub(crate) fn create(path: &Path) -> io::Result<File> {
        with_run(|run| {
            let disk = run.disk(path)?;
            let dir = path.parent().ok_or(ErrorKind::NotFound)?.to_owned();
            disk.find_entry(&dir)?;
            if disk.is_full {
                return Err(ErrorKind::StorageFull.into());
            }
            // An existing file gets a new inode as well, instead of being truncated. No caller
            // relies on keeping the old one.
            disk.last_inode += 1;
            let inode = disk.last_inode;
            disk.inodes.insert(inode, Inode::default());
            disk.apply_dir_change(&dir, DirChange::Created(path.to_owned(), DirEntry::File(inode)));
            Ok(File { disk: disk_path(path), inode })
        })
    }

    #[allow(clippy::unused_self, reason = "the same signature as in `system.rs`")]
    pub(crate) fn mark_removed(&self) {}

    fn with_disk<T>(
        &self,
        operation: impl FnOnce(&mut Disk, u64) -> io::Result<T>,
    ) -> io::Result<T> {
        with_run(|run| operation(run.disk(&self.disk)?, self.inode))
    }

    fn with_inode<T>(&self, operation: impl FnOnce(&mut Inode) -> io::Result<T>) -> io::Result<T> {
        self.with_disk(|disk, id| {
            operation(disk.inodes.get_mut(&id).ok_or_else(disk_removed_error)?)
        })
    }

    pub(crate) fn length(&self) -> io::Result<u64> {
        self.with_inode(|it| Ok(it.bytes.len() as u64))
    }

    pub(crate) fn read_exact_at(&self, buffer: &mut [u8], at: u64) -> io::Result<()> {
        threads::preempt();
        while coroutine::may_block() && self.with_disk(|disk, _| Ok(disk.has_hung_reads))? {
            coroutine::block_on(tokio::time::sleep(HANG_CHECK_INTERVAL));
        }
        self.with_inode(|it| {
            let at = to_usize(at);
            let end = at.saturating_add(buffer.len());
            let bytes = it.bytes.get(at..end).ok_or(ErrorKind::UnexpectedEof)?;
            buffer.copy_from_slice(bytes);
            Ok(())
        })
    }

    pub(crate) fn read_at(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.read_exact_at(&mut bytes, at).map(|()| bytes)
    }

    /// The simulated page cache lacks a random part of each file.
    pub(crate) fn read_cached_at(&self, at: u64, length: usize) -> io::Result<Vec<u8>> {
        if super::random_bool(30) {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.read_at(at, length)
    }

    #[allow(clippy::unused_self, reason = "the same signature as in `system.rs`")]
    pub(crate) fn prefetch(&self, _: u64, _: u64) {}

    pub(crate) fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        self.with_disk(|disk, id| {
            let is_full = disk.is_full;
            let it = disk.inodes.get_mut(&id).ok_or_else(disk_removed_error)?;
            let at = to_usize(at);
            if is_full && at + bytes.len() > it.bytes.len() {
                return Err(ErrorKind::StorageFull.into());
            }
            write_bytes(&mut it.bytes, at, bytes);
            it.unsynced_writes.push((at, bytes.to_vec()));
            Ok(())
        })
    }

    pub(crate) async fn sync_data(&self) -> io::Result<()> {
        let duration = with_run(|run| {
            let range = run.disk(&self.disk)?.sync_duration.clone();
            Ok::<_, io::Error>(run.random_duration(&range))
        })?;
        tokio::time::sleep(duration).await;
        while self.with_disk(|disk, _| Ok(disk.is_hung))? {
            tokio::time::sleep(HANG_CHECK_INTERVAL).await;
        }
        if self.with_disk(|disk, _| Ok(disk.ignores_log_syncs))? { Ok(()) } else { self.sync_all() }
    }

    pub(crate) fn sync_all(&self) -> io::Result<()> {
        self.with_inode(|it| {
            for (at, bytes) in std::mem::take(&mut it.unsynced_writes) {
                write_bytes(&mut it.durable_bytes, at, &bytes);
            }
            Ok(())
        })
    }
}

pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    with_run(|run| Ok(run.disk(path)?.file_inode(path)?.1.bytes.clone()))
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    with_run(|run| {
        let disk = run.disk(from)?;
        disk.find_entry(from)?;
        let dir = to.parent().ok_or(ErrorKind::NotFound)?.to_owned();
        disk.apply_dir_change(&dir, DirChange::Renamed(from.to_owned(), to.to_owned()));
        Ok(())
    })
}

fn remove_entry(path: &Path) -> io::Result<()> {
    with_run(|run| {
        let disk = run.disk(path)?;
        disk.find_entry(path)?;
        let dir = path.parent().ok_or(ErrorKind::NotFound)?.to_owned();
        disk.apply_dir_change(&dir, DirChange::Removed(path.to_owned()));
        Ok(())
    })
}

pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    remove_entry(path)
}

pub(crate) fn remove_dir_all(path: &Path) -> io::Result<()> {
    remove_entry(path)
}

pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    with_run(|run| {
        let disk = run.disk(path)?;
        let dir = path.parent().ok_or(ErrorKind::NotFound)?.to_owned();
        disk.find_entry(&dir)?;
        if disk.is_full {
            return Err(ErrorKind::StorageFull.into());
        }
        disk.apply_dir_change(&dir, DirChange::Created(path.to_owned(), DirEntry::Dir));
        Ok(())
    })
}

pub(crate) fn create_dir_all(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|it| !exists(it)).collect();
    missing.into_iter().rev().try_for_each(create_dir)
}

pub(crate) fn list_dir(path: &Path) -> io::Result<Vec<PathBuf>> {
    with_run(|run| {
        let disk = run.disk(path)?;
        disk.find_entry(path)?;
        let entries = disk.entries.keys().filter(|it| it.parent() == Some(path));
        Ok(entries.cloned().collect())
    })
}

pub(crate) fn available_bytes(path: &Path) -> u64 {
    if with_run(|run| run.disk(path).is_ok_and(|it| it.is_full)) { 0 } else { u64::MAX }
}

pub(crate) fn exists(path: &Path) -> bool {
    with_run(|run| run.disk(path).is_ok_and(|it| it.find_entry(path).is_ok()))
}

pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    with_run(|run| {
        let disk = run.disk(path)?;
        disk.find_entry(path)?;
        for change in disk.unsynced_changes.remove(path).unwrap_or_default() {
            change.apply(&mut disk.durable_entries);
        }
        Ok(())
    })
}
