//! Keeps downloaded segments in one temporary file, because an export may read them three times.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::{MIN_CHANGES_FOR_FULL_BYTES, Object};
use crate::{Reserve, Scratch};

/// See [the module](self).
#[derive(Debug)]
pub(crate) struct SegmentCache {
    file: Arc<File>,
    max_bytes: u64,
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    /// The verified segments, by their checksum, which covers their name.
    places: HashMap<u64, Range<u64>>,
    end: u64,
    is_enabled: bool,
}

impl SegmentCache {
    /// The cache takes as much room as the data, which is usually enough for all changes between two fulls.
    pub(crate) fn new(scratch: &Scratch, data_bytes: u64) -> io::Result<SegmentCache> {
        let max_bytes = data_bytes.max(MIN_CHANGES_FOR_FULL_BYTES);
        Ok(SegmentCache { file: Arc::new(scratch.file()?), max_bytes, state: Mutex::default() })
    }

    /// Begins to keep segments. A reader that needs each of them once leaves the room to others.
    pub(crate) fn enable(&self) {
        self.state.lock().is_enabled = true;
    }

    pub(super) fn get(&self, object: &Object) -> Option<FileRange> {
        let range = self.state.lock().places.get(&object.checksum)?.clone();
        Some(FileRange { file: Arc::clone(&self.file), range })
    }

    /// Room for a segment; `None` if the cache is full, or not enabled.
    pub(super) fn reserve(&self, object: &Object) -> Option<FileRange> {
        let mut state = self.state.lock();
        let end = state.end.checked_add(object.bytes);
        let end = end.filter(|it| state.is_enabled && *it <= self.max_bytes)?;
        let start = std::mem::replace(&mut state.end, end);
        Some(FileRange { file: Arc::clone(&self.file), range: start..end })
    }

    /// Records that a segment is in the room that was reserved for it, and is verified.
    pub(super) fn insert(&self, object: &Object, place: &FileRange) {
        self.state.lock().places.insert(object.checksum, place.range.clone());
    }
}

/// A part of a file, which is read or written from its beginning on.
#[derive(Clone, Debug)]
pub(crate) struct FileRange {
    file: Arc<File>,
    range: Range<u64>,
}

impl FileRange {
    pub(super) fn of_new_file(scratch: &Scratch, bytes: u64) -> io::Result<FileRange> {
        Ok(FileRange { file: Arc::new(scratch.file()?), range: 0..bytes })
    }

    fn limit(&self, length: usize) -> usize {
        usize::try_from(self.range.end - self.range.start).map_or(length, |it| it.min(length))
    }
}

impl Read for FileRange {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.limit(buffer.len());
        let read = self.file.read_at(&mut buffer[..length], self.range.start)?;
        self.range.start += read as u64;
        Ok(read)
    }
}

impl Write for FileRange {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Reserve::Whole.check(&self.file, bytes.len() as u64)?;
        let written = self.file.write_at(&bytes[..self.limit(bytes.len())], self.range.start)?;
        self.range.start += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::Timestamp;

    use super::super::Content;
    use super::*;

    #[test]
    fn segments_share_the_file_up_to_its_limit_and_count_only_once_they_are_verified() {
        let dir = tempfile::tempdir().unwrap();
        let cache = SegmentCache::new(&Scratch::create(dir.path()).unwrap(), 1 << 30).unwrap();
        let empty = Object::new(Content::Segment(2), 2, Timestamp(0));
        let [first, second] = [2, 3].map(|it| Object { bytes: it, checksum: it, ..empty });
        assert!(cache.reserve(&first).is_none());
        cache.enable();
        let places = [first, second].map(|it| cache.reserve(&it).unwrap());
        places[1].clone().write_all(b"bbb").unwrap();
        assert!(places[0].clone().write_all(b"aaa").is_err());
        cache.insert(&second, &places[1]);
        assert!(cache.get(&first).is_none());
        assert_eq!(io::read_to_string(cache.get(&second).unwrap()).unwrap(), "bbb");
        let fits = |bytes| cache.reserve(&Object { bytes, ..empty }).is_some();
        assert!(!fits((1 << 30) - 4) && fits((1 << 30) - 5));
    }
}
