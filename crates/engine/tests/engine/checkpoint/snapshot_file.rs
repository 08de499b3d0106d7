//! Snapshot files in etcd's format: what is written is read again, and damage never causes a panic.
//! `tests/node/differential/` exchanges such files with a real etcd.

use std::io::Cursor;
use std::ops::ControlFlow;
use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use quorate_engine::apply::{NO_QUOTA, State};
use quorate_engine::checkpoint::MemoryCheckpoint;
use quorate_engine::mvcc::{Cancellation, KeyRange, Record, Revision};
use quorate_engine::snapshot_file::{
    Checksum, FileError, Snapshot, Summary, has_same_history, read_records, summarize,
    verify_checksum,
};

const PAGE_BYTES: usize = 4096;

/// Each write is a key with the length of its value, or with `None` for a deletion.
fn state_after(writes: impl IntoIterator<Item = (u8, Option<usize>)>) -> State {
    let mut state = State::new(Arc::new(MemoryCheckpoint::default()), NO_QUOTA);
    for (key, length) in writes {
        let mut txn = state.kv.begin_txn();
        match length {
            Some(length) => assert!(txn.put(&[key], &vec![key; length], 0).is_ok()),
            None => _ = txn.delete(&KeyRange::One(vec![key].into())),
        }
        txn.commit();
    }
    state
}

fn write(snapshot: Snapshot) -> Vec<u8> {
    let mut file = Vec::new();
    snapshot.measure(|| Ok(())).unwrap().write(&mut file, || Ok(())).unwrap();
    file
}

fn read(file: &[u8]) -> Result<(Summary, Vec<Record>), FileError> {
    let mut records = Vec::new();
    let summary = read_records(Cursor::new(file), |record| {
        records.push(record);
        Ok::<_, FileError>(())
    })?;
    Ok((summary, records))
}

/// A file with a branch, deletions, and leaves of one and of several pages.
fn sample_file() -> Vec<u8> {
    let lengths = [Some(10), Some(900), None, Some(0), Some(2700), Some(5000)];
    let writes = (0..5).cycle().zip(lengths.into_iter().cycle()).take(24);
    write(Snapshot::of(&state_after(writes)).unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_file_has_the_records_of_the_moment_at_which_the_snapshot_was_taken(
        writes in vec((0..8_u8, proptest::option::weighted(0.7, 0..9000_usize)), 0..60),
        compaction in 0..40_i64,
    ) {
        let mut state = state_after(writes);
        let compacted = state.kv.compact(compaction).map_or(0, |()| compaction);
        let (revision, keys, mut expected) = (state.revision(), state.kv.key_count(), Vec::new());
        state.kv.scan(0).unwrap().for_each_from(Revision::default(), &mut |record| {
            expected.push(record.to_record());
            ControlFlow::Continue(())
        }).unwrap();
        let snapshot = Snapshot::of(&state).unwrap();
        let mut txn = state.kv.begin_txn();
        txn.put(&[0], b"later", 0).unwrap();
        txn.commit();
        state.kv.compact(revision + 1).unwrap();
        state.kv.compact_index(usize::MAX);

        let file = write(snapshot);
        let (summary, records) = read(&file).unwrap();
        prop_assert_eq!((summary.revision, summary.compacted), (revision, compacted));
        prop_assert!(records == expected);
        prop_assert_eq!(summarize(Cursor::new(&file)).unwrap().1, keys);
        prop_assert_eq!(verify_checksum(&mut Cursor::new(&file)).unwrap(), Checksum::Valid);
    }
}

#[test]
fn a_file_and_a_store_agree_exactly_if_they_are_the_same_after_the_later_compaction() {
    let write_of_key = || (0..4_u8, proptest::option::weighted(0.6, 0..3_usize));
    let compactions = [any::<Index>(), any::<Index>(), any::<Index>()];
    let cases = (vec(write_of_key(), 1..14), any::<Index>(), write_of_key(), compactions);
    proptest!(ProptestConfig::with_cases(2000), |((writes, at, other, compactions) in cases)| {
        let mut changed = writes.clone();
        *at.get_mut(&mut changed) = other;
        let (mut source, mut copy) = (state_after(writes), state_after(changed));
        let revision = source.revision();
        if copy.revision() < revision {
            return Ok(());
        }
        let revisions: Vec<_> = (1..=revision).collect();
        let [finished, scheduled, own] = compactions.map(|it| *it.get(&revisions));
        let (scheduled, later) = (scheduled.max(finished), scheduled.max(finished).max(own));
        source.kv.compact(finished).unwrap();
        copy.kv.compact(own).unwrap();
        copy.kv.compact_index(usize::MAX);
        let file = Cursor::new(write(Snapshot::of(&source).unwrap()));
        let (view, scan) = (copy.kv.detach(Cancellation::default()), copy.kv.scan(revision));
        let agrees = has_same_history(file, scheduled, &view, &scan.unwrap()).unwrap();

        let [theirs, ours] = [source, copy].map(|mut state| {
            // One of them may be compacted that far already.
            let _ = state.kv.compact(later);
            let mut records = read(&write(Snapshot::of(&state).unwrap())).unwrap().1;
            records.retain(|it| it.revision.main <= revision);
            records.retain(|it| it.revision.main > later || !it.tombstone);
            records
        });
        prop_assert_eq!(agrees, theirs == ours);
    });
}

#[test]
fn a_damaged_file_fails_its_checksum_and_is_refused_or_read_in_order() {
    let intact = sample_file();
    // Most changes hit headers and elements, and small numbers are valid pages and counts.
    let offset = prop_oneof![0..48_usize, 0..256_usize, 0..PAGE_BYTES];
    let changes = vec((any::<Index>(), offset, prop_oneof![0..32_u8, any::<u8>()]), 1..4);
    let cut = proptest::option::weighted(0.1, 0..intact.len());
    proptest!(ProptestConfig::with_cases(2000), |(changes in changes, cut in cut)| {
        let mut file = intact.clone();
        for (page, offset, byte) in changes {
            file[page.index(intact.len() / PAGE_BYTES) * PAGE_BYTES + offset] = byte;
        }
        file.truncate(cut.unwrap_or(usize::MAX));
        let checksum = verify_checksum(&mut Cursor::new(&file)).unwrap();
        prop_assert_eq!(checksum == Checksum::Valid, file == intact);
        match read(&file) {
            Ok((_, records)) => prop_assert!(records.is_sorted_by(|a, b| a.revision < b.revision)),
            Err(error) => prop_assert!(!matches!(error, FileError::Io(_)), "{error}"),
        }
    });
}

#[test]
fn cycles_and_huge_lengths_are_refused_and_one_meta_page_is_enough() {
    let intact = sample_file();
    let is_branch = |(n, page): (u64, &[u8])| page[..8] == n.to_le_bytes() && page[8] == 1;
    let branch = (0..).zip(intact.chunks(PAGE_BYTES)).position(is_branch).unwrap();
    let read_changed = |offset: usize, bytes: &[u8]| {
        let mut file = intact.clone();
        file[offset..][..bytes.len()].copy_from_slice(bytes);
        read(&file)
    };
    let (count, overflow, first_child) = (10, 12, 24);
    for (field, bytes, reason) in [
        (first_child, &branch.to_le_bytes()[..], "is used twice"),
        (first_child, &[0xff; 8], "is outside of the database"),
        (overflow, &[0xff; 4], "is longer than 512 MiB"),
        (count, &[0xff; 2], "is not a valid branch or leaf"),
        (count, &[0; 2], "is not a valid branch or leaf"),
    ] {
        let error = read_changed(branch * PAGE_BYTES + field, bytes).unwrap_err().to_string();
        assert!(error.ends_with(reason), "{error}");
    }
    for meta in [0, PAGE_BYTES] {
        assert!(read_changed(meta + 32, &[0xff]).unwrap() == read(&intact).unwrap());
    }
}
