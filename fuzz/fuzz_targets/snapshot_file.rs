//! Fuzz target: a snapshot file in etcd's format. A valid file is longer than the fuzzer's inputs,
//! so an input is a list of changes to one: each has a page, an offset, and bytes to write there.
//!
//! - Damage is never reported as an error of the disk.
//! - A store can be opened from a file that was accepted, and has the keys that were counted.
//! - The snapshot of that store is accepted too, with the same revision, keys and leases.

#![no_main]

use std::io::Cursor;
use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use quorate_engine::apply::AuthData;
use quorate_engine::apply::EntryId;
use quorate_engine::apply::NO_QUOTA;
use quorate_engine::apply::RestoredState;
use quorate_engine::apply::State;
use quorate_engine::checkpoint::Batch;
use quorate_engine::checkpoint::Checkpoint;
use quorate_engine::checkpoint::MemoryCheckpoint;
use quorate_engine::mvcc::KeyRange;
use quorate_engine::mvcc::Record;
use quorate_engine::snapshot_file::FileError;
use quorate_engine::snapshot_file::Snapshot;
use quorate_engine::snapshot_file::Summary;
use quorate_engine::snapshot_file::read_records;
use quorate_engine::snapshot_file::summarize;
use quorate_fuzz::input::Input;

const PAGE_BYTES: usize = 4096;

static VALID_FILE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut auth = AuthData { is_enabled: true, change_count: 3, ..AuthData::default() };
    auth.users.entry("root".to_owned()).or_default().roles.push("root".to_owned());
    let empty =
        RestoredState { revision: 1, compacted: 0, leases: [(7, 60), (-1, 5)].into(), auth };
    let mut state = open_state(&empty, Vec::new());
    for (n, length) in [0, 10, 3600, 5000, 1, 2500, 900, 3].into_iter().enumerate() {
        let mut txn = state.kv.begin_txn();
        txn.put(&[n as u8], &vec![1; length], 7).expect("a put");
        txn.delete(&KeyRange::One(vec![n as u8 / 3].into()));
        txn.commit();
    }
    state.kv.compact(3).expect("a compaction");
    write_file(&state)
});

fuzz_target!(|data: &[u8]| {
    let file = changed_file(Input(data));
    let (Summary { revision, compacted, leases, auth, .. }, keys) =
        match summarize(Cursor::new(&file)) {
            Ok(accepted) => accepted,
            Err(FileError::Io(error)) => panic!("{error}"),
            Err(_) => return,
        };
    let mut records = Vec::new();
    let read = read_records(Cursor::new(&file), |record| {
        records.push(record);
        Ok::<_, FileError>(())
    });
    read.expect("it was accepted before");
    let state =
        open_state(&RestoredState { revision, compacted, leases: leases.clone(), auth }, records);
    assert_eq!(state.kv.key_count(), keys);
    let (again, keys_again) = summarize(Cursor::new(write_file(&state))).expect("our own file");
    assert_eq!((again.revision, again.compacted, keys_again), (revision, compacted, keys));
    assert!(again.leases.keys().eq(leases.keys()));
});

fn changed_file(mut input: Input<'_>) -> Vec<u8> {
    let mut file = VALID_FILE.clone();
    while !input.is_empty() {
        let page = usize::from(input.u8()) % (file.len() / PAGE_BYTES);
        let offset = usize::from(u16::from_le_bytes([input.u8(), input.u8()])) % PAGE_BYTES;
        for (old, new) in file[page * PAGE_BYTES + offset..].iter_mut().zip(input.prefixed_bytes())
        {
            *old = *new;
        }
    }
    file
}

fn open_state(state: &RestoredState, puts: Vec<Record>) -> State {
    let checkpoint = MemoryCheckpoint::default();
    checkpoint.write(&Batch { puts: puts.into(), ..Batch::default() }).expect("a write to memory");
    let metadata = state.metadata(EntryId { term: 0, index: 1 }, Vec::new());
    State::open(Arc::new(checkpoint), metadata, NO_QUOTA).expect("a valid state")
}

fn write_file(state: &State) -> Vec<u8> {
    let mut file = Vec::new();
    let snapshot = Snapshot::of(state).expect("a snapshot").measure(|| Ok(())).expect("a size");
    snapshot.write(&mut file, || Ok(())).expect("a file");
    file
}
