//! Computes the hash that an upstream etcd returns for the content of a snapshot file. Quorate's
//! engine hashes differently, and with this, a drill needs no etcd binary.
//!
//! Source: etcd's `storage/mvcc/hash.go`.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufReader, BufWriter, Read, Seek, Write};

use quorate_engine::snapshot_file::read_stored_records;

use crate::{Reserve, Result, Scratch, SparingWriter};

/// The keys are divided into groups of about this many records, to bound the memory.
const RECORDS_PER_PASS: usize = 100_000;

/// The hash at the file's last revision, as if it were compacted to `compacted`.
pub(super) fn etcd_hash(file: &File, compacted: i64, scratch: &Scratch) -> Result<u32> {
    // Of the compacted records, etcd hashes those that are still current. If no key exists any
    // more, it hashes all that the compaction has kept.
    let mut is_current = current_records(file, i64::MAX, scratch)?;
    if !is_current.contains(&true) {
        is_current = current_records(file, compacted, scratch)?;
    }
    let (mut hash, mut is_current) = (crc32c::crc32c(b"key"), is_current.into_iter());
    read_stored_records(file, |record| {
        if is_current.next() == Some(true) || record.revision > compacted {
            hash = record.stored.iter().fold(hash, |hash, it| crc32c::crc32c_append(hash, it));
        }
        Ok(())
    })?;
    Ok(hash)
}

/// For each record up to a revision, whether it is the value of its key at that revision.
fn current_records(file: &File, revision: i64, scratch: &Scratch) -> Result<Vec<bool>> {
    let (key_hashes, hasher, mut is_current) = (scratch.file()?, RandomState::new(), Vec::new());
    let mut output = BufWriter::new(SparingWriter::new(&key_hashes, Reserve::Whole));
    read_stored_records(file, |record| {
        if record.revision > revision {
            return Ok(());
        }
        is_current.push(!record.is_tombstone);
        output.write_all(&hasher.hash_one(&record.key).to_le_bytes())
    })?;
    output.flush()?;
    let (mut input, mut last_records) = (BufReader::new(&key_hashes), HashMap::new());
    let passes = is_current.len().div_ceil(RECORDS_PER_PASS) as u64;
    for pass in 0..passes {
        input.rewind()?;
        last_records.clear();
        for record in 0..is_current.len() {
            let mut key = [0; 8];
            input.read_exact(&mut key)?;
            if u64::from_le_bytes(key) % passes == pass
                && let Some(previous) = last_records.insert(key, record)
            {
                is_current[previous] = false;
            }
        }
    }
    Ok(is_current)
}
