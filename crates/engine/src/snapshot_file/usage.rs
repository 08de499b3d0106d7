//! Sums the records of a snapshot file into prefixes, in bounded memory.
//!
//! Only the end of a file tells whether a record is the newest of its key. So the first pass finds
//! those records, and the last pass sums. If the keys are too many for the memory, they are divided
//! by their hashes among further passes.

use std::cmp::Reverse;
use std::hash::{DefaultHasher, Hasher};
use std::io::{Read, Seek};

use quorate_io::proto::quoratepb::Amounts;

use super::{FileError, Summary, read_records};
use crate::mvcc::Record;
use crate::usage::PrefixSums;

/// The most records that a pass remembers, in 128 MiB. It finds the newest ones of at least three
/// quarters as many keys.
const MAX_REMEMBERED_RECORDS: usize = 8 << 20;

/// A file of any type, so that the passes are compiled in this crate, with its optimisation.
pub trait ReadSeek: Read + Seek {}

impl<T: Read + Seek> ReadSeek for T {}

/// Checks a whole file, and adds its keys to `sums`, which are empty. With `count_writes`, the records
/// after the compacted revision count as writes. The file's checksum is not verified.
///
/// The file is read twice, and once more for each further six million keys. `on_pass` is called before
/// each pass with its number, from 1.
///
/// # Errors
///
/// [`FileError`].
pub fn read_usage(
    file: &mut dyn ReadSeek,
    mut sums: PrefixSums,
    count_writes: bool,
    on_pass: &mut dyn FnMut(usize),
) -> Result<(Summary, PrefixSums), FileError> {
    let (mut passes, prefix) = (0, sums.prefix().to_vec());
    let mut read = |visit: &mut dyn FnMut(usize, &Record)| {
        passes += 1;
        on_pass(passes);
        let mut position = 0;
        read_records(&mut *file, |record| {
            if record.kv.key.starts_with(&prefix) {
                visit(position, &record);
                position += 1;
            }
            Ok::<_, FileError>(())
        })
    };

    let mut search = Search::new(MAX_REMEMBERED_RECORDS);
    let summary = read(&mut |position, record| {
        sums.add(&record.kv.key, amounts(record, false, count_writes));
        search.add(position, &record.kv.key);
    })?;
    while search.end_pass() {
        read(&mut |position, record| search.add(position, &record.kv.key))?;
    }
    sums.recount(|sums| {
        read(&mut |position, record| {
            let is_live = search.is_newest(position) && !record.tombstone;
            let is_write = count_writes && record.revision.main > summary.compacted;
            sums.add(&record.kv.key, amounts(record, is_live, is_write));
        })
    })?;
    Ok((summary, sums))
}

fn amounts(record: &Record, is_live: bool, is_write: bool) -> Amounts {
    let size_if = |condition| if condition { record.size() } else { 0 };
    Amounts {
        keys: is_live.into(),
        live_bytes: size_if(is_live),
        history_bytes: size_if(!is_live),
        writes: is_write.into(),
        written_bytes: size_if(is_write),
    }
}

/// Finds the newest record of each key. Keys are told apart by a hash of 64 bits. Among 30 million,
/// one in 40,000 files has two with the same, and then one key is counted as history.
struct Search {
    /// The hash of each record's key, and its position.
    records: Vec<(u64, Reverse<usize>)>,
    max_records: usize,
    /// The first and the last hash that this pass looks at.
    hashes: (u64, u64),
    /// One bit for each position.
    newest: Vec<u64>,
}

impl Search {
    fn new(max_records: usize) -> Search {
        // Pages that are never used take no memory, whereas growing would copy them.
        let records = Vec::with_capacity(max_records);
        Search { records, max_records, hashes: (0, u64::MAX), newest: Vec::new() }
    }

    fn add(&mut self, position: usize, key: &[u8]) {
        if self.records.len() == self.max_records {
            self.keep_newest();
            let max_keys = self.max_records / 4 * 3;
            if self.records.len() > max_keys {
                self.records.truncate(max_keys);
                self.hashes.1 = self.records[max_keys - 1].0;
            }
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(key);
        let hash = hasher.finish();
        if (self.hashes.0..=self.hashes.1).contains(&hash) {
            self.records.push((hash, Reverse(position)));
        }
    }

    fn keep_newest(&mut self) {
        self.records.sort_unstable();
        self.records.dedup_by_key(|it| it.0);
    }

    /// Returns whether another pass is needed.
    fn end_pass(&mut self) -> bool {
        self.keep_newest();
        for (_, Reverse(position)) in self.records.drain(..) {
            self.newest.resize(self.newest.len().max(position / 64 + 1), 0);
            self.newest[position / 64] |= 1 << (position % 64);
        }
        let Some(next) = self.hashes.1.checked_add(1) else { return false };
        self.hashes = (next, u64::MAX);
        true
    }

    fn is_newest(&self, position: usize) -> bool {
        self.newest.get(position / 64).is_some_and(|it| it & (1 << (position % 64)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_records_are_found_in_several_passes_if_the_keys_do_not_fit() {
        for (keys, expected_passes) in [(70, 1..=1), (1000, 10..=14)] {
            let (mut search, mut passes) = (Search::new(100), 0);
            while passes == 0 || search.end_pass() {
                (0..3500_usize).for_each(|it| search.add(it, &(it % keys).to_be_bytes()));
                assert!(search.records.len() <= 100);
                passes += 1;
            }
            assert!((0..4000).filter(|it| search.is_newest(*it)).eq(3500 - keys..3500));
            assert!(expected_passes.contains(&passes), "{passes}");
        }
    }
}
