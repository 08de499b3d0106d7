//! Files that were changed behind its back: an error that says so, no panic, no endless loop, and
//! above all no store that goes on with less than was in it.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::checkpoint::{
    Batch, Checkpoint, CheckpointDirectory, CheckpointWriter, WriterLimits,
};
use quorate_engine::mvcc::{RecordSource, StoreError};

use crate::checkpoint::support::{Random, at, batch, copy_dir, last_said, record, revisions};
use crate::tmpfs::dir_in_memory;

const LAST: i64 = 1200;

/// A store with some past: several flushes, removals, an opening in between.
fn make(dir: &Path) -> Vec<i64> {
    let place = CheckpointDirectory::new(dir);
    let checkpoint = place.create().unwrap();
    // Leases fill several leaves of the catalog, and each round below changes all of them.
    let leases = |round: i64| {
        (0..100 * (round % 3 + 1))
            .map(move |id| (format!("lease/{id}").into(), Some(round.to_string().into())))
    };
    for n in 0..8 {
        checkpoint.write(&batch(n * 100 + 1..=n * 100 + 100)).unwrap();
        checkpoint.flush().unwrap();
    }
    drop(checkpoint);
    let checkpoint = place.open().unwrap().expect("a store");
    for n in 8..12 {
        let mut it = batch(n * 100 + 1..=n * 100 + 100);
        it.metadata.extend(leases(n));
        it.removes =
            ((n - 8) * 100 + 2..=(n - 8) * 100 + 100).map(crate::checkpoint::support::at).collect();
        checkpoint.write(&it).unwrap();
        checkpoint.flush().unwrap();
    }
    // What a crash would leave, so that the log of its metadata is not empty.
    let kept = revisions(&checkpoint).unwrap();
    let copy = dir.with_extension("live");
    copy_dir(dir, &copy);
    drop(checkpoint);
    fs::remove_dir_all(dir).unwrap();
    fs::rename(copy, dir).unwrap();
    kept
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else if fs::metadata(&path).unwrap().len() > 0 {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Opens and reads everything, as a node does when it starts.
fn open(dir: &Path) -> Result<Vec<i64>, StoreError> {
    let checkpoint = CheckpointDirectory::new(dir).open()?;
    let checkpoint = checkpoint.ok_or_else(|| StoreError::Damaged("there is none".to_owned()))?;
    let found = revisions(&checkpoint)?;
    assert_eq!(
        checkpoint.applied_index()?,
        LAST.unsigned_abs(),
        "it never goes back without a word"
    );
    checkpoint.all_metadata(b"")?;
    assert_eq!(last_said(&checkpoint), LAST);
    Ok(found)
}

fn try_with(original: &Path, kept: &[i64], what: &str, harm: impl FnOnce(&Path)) -> bool {
    let dir = original.with_extension("harmed");
    copy_dir(original, &dir);
    harm(&dir);
    let opened = open(&dir);
    let _ = fs::remove_dir_all(&dir);
    match opened {
        // What was changed is not part of the data, or of what was given up already.
        Ok(found) => {
            assert_eq!(found, kept, "{what}: it opened with something else");
            false
        }
        Err(StoreError::Damaged(_)) => true,
        Err(other) => panic!("{what}: {other:?}"),
    }
}

#[test]
fn a_changed_byte_or_a_cut_is_damage_or_does_not_matter() {
    // sled says a lot before it gives up; that is not what is looked at here.
    let dir = dir_in_memory();
    let original = dir.path().join("store");
    let kept = make(&original);
    assert_eq!(open_copy(&original).unwrap(), kept);
    let mut random = Random(20);
    let (mut tried, mut found) = (0, 0);
    let mut check = |what: &str, harm: &dyn Fn(&Path)| {
        tried += 1;
        found += usize::from(try_with(&original, &kept, what, |dir| harm(dir)));
    };
    for file in files(&original) {
        let name = file.strip_prefix(&original).unwrap().to_owned();
        let bytes = fs::read(&file).unwrap();
        let length = bytes.len();
        let mut places = vec![0, length / 2, length - 1];
        places.extend((0..4).map(|_| usize::try_from(random.below(length as u64)).unwrap()));
        for at in places {
            check(&format!("{} with byte {at} changed", name.display()), &|dir| {
                let mut bytes = bytes.clone();
                bytes[at] ^= 1 << (at % 8);
                fs::write(dir.join(&name), bytes).unwrap();
            });
        }
        for to in [0, length / 2, length - 1] {
            check(&format!("{} cut to {to}", name.display()), &|dir| {
                fs::write(dir.join(&name), &bytes[..to]).unwrap();
            });
        }
        check(&format!("{} zeroed", name.display()), &|dir| {
            fs::write(dir.join(&name), vec![0; length]).unwrap();
        });
        check(&format!("{} removed", name.display()), &|dir| {
            fs::remove_file(dir.join(&name)).unwrap();
        });
    }
    println!("{found} of {tried} were found to be damage");
    assert!(found > tried / 2, "{found} of {tried}");
}

#[test]
fn metadata_that_went_back_is_damage_at_every_length() {
    let dir = dir_in_memory();
    let original = dir.path().join("store");
    let kept = make(&original);
    let logs = files(&original).into_iter().filter(|it| it.to_string_lossy().contains("/log_"));
    let mut tried = 0;
    for log in logs {
        let bytes = fs::read(&log).unwrap();
        let name = log.strip_prefix(&original).unwrap();
        for to in (0..bytes.len()).step_by(23) {
            tried += 1;
            let is_found = try_with(&original, &kept, &format!("cut to {to}"), |dir| {
                fs::write(dir.join(name), &bytes[..to]).unwrap();
            });
            assert!(is_found, "{} cut to {to} of {}", name.display(), bytes.len());
        }
        // A flush that broke off is none of that.
        let harmed = original.with_extension("more");
        copy_dir(&original, &harmed);
        fs::write(harmed.join(name), [&bytes[..], &bytes[..40]].concat()).unwrap();
        assert_eq!(open(&harmed).unwrap(), kept);
        fs::remove_dir_all(&harmed).unwrap();
    }
    assert!(tried > 3, "there was no log to cut");
}

#[test]
#[ignore = "slow, so the release check runs it"]
fn a_store_mixed_of_two_times_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let original = dir.path().join("store");
    let kept = make(&original);
    let older = dir.path().join("older");
    copy_dir(&original, &older);
    let checkpoint = CheckpointDirectory::new(&original).open().unwrap().expect("a store");
    let mut it = Batch::default();
    it.removes = kept
        .iter()
        .filter(|it| **it != LAST)
        .map(|it| crate::checkpoint::support::at(*it))
        .collect();
    checkpoint.write(&it).unwrap();
    checkpoint.flush().unwrap();
    // So that what the first flush freed is used again.
    for n in 1..6 {
        let mut it = batch(LAST + n * 200..=LAST + n * 200 + 199);
        it.metadata
            .extend((0..300).map(|id| (format!("lease/{id}").into(), Some(n.to_string().into()))));
        checkpoint.write(&it).unwrap();
        checkpoint.flush().unwrap();
    }
    drop(checkpoint);
    // New pages under old metadata, as after a restore that was not finished; and the reverse.
    for (pages, metadata) in [(&original, &older), (&older, &original)] {
        let mixed = dir.path().join("mixed");
        copy_dir(metadata, &mixed);
        let store = files(&mixed).into_iter().find(|it| it.ends_with("seal")).unwrap();
        let store = store.parent().unwrap().strip_prefix(&mixed).unwrap();
        fs::remove_dir_all(mixed.join(store).join("sled/slabs")).unwrap();
        copy_dir(&pages.join(store).join("sled/slabs"), &mixed.join(store).join("sled/slabs"));
        let opened =
            CheckpointDirectory::new(&mixed).open().and_then(|it| revisions(&it.expect("a store")));
        assert!(matches!(opened, Err(StoreError::Damaged(_))), "{opened:?}");
        fs::remove_dir_all(&mixed).unwrap();
    }
}

#[test]
#[ignore = "looks at a thread that never ends for 20 s"]
fn an_endless_search_of_sled_is_damage_and_blocks_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let original = dir.path().join("store");
    make(&original);
    let log = files(&original).into_iter().find(|it| it.to_string_lossy().contains("/log_"));
    let log = log.expect("a log");
    // Its first flushes once more after its last: each frame is whole, and what they lead to was
    // overwritten since.
    let bytes = fs::read(&log).unwrap();
    fs::write(&log, [&bytes[..], &bytes[..bytes.len() / 2]].concat()).unwrap();
    let place = CheckpointDirectory::new(&original);
    let opened = place.open();
    assert!(matches!(opened, Err(StoreError::Damaged(_))), "{opened:?}");
    place.remove_current().unwrap();
    assert_eq!(revisions(&place.create().unwrap()).unwrap(), [0; 0]);
}

#[tokio::test]
async fn the_scrub_finds_a_damaged_value_which_is_never_served_and_prevents_the_next_start() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    make(&store);
    let path = store.join("1/00000001.records");
    let flip = || {
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&path, bytes).unwrap();
    };
    flip();
    let open = || CheckpointDirectory::new(&store).open();
    let checkpoint = Arc::new(open().expect("opening reads no value").unwrap());
    let writer = CheckpointWriter::start(checkpoint.clone(), WriterLimits::default()).unwrap();
    let mut status = writer.status();
    let failed = status.wait_for(|it| it.failed.is_some());
    tokio::time::timeout(Duration::from_secs(60), failed).await.unwrap().unwrap();
    assert!(matches!(writer.stop(), Err(StoreError::Damaged(_))));
    assert!(matches!(checkpoint.get(at(LAST)), Err(StoreError::Damaged(_))));
    assert_eq!(checkpoint.get(at(1)), Ok(Some(record(1))));

    let mut listed = Vec::new();
    let list = checkpoint.get_many(&[at(1), at(LAST)], &mut |found| {
        listed.push(found.to_record());
        ControlFlow::Continue(())
    });
    assert!(matches!(list, Err(StoreError::Damaged(_))), "{list:?}");
    assert_eq!(listed, [record(1)]);

    drop(checkpoint);
    assert!(matches!(open(), Err(StoreError::Damaged(_))));
    flip();
    assert_eq!(open().unwrap().unwrap().get(at(LAST)), Ok(Some(record(LAST))));
}

fn open_copy(original: &Path) -> Result<Vec<i64>, StoreError> {
    let copy = original.with_extension("copy");
    copy_dir(original, &copy);
    open(&copy)
}
