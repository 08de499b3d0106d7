//! Gives the space of removed files back a little at a time.
//!
//! When the last descriptor of a removed file is closed, the file system frees all of its blocks at once. If it also
//! discards them, the disk does nothing else meanwhile: for a segment of the log, that stops all syncs for 100 ms.
//! So one thread of the process shortens such files step by step, and closes them when little is left.
//!
//! Shortening a file destroys it for everybody. So it is only closed if it has another name, such as a hard link that
//! somebody has made as a copy, or if a reader has [announced](announce_reader) itself.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

const STEP_BYTES: u64 = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Each further one of these that waits shortens the pause, so that the thread keeps up with any rate of writes.
const BACKLOG_UNIT_BYTES: u64 = 64 << 20;
/// With less free space than this, the room is needed more than a quiet disk.
const SHORT_OF_ROOM_BYTES: u64 = 256 << 20;

static REMOVED_FILES: LazyLock<Sender<File>> = LazyLock::new(|| {
    let (sender, receiver) = mpsc::channel();
    // Without the thread, sending fails and closes the file, which frees it at once.
    let _ = thread::Builder::new().name("freeing".to_owned()).spawn(move || run(&receiver));
    sender
});

/// Takes over a file whose name was removed, and that its owner no longer reads. It has to be open for writing.
pub(super) fn free_gradually(file: File) {
    let _ = REMOVED_FILES.send(file);
}

/// Keeps a file whole for as long as it is open here, even if its owner removes it.
pub(super) fn announce_reader(file: &File, path: &Path) -> io::Result<()> {
    // On a file system without locks, the owner gets none either, and shortens nothing.
    let _ = file.try_lock_shared();

    // Its owner may have removed it since it was opened, and have begun to shorten it.
    path.metadata().map(drop)
}

fn run(removed_files: &Receiver<File>) {
    let mut backlog = Backlog::default();
    while let Ok(first) = removed_files.recv() {
        backlog.add(first);
        while let Some(pause) = backlog.take_step(available_bytes) {
            thread::sleep(pause);
            for file in removed_files.try_iter() {
                backlog.add(file);
            }
        }
    }
}

/// The files that are being shortened, each with its present length.
#[derive(Default)]
struct Backlog(VecDeque<(File, u64)>);

impl Backlog {
    fn add(&mut self, file: File) {
        if let Ok(metadata) = file.metadata()
            && metadata.nlink() == 0
            && metadata.len() > STEP_BYTES
            && file.try_lock().is_ok()
        {
            self.0.push_back((file, metadata.len()));
        }
    }

    /// Shortens or closes the oldest file, and returns the pause before the next step; `None` if there was no file.
    fn take_step(&mut self, available_bytes: impl Fn(&File) -> Option<u64>) -> Option<Duration> {
        let (file, length) = self.0.pop_front()?;
        if available_bytes(&file).is_none_or(|bytes| bytes < SHORT_OF_ROOM_BYTES) {
            return Some(Duration::ZERO);
        }

        let rest = length.saturating_sub(STEP_BYTES);
        if rest > 0 && file.set_len(rest).is_ok() {
            self.0.push_front((file, rest));
        }
        Some(pause_beside(self.0.iter().map(|(_, length)| length).sum()))
    }
}

fn available_bytes(file: &File) -> Option<u64> {
    let volume = rustix::fs::fstatvfs(file).ok()?;
    Some(volume.f_bavail.saturating_mul(volume.f_frsize))
}

/// The pause halves with each unit of the backlog.
fn pause_beside(backlog_bytes: u64) -> Duration {
    STEP_PAUSE / (1 << (backlog_bytes / BACKLOG_UNIT_BYTES).min(31))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const LENGTH: u64 = 2 * STEP_BYTES + 1;

    fn create(path: &Path) -> File {
        let file = File::create(path).unwrap();
        file.set_len(LENGTH).unwrap();
        file
    }

    /// Removes the file, and returns its length after each step, as another descriptor sees it.
    fn lengths_while_freed(path: &Path, owned: File, other: &File) -> Vec<u64> {
        fs::remove_file(path).unwrap();
        let mut backlog = Backlog::default();
        backlog.add(owned);
        let steps = std::iter::from_fn(|| backlog.take_step(|_| Some(SHORT_OF_ROOM_BYTES)));
        steps.map(|_| other.metadata().unwrap().len()).collect()
    }

    #[test]
    fn a_removed_file_is_shortened_in_steps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let (owned, other) = (create(&path), File::open(&path).unwrap());

        assert_eq!(lengths_while_freed(&path, owned, &other), [STEP_BYTES + 1, 1, 1]);
    }

    #[test]
    fn a_file_is_closed_at_once_if_the_room_is_short_or_unknown() {
        for available in [Some(SHORT_OF_ROOM_BYTES - 1), None] {
            let file = tempfile::tempfile().unwrap();
            file.set_len(LENGTH).unwrap();
            let mut backlog = Backlog::default();
            backlog.add(file);

            assert_eq!(backlog.take_step(|_| available), Some(Duration::ZERO));
            assert_eq!(backlog.take_step(|_| available), None);
        }
    }

    #[test]
    fn a_file_with_another_name_or_a_reader_stays_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let keepers: [&dyn Fn(&File); 2] =
            [&|_| fs::hard_link(&path, dir.path().join("copy")).unwrap(), &|reader| {
                announce_reader(reader, &path).unwrap();
            }];

        for keep in keepers {
            let (owned, other) = (create(&path), File::open(&path).unwrap());
            keep(&other);
            assert!(lengths_while_freed(&path, owned, &other).is_empty());
            assert_eq!(other.metadata().unwrap().len(), LENGTH);
        }
    }

    #[test]
    fn a_reader_that_comes_too_late_finds_the_file_gone_and_not_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let (owned, reader) = (create(&path), File::open(&path).unwrap());
        fs::remove_file(&path).unwrap();

        let mut backlog = Backlog::default();
        backlog.add(owned);
        assert_eq!(announce_reader(&reader, &path).unwrap_err().kind(), io::ErrorKind::NotFound);

        while backlog.take_step(available_bytes).is_some() {}
        assert_eq!(announce_reader(&reader, &path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn the_pause_shrinks_with_the_backlog() {
        assert_eq!(pause_beside(BACKLOG_UNIT_BYTES - 1), STEP_PAUSE);
        assert_eq!(pause_beside(BACKLOG_UNIT_BYTES), STEP_PAUSE / 2);
        assert_eq!(pause_beside(u64::MAX), Duration::ZERO);
    }
}
