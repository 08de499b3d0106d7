//! The power fails before each sync in turn, of a migration and of writes that reclaim space.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use quorate_engine::checkpoint::{Batch, Checkpoint, CheckpointDirectory};
use quorate_testkit::disks::power::Power;
use quorate_testkit::disks::undo::{Loss, take_away};
use tempfile::TempDir;

use crate::checkpoint::migration::{RELEASES, assert_opens_whole, unpack};
use crate::checkpoint::support::{at, batch, copy_dir, revisions};
use crate::tmpfs::dir_in_memory;

const ROUNDS: i64 = 3;

/// Each round writes a hundred records, and removes the odd ones of the round before.
fn write_remaining_rounds(store: &CheckpointDirectory, acknowledged: &Path) {
    let checkpoint = store.open().unwrap().unwrap();
    let mut last = checkpoint.applied_index().unwrap().cast_signed();
    assert!(last >= fs::read_to_string(acknowledged).map_or(0, |it| it.parse().unwrap()));
    // A member takes what it has opened for durable, and may purge its log up to there.
    fs::write(acknowledged, last.to_string()).unwrap();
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

/// A copy of a store, and the journal from which its loss of power is played.
struct Trial<'a> {
    dir: TempDir,
    work: &'a str,
}

impl Trial<'_> {
    fn new<'a>(original: &Path, work: &'a str) -> Trial<'a> {
        let dir = dir_in_memory();
        copy_dir(original, &dir.path().join("disk"));
        fs::create_dir(dir.path().join("undo")).unwrap();
        Trial { dir, work }
    }

    fn child(&self) -> Command {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--ignored", "checks_the_store_and_continues_until_it_is_killed"]);
        child.env("QUORATE_TEST_STORE", self.dir.path()).env("QUORATE_TEST_WORK", self.work);
        // As in the binary, only the engine's own syncs protect the store.
        child.env("PATH", quorate_io::programs::EMPTY_SEARCH_PATH);
        child
    }

    /// Kills one process after the other, each before its sync of that number. Then the power fails,
    /// and the store is checked. Returns whether the first process had completed its work.
    fn run(&self, power: &Power, syncs: &[u64], loss: Loss) -> bool {
        let (disk, undo) = (self.dir.path().join("disk"), self.dir.path().join("undo"));
        let mut child = self.child();
        power.on(&mut child, &disk, &undo);
        child.env("PL_SYNC_MICROS", "0");
        let run = |sync: &u64| {
            let ended = child.env("PL_LAST_SYNC", sync.to_string()).output().unwrap();
            assert!(matches!(ended.status.code(), Some(0 | 99)), "{ended:?}");
            ended.status.success()
        };
        let completed: Vec<_> = syncs.iter().map(run).collect();
        take_away(&disk, &undo, loss);
        let last = self.child().output().unwrap();
        assert!(last.status.success(), "{loss:?} before the syncs {syncs:?}: {last:?}");
        completed[0]
    }
}

fn lose_power_before_each_sync(original: &Path, work: &str) {
    let power = Power::new();
    for sync in 1.. {
        for loss in [Loss::All, Loss::Part(sync)] {
            if Trial::new(original, work).run(&power, &[sync], loss) {
                return assert!(sync > 20, "there were only {sync} syncs");
            }
        }
    }
}

/// The restarted process finds what the killed one has left in the page cache, and builds on it.
fn kill_restart_and_lose_power(step: u64) {
    const SYNCS_OF_START_AND_FLUSH: u64 = 36;
    let (power, dir) = (Power::new(), tempfile::tempdir().unwrap());
    CheckpointDirectory::new(dir.path().join("store")).create().unwrap();
    for kill in 1.. {
        for cut in (1..=SYNCS_OF_START_AND_FLUSH).filter(|it| (it + 7 * kill) % step == 0) {
            let loss = if cut % 3 == 0 { Loss::Part(kill) } else { Loss::All };
            if Trial::new(dir.path(), "write").run(&power, &[kill, cut], loss) {
                return;
            }
        }
    }
}

#[test]
fn a_store_survives_a_kill_a_restart_and_then_a_power_loss() {
    kill_restart_and_lose_power(31);
}

#[test]
#[ignore = "takes minutes"]
fn a_store_survives_a_kill_and_a_power_loss_at_every_pair_of_points() {
    kill_restart_and_lose_power(1);
}

#[test]
#[ignore = "slow, so the release check runs it"]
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
