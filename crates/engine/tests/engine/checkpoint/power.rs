//! The power fails before each sync in turn, of a migration and of writes that reclaim space.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use quorate_engine::checkpoint::{Batch, Checkpoint, CheckpointDirectory};
use quorate_testkit::power::Power;
use quorate_testkit::undo::{Loss, take_away};

use crate::checkpoint::migration::{RELEASES, assert_opens_whole, unpack};
use crate::checkpoint::support::{at, batch, copy_dir, revisions};

const ROUNDS: i64 = 3;

/// Each round writes a hundred records, and removes the odd ones of the round before.
fn write_remaining_rounds(store: &CheckpointDirectory, acknowledged: &Path) {
    let checkpoint = store.open().unwrap().unwrap();
    let mut last = checkpoint.applied_index().unwrap().cast_signed();
    assert!(last >= fs::read_to_string(acknowledged).map_or(0, |it| it.parse().unwrap()));
    loop {
        let expected: Vec<_> = (1..=last).filter(|it| it % 2 == 0 || *it > last - 100).collect();
        assert_eq!(revisions(&checkpoint).unwrap(), expected);
        if last == 100 * ROUNDS {
            return;
        }
        let removes = (1..=last).step_by(2).map(at).collect();
        checkpoint.write(&Batch { removes, ..batch(last + 1..=last + 100) }).unwrap();
        last += 100;
        // The last round leaves its flush to the copy.
        if last < 100 * ROUNDS {
            checkpoint.flush().unwrap();
            fs::write(acknowledged, last.to_string()).unwrap();
        }
        checkpoint.mark_all_garbage();
        assert_eq!(checkpoint.reclaim().unwrap(), last > 100);
    }
}

#[test]
#[ignore = "the child process of the other tests"]
fn checks_the_store_and_continues_until_it_is_killed() {
    let dir = PathBuf::from(env::var_os("QUORATE_TEST_STORE").unwrap());
    let store = CheckpointDirectory::new(dir.join("disk/store"));
    match env::var("QUORATE_TEST_WORK").unwrap().as_str() {
        "migrate" => assert_opens_whole(&store, RELEASES[0].1),
        _ => write_remaining_rounds(&store, &dir.join("acknowledged")),
    }
}

fn lose_power_before_each_sync(original: &Path, work: &str) {
    let power = Power::new();
    for sync in 1.. {
        for loss in [Loss::All, Loss::Part(sync)] {
            // The loss is played from a journal, so real syncs would only take time.
            let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
            let (disk, undo) = (dir.path().join("disk"), dir.path().join("undo"));
            copy_dir(original, &disk);
            fs::create_dir(&undo).unwrap();
            let [mut interrupted, mut restarted] = [(); 2].map(|()| {
                let mut child = Command::new(env::current_exe().unwrap());
                child.args(["--ignored", "checks_the_store_and_continues_until_it_is_killed"]);
                child.env("QUORATE_TEST_STORE", dir.path()).env("QUORATE_TEST_WORK", work);
                // sled would run the program `sync` otherwise.
                child.env("PATH", dir.path());
                child
            });
            power.on(&mut interrupted, &disk, &undo);
            let first = interrupted
                .env("PL_LAST_SYNC", sync.to_string())
                .env("PL_SYNC_MICROS", "0")
                .output()
                .unwrap();
            assert!(matches!(first.status.code(), Some(0 | 99)), "{first:?}");
            take_away(&disk, &undo, loss);
            let second = restarted.output().unwrap();
            assert!(second.status.success(), "{loss:?} before sync {sync}: {second:?}");
            if first.status.success() {
                return assert!(sync > 20, "there were only {sync} syncs");
            }
        }
    }
}

#[test]
fn a_migration_survives_a_power_loss_at_any_point() {
    let dir = tempfile::tempdir().unwrap();
    unpack(RELEASES[0].0, dir.path());
    lose_power_before_each_sync(dir.path(), "migrate");
}

#[test]
fn flushed_writes_and_removals_survive_a_power_loss_at_any_point_of_reclaiming() {
    let dir = tempfile::tempdir().unwrap();
    CheckpointDirectory::new(dir.path().join("store")).create().unwrap();
    lose_power_before_each_sync(dir.path(), "write");
}
