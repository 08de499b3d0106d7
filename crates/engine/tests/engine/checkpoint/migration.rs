//! Stores of format 1, as the released versions left them after `kill -9`. Each has compacted and
//! deleted keys, a lease, an empty value and a large one.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use quorate_engine::apply::{NO_QUOTA, State};
use quorate_engine::checkpoint::{Checkpoint, CheckpointDirectory};
use quorate_engine::mvcc::StoreError;

use crate::tmpfs::Tmpfs;

/// Each release with the answer that it gave to `HashKV`.
pub const RELEASES: [(&str, u32); 2] = [("6491164", 907_845_245), ("fe5edd1", 1_044_103_811)];

/// Creates the directory `store`.
pub fn unpack(release: &str, into: &Path) -> CheckpointDirectory {
    let archive = format!("{}/checkpoint/{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(
        Command::new("tar").args(["-xzf", &archive, "-C"]).arg(into).status().unwrap().success()
    );
    CheckpointDirectory::new(into.join("store"))
}

pub fn assert_opens_whole(store: &CheckpointDirectory, hash: u32) {
    let checkpoint = Arc::new(store.open().unwrap().unwrap());
    let state =
        State::open(checkpoint.clone(), checkpoint.all_metadata(b"").unwrap(), NO_QUOTA).unwrap();
    assert_eq!((state.kv.hash(0).unwrap().hash, state.kv.key_count()), (hash, 93));
    assert_eq!(state.leases().next().unwrap().keys().collect::<Vec<_>>(), ["leased"]);
    assert_eq!(checkpoint.applied_index().unwrap(), state.last_applied().unwrap().index);
    assert!(checkpoint.metadata(b"raft/membership").unwrap().is_some());
}

#[test]
fn a_released_store_is_migrated_once_and_keeps_its_hash() {
    for (release, hash) in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        let store = unpack(release, dir.path());
        let existing = || ["store/1", "store/2"].map(|it| dir.path().join(it).exists());
        assert!(store.read_metadata(b"raft/membership").unwrap().is_some());
        assert_eq!(existing(), [true, false]);
        for _ in 0..2 {
            assert_opens_whole(&store, hash);
            assert_eq!(existing(), [false, true]);
        }
    }
}

#[test]
fn a_migration_without_room_does_not_begin() {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = Tmpfs::mount(dir.path().join("small"), "4m") else {
        return quorate_testkit::skip_outside_ci("only root can mount a small disk");
    };
    let store = unpack(RELEASES[0].0, &disk.0);
    let error = store.open().unwrap_err();
    assert!(matches!(&error, StoreError::Full(it) if it.contains("needs 17 MiB")), "{error}");
    assert!(!disk.0.join("store/2").exists());
    disk.resize("20m");
    assert_opens_whole(&store, RELEASES[0].1);
}
