//! What is there after a process ended without a word.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use quorate_engine::checkpoint::{Batch, Checkpoint, CheckpointDirectory};
use quorate_engine::mvcc::{RecordSource, Revision};

use crate::checkpoint::support::{Random, at, batch, copy_dir, last_said, record, revisions};

#[test]
fn a_store_that_was_not_flushed_holds_all_up_to_the_last_flush_and_its_blobs_say_so() {
    let dir = tempfile::tempdir().unwrap();
    let checkpoint = CheckpointDirectory::new(dir.path().join("store")).create().unwrap();
    let mut flushed = 0;
    let mut next = 1;
    for round in 0..30 {
        let last = next + 40;
        checkpoint.write(&batch(next..=last)).unwrap();
        next = last + 1;
        if round % 7 == 3 {
            checkpoint.flush().unwrap();
            flushed = last;
        }
        // What a crash would leave at this moment.
        if round % 5 == 4 {
            let copy = dir.path().join(format!("copy{round}"));
            copy_dir(&dir.path().join("store"), &copy);
            let left = CheckpointDirectory::new(&copy).open().unwrap().expect("a store");
            assert_eq!(revisions(&left).unwrap(), (1..=flushed).collect::<Vec<_>>());
            assert_eq!(left.applied_index().unwrap(), flushed.unsigned_abs());
            if flushed > 0 {
                assert_eq!(last_said(&left), flushed);
            }
            assert_eq!(
                left.last_revision().unwrap(),
                if flushed > 0 { at(flushed) } else { at(0) }
            );
        }
    }
    // An orderly end loses nothing.
    checkpoint.flush().unwrap();
    drop(checkpoint);
    let checkpoint =
        CheckpointDirectory::new(dir.path().join("store")).open().unwrap().expect("a store");
    assert_eq!(revisions(&checkpoint).unwrap(), (1..next).collect::<Vec<_>>());
}

/// Not a test: what the next one kills. Writes, removes and flushes without end.
#[test]
#[ignore = "runs until it is killed"]
fn writes_until_it_is_killed() {
    let Some(dir) = env::var_os("QUORATE_TEST_STORE") else { return };
    let place = CheckpointDirectory::new(PathBuf::from(dir));
    let checkpoint = match place.open().unwrap() {
        Some(checkpoint) => checkpoint,
        None => place.create().unwrap(),
    };
    let mut random = Random(7);
    let mut next = checkpoint.last_revision().unwrap().main + 1;
    loop {
        let last = next + i64::try_from(random.below(300)).unwrap();
        let mut it = batch(next..=last);
        // Of the older ones only each tenth stays.
        let old = (next - 2000).max(1)..(last - 2000).max(1);
        it.removes = old.filter(|main| main % 10 != 0).map(at).collect();
        checkpoint.write(&it).unwrap();
        next = last + 1;
        match random.below(12) {
            0 => {
                checkpoint.mark_all_garbage();
                checkpoint.reclaim().unwrap();
            }
            1..5 => checkpoint.flush().unwrap(),
            _ => {}
        }
    }
}

#[test]
fn killed_at_any_moment_it_opens_with_whole_batches_and_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let mut last = 0;
    // Each lives longer than the one before; on a busy machine the first may not come far.
    for round in 0..40 {
        if round >= 6 && last > 0 {
            break;
        }
        let mut writer = Command::new(env::current_exe().unwrap())
            .args(["--ignored", "--exact", "checkpoint::breaks::writes_until_it_is_killed"])
            .env("QUORATE_TEST_STORE", &store)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        thread::sleep(Duration::from_millis(700 + 130 * round));
        writer.kill().unwrap();
        writer.wait().unwrap();
        let Some(checkpoint) = CheckpointDirectory::new(&store).open().unwrap() else { continue };
        let reached = checkpoint.applied_index().unwrap();
        if reached == 0 {
            continue;
        }
        let reached = i64::try_from(reached).unwrap();
        assert!(reached >= last, "never back before what was durable");
        last = reached;
        assert_eq!(last_said(&checkpoint), last, "blobs and head are of one batch");
        assert_eq!(checkpoint.last_revision().unwrap(), at(last));
        let found = revisions(&checkpoint).unwrap();
        let recent = (last - 1500).max(1);
        let expected: Vec<_> = (recent..=last).collect();
        let start = found.partition_point(|it| *it < recent);
        assert_eq!(&found[start..], &expected[..], "nothing is missing before the end");
        assert!(found[..start].windows(2).all(|it| it[0] < it[1]));
    }
    assert!(last > 0, "it was killed before it had written anything, every time");
}

#[test]
fn history_that_comes_and_goes_leaves_nothing_behind() {
    let dir = tempfile::tempdir().unwrap();
    let place = CheckpointDirectory::new(dir.path());
    let checkpoint = place.create().unwrap();
    let mut removed = 0;
    let mut next = 1;
    let mut early = 0;
    for round in 0..120 {
        let last = next + 499;
        let mut it = batch(next..=last);
        // All but the last 3,000, a few at the wrong end included.
        let until = (last - 3000).max(removed);
        it.removes = (removed + 1..=until).map(at).collect();
        it.removes.push(at(last + 1));
        removed = until;
        checkpoint.write(&it).unwrap();
        if round % 10 == 9 {
            while checkpoint.reclaim().unwrap() {}
            checkpoint.flush().unwrap();
        }
        if round == 29 {
            early = checkpoint.disk_size();
        }
        next = last + 1;
    }
    assert_eq!(revisions(&checkpoint).unwrap(), (removed + 1..next).collect::<Vec<_>>());
    assert!(checkpoint.disk_size() < early * 3, "{} after {early}", checkpoint.disk_size());
    drop(checkpoint);
    let checkpoint = place.open().unwrap().expect("a store");
    assert_eq!(revisions(&checkpoint).unwrap(), (removed + 1..next).collect::<Vec<_>>());
    assert_eq!(checkpoint.get(at(removed)).unwrap(), None);
    assert_eq!(checkpoint.get(at(next - 1)).unwrap(), Some(record(next - 1)));
    // Removed and put as one, it is not there; removed from all, none is.
    let all = (removed..=next).map(at).collect();
    checkpoint
        .write(&Batch { puts: vec![record(next)].into(), removes: all, ..Batch::default() })
        .unwrap();
    checkpoint.flush().unwrap();
    drop(checkpoint);
    let checkpoint = place.open().unwrap().expect("a store");
    assert_eq!(revisions(&checkpoint).unwrap(), [0; 0]);
    assert_eq!(checkpoint.last_revision().unwrap(), Revision::default());
    checkpoint.write(&batch(next + 1..=next + 201)).unwrap();
    assert_eq!(revisions(&checkpoint).unwrap().len(), 201);
}

#[test]
fn two_cannot_open_one_store() {
    let dir = tempfile::tempdir().unwrap();
    let _held = CheckpointDirectory::new(dir.path()).create().unwrap();
    // A copy of the path is the same place.
    let path: &Path = dir.path();
    let error = CheckpointDirectory::new(path).open().expect_err("it is in use").to_string();
    assert!(error.contains("open sled"), "{error}");
}
