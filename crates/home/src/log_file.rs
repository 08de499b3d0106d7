//! The log of a node and its engine, and how it is kept from growing without limit.
//!
//! Several processes append to this file, and an upstream etcd outlives the `quorate node` that
//! watches the length. So the engine can neither write to a pipe nor be told to open another file.
//! Instead, the log is rotated as by logrotate's `copytruncate`: when it is longer than
//! [`MAX_LOG_BYTES`], its end is copied to `log.1`, which is replaced, and the log is emptied.
//! Lines that are written between these two acts are lost; that is one or two at most.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The log is rotated when it is longer than this, in bytes. `log.1` is at most as long.
pub const MAX_LOG_BYTES: u64 = 16 << 20;
/// How many more bytes are copied if other processes append lines during the copy.
const COPY_MARGIN_BYTES: u64 = 1 << 20;

/// The log, as read by one process.
///
/// A position is the number of bytes since the beginning that the file had when this value was
/// created. Positions continue when the log is rotated, so a reader can go on from its last
/// position.
#[derive(Clone, Debug)]
pub struct LogFile {
    path: PathBuf,
    max_bytes: u64,
    /// The position of the first byte that is now in the file.
    start: u64,
    /// How many bytes before that position are in `log.1`.
    previous_length: u64,
}

impl LogFile {
    /// The log at this path. Does not access the file system.
    pub fn new(path: PathBuf) -> Self {
        LogFile { path, max_bytes: MAX_LOG_BYTES, start: 0, previous_length: 0 }
    }

    /// The path of `log.1`, which has the lines before the last rotation.
    pub fn previous_path(&self) -> PathBuf {
        self.path.with_extension("1")
    }

    /// The position at which the log now ends.
    pub fn end_position(&self) -> u64 {
        self.start.saturating_add(file_length(&self.path))
    }

    /// Whether the log has to be rotated. If the file does not exist, the node logs elsewhere, and
    /// the answer is `false`.
    pub fn is_too_long(&self) -> bool {
        file_length(&self.path) > self.max_bytes
    }

    /// Copies the end of the log to `log.1` and empties the log.
    ///
    /// # Errors
    ///
    /// If the end could not be copied, or the log could not be emptied. In the first case the log
    /// is emptied all the same, because the disk may be full.
    pub fn rotate(&mut self) -> io::Result<()> {
        let log = OpenOptions::new().read(true).write(true).open(&self.path)?;
        let copied = self.copy_end(&log);
        let length = log.metadata()?.len();
        log.set_len(0)?;

        // The copy tells exactly how far the log was read. If it failed, the length of the log is
        // used, which may have grown since.
        let (end, previous_length) = copied.as_ref().map_or((length, 0), |copied| *copied);
        self.start += end;
        self.previous_length = previous_length;
        copied.map(|_| ())
    }

    /// Copies the last whole lines to `log.1`. Returns the offset up to which the log was read, and
    /// the number of bytes that were copied.
    fn copy_end(&self, log: &File) -> io::Result<(u64, u64)> {
        let previous = self.previous_path();
        let length = log.metadata()?.len();
        let start = length.saturating_sub(self.max_bytes);

        let copy = || {
            // The old `log.1` is removed first, because the new one may need its space.
            match fs::remove_file(&previous) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }

            let mut from = log;
            from.seek(SeekFrom::Start(start))?;
            let mut from = BufReader::new(from.take(self.max_bytes + COPY_MARGIN_BYTES));
            let partial_line =
                if start == 0 { 0 } else { from.read_until(b'\n', &mut Vec::new())? };

            let mut to = OpenOptions::new()
                .create(true)
                .write(true)
                .truncate(true)
                .mode(0o600)
                .open(&previous)?;
            let copied_bytes = io::copy(&mut from, &mut to)?;
            Ok((start + partial_line as u64 + copied_bytes, copied_bytes))
        };
        copy().inspect_err(|_| {
            // An incomplete copy is deleted, because it only takes space.
            let _ = fs::remove_file(&previous);
        })
    }

    /// Reads at most `most` bytes from position `from` on, or from the first later position that
    /// still exists. Returns the position at which the bytes begin, and the bytes.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn read(&self, from: u64, most: u64) -> io::Result<(u64, Vec<u8>)> {
        let from = from.max(self.start - self.previous_length);
        let mut bytes = Vec::new();
        if let Some(back) = self.start.checked_sub(from).filter(|back| *back > 0) {
            let mut previous = File::open(self.previous_path())?;
            previous.seek(SeekFrom::Start(self.previous_length - back))?;
            previous.take(most).read_to_end(&mut bytes)?;
        }

        let mut log = File::open(&self.path)?;
        log.seek(SeekFrom::Start(from.saturating_sub(self.start)))?;
        log.take(most - bytes.len() as u64).read_to_end(&mut bytes)?;
        Ok((from, bytes))
    }

    /// Reads at most `most` bytes of whole lines, and advances `position`. An incomplete last line
    /// is left for the next call, so that no message is cut in two.
    ///
    /// # Errors
    ///
    /// The log cannot be read.
    pub fn read_lines(&self, position: &mut u64, most: u64) -> io::Result<Vec<u8>> {
        let (at, mut bytes) = self.read(*position, most)?;
        let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => last + 1,
            // The end of a line that is longer than the buffer is not waited for.
            None if bytes.len() as u64 == most => bytes.len(),
            None => 0,
        };

        bytes.truncate(end);
        *position = at + end as u64;
        Ok(bytes)
    }
}

fn file_length(path: &Path) -> u64 {
    fs::metadata(path).ok().filter(fs::Metadata::is_file).map_or(0, |metadata| metadata.len())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn new_log(max_bytes: u64) -> (tempfile::TempDir, LogFile, File) {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("log");
        let writer = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        (root, LogFile { max_bytes, ..LogFile::new(path) }, writer)
    }

    #[test]
    fn a_reader_that_follows_the_log_misses_nothing_that_a_rotation_keeps() {
        let (_root, mut log, mut writer) = new_log(1000);
        let mut at = 0;
        let mut read = String::new();
        let mut written = String::new();
        for line in 0..1000 {
            let line = format!("line {line}\n");
            writer.write_all(line.as_bytes()).unwrap();
            written.push_str(&line);
            if log.is_too_long() {
                log.rotate().unwrap();
            }
            assert!(file_length(&log.path) <= 1000 && file_length(&log.previous_path()) <= 1010);
            assert_eq!(log.end_position(), written.len() as u64);

            // Not after every line, so that rotations happen between two reads, and in two parts.
            if written.len().is_multiple_of(7) {
                for most in [30, u64::MAX] {
                    let (from, bytes) = log.read(at, most).unwrap();
                    assert_eq!(from, at, "nothing is missed");
                    at += bytes.len() as u64;
                    read.push_str(std::str::from_utf8(&bytes).unwrap());
                }
            }
        }

        assert!(
            file_length(&log.previous_path()) > 900
                && written.starts_with(&read)
                && read.len() > 5000
        );
    }

    #[test]
    fn rotating_a_much_too_long_log_keeps_only_its_last_whole_lines() {
        let (_root, mut log, mut writer) = new_log(100);
        writer.write_all("0123456789\n".repeat(1000).as_bytes()).unwrap();
        log.rotate().unwrap();
        assert_eq!(fs::read_to_string(log.previous_path()).unwrap(), "0123456789\n".repeat(9));
        assert_eq!((file_length(&log.path), log.end_position()), (0, 11_000));

        writer.write_all(b"new\n").unwrap();
        // Position 5 is no longer in the files, so reading begins at the first that is.
        let (from, bytes) = log.read(5, u64::MAX).unwrap();
        assert_eq!((from, bytes.len()), (11_000 - 99, 99 + 4));
        assert_eq!(log.read(11_000, 10).unwrap(), (11_000, b"new\n".to_vec()));
    }

    #[test]
    fn the_log_is_emptied_even_if_its_end_cannot_be_copied() {
        let (_root, mut log, mut writer) = new_log(100);
        fs::create_dir(log.previous_path()).unwrap();
        writer.write_all(&[b'x'; 300]).unwrap();
        log.rotate().unwrap_err();
        writer.write_all(b"new\n").unwrap();
        assert_eq!((file_length(&log.path), log.end_position()), (4, 304));
        assert_eq!(log.read(0, u64::MAX).unwrap(), (300, b"new\n".to_vec()));
    }

    #[test]
    fn a_missing_log_and_one_that_is_no_file_are_never_too_long() {
        let root = tempfile::tempdir().unwrap();
        assert!(!LogFile::new(root.path().join("log")).is_too_long());
        let dir = LogFile { max_bytes: 0, ..LogFile::new(root.path().to_owned()) };
        assert!(!dir.is_too_long());
    }
}
