//! Compares a checkpoint on disk with one in memory. Segments are tiny in unit tests, so many are
//! filled and copied. The other tests are in `crates/engine/tests/engine/checkpoint/`.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_io::proto::mvccpb::KeyValue;
use quorate_testkit::chance::mix;

use super::*;
use crate::mvcc::Record;

fn record(number: u64) -> Record {
    let revision =
        Revision { main: (number / 3).cast_signed() + 2, sub: (number % 3).cast_signed() };
    // Every other value compresses.
    let value = (0..mix(number) % 400).map(|it| mix(it * (number % 2)).to_le_bytes()[0]).collect();
    let kv = KeyValue {
        key: number.to_string().into(),
        value,
        mod_revision: revision.main,
        ..KeyValue::default()
    };
    Record { revision, kv, tombstone: false }
}

fn records_from(checkpoint: &dyn Checkpoint, from: Revision) -> Vec<Record> {
    let mut records = Vec::new();
    let mut visit = |it: crate::mvcc::RecordRef<'_>| {
        records.push(it.to_record());
        ControlFlow::Continue(())
    };
    checkpoint.scan(from, i64::MAX, &mut visit).unwrap();
    records
}

fn listed(checkpoint: &dyn Checkpoint, revisions: &[Revision]) -> Vec<Record> {
    let mut records = Vec::new();
    loop {
        let before = records.len();
        let read = checkpoint.get_many(&revisions[before..], &mut |record| {
            records.push(record.to_record());
            ControlFlow::Continue(())
        });
        read.unwrap();
        if records.len() == before {
            return records;
        }
    }
}

#[test]
fn after_any_writes_copies_and_crashes_it_has_what_was_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let mut disk = DiskCheckpoint::create(dir.path()).unwrap();
    let (mut model, mut flushed) = (MemoryCheckpoint::default(), MemoryCheckpoint::default());
    let (mut next, mut copies) = (0, 0);
    for step in 1..600 {
        match mix(step) % 50 {
            0 => {
                drop(disk);
                (disk, model) = (DiskCheckpoint::open(dir.path()).unwrap(), flushed.copy());
                next = model.applied_index().unwrap();
            }
            1 => disk.mark_all_garbage(),
            2..6 => {
                disk.flush().unwrap();
                flushed = model.copy();
            }
            6..20 if disk.reclaim().unwrap() => (flushed, copies) = (model.copy(), copies + 1),
            _ => {
                let puts = (next..next + step % 9).map(record).collect();
                next += step % 9;
                let removed = |it| record(next.saturating_sub(mix(step * 16 + it) % 200)).revision;
                // Runs of names fill and empty whole leaves of sled, before, between and after those that it has.
                let name_at = |offset| format!("{:03}", mix(step) % 200 + offset).into();
                let value = (step % 3 > 0).then(|| step.to_string().into());
                let metadata =
                    (0..step % 70).map(|offset| (name_at(offset), value.clone())).collect();
                let batch = Batch {
                    puts,
                    removes: (0..step % 16).map(removed).collect(),
                    metadata,
                    applied: next,
                };
                disk.write(&batch).and_then(|()| model.write(&batch)).unwrap();
            }
        }
        let at = record(mix(!step) % (next + 1)).revision;
        assert_eq!(disk.get(at), model.get(at));
        assert_eq!(records_from(&disk, at), records_from(&model, at));

        // A list ends before its first missing record, and those that were read twice come from the cache.
        let wanted: Vec<_> = (0..step % 24)
            .map(|turn| record(next.saturating_sub(1 + mix(step + turn) % 40)).revision)
            .collect();
        assert_eq!(listed(&disk, &wanted), listed(&model, &wanted), "step {step}");

        let summary = |it: &dyn Checkpoint| {
            let mut heads = Vec::new();
            let scanned = it.scan_heads(&mut |head| {
                heads.push((head.revision, head.size()));
                ControlFlow::Continue(())
            });
            scanned.unwrap();
            (heads, it.last_revision(), it.applied_index(), it.all_metadata(b""))
        };
        assert_eq!(summary(&disk), summary(&model), "step {step}");
    }
    assert!(copies > 30, "{copies}");
}

#[test]
fn readers_never_miss_a_record_that_is_being_copied() {
    let dir = tempfile::tempdir().unwrap();
    let disk = DiskCheckpoint::create(dir.path()).unwrap();
    for number in 0..600 {
        disk.write(&Batch { puts: vec![record(number)].into(), ..Batch::default() }).unwrap();
    }
    let kept: Vec<_> = (0..600).step_by(6).map(record).collect();
    let (is_done, before) = (AtomicBool::new(false), disk.disk_size());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let found = records_from(&disk, Revision::default());
                assert!(found.is_sorted_by(|a, b| a.revision < b.revision));
                assert!(kept.iter().all(|it| found.contains(it)));
            }
        });
        let copied = (1..6).try_for_each(|first| {
            let removes = (first..600).step_by(6).map(|it| record(it).revision).collect();
            disk.write(&Batch { removes, ..Batch::default() })?;
            disk.mark_all_garbage();
            while disk.reclaim()? {}
            Ok::<_, StoreError>(())
        });
        is_done.store(true, Ordering::Relaxed);
        copied.unwrap();
    });
    assert_eq!(records_from(&disk, Revision::default()), kept);
    assert!(disk.disk_size() < before);
    assert!(std::fs::read_dir(dir.path()).unwrap().count() < 20);
}
