//! The job and the commands leave a reserve on a disk that they may share with a member.

use std::fs::{self, File};

use quorate_testkit::member::{Engine, Member};
use quorate_testkit::small_disk::SmallDisk;

use super::support::{Backups, put};

const MIB: u64 = 1 << 20;
/// A fifth of the disk.
const RESERVE_BYTES: u64 = 40 * MIB;
const NO_ROOM: &str = "has no room beyond the 40 MiB";

/// Takes all room of the scratch directory's disk but this much.
fn leave_free(backups: &Backups, free_bytes: u64) {
    let filler = File::create(backups.path("scratch/filler")).unwrap();
    let disk = rustix::fs::fstatvfs(&filler).unwrap();
    let bytes = disk.f_bavail * disk.f_frsize - free_bytes;
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
}

/// Puts about 4 MiB that cannot be compressed.
async fn started_with_data() -> Member {
    let live = Member::started(Engine::Embedded).await;
    for number in 0..4 {
        let mut value = vec![0; 1 << 20];
        getrandom::fill(&mut value).unwrap();
        put(&live, &format!("large-{number}"), value).await;
    }
    live
}

#[tokio::test]
async fn large_files_wait_for_room_and_the_changes_go_on() {
    let backups = Backups::new();
    let Some(_disk) = SmallDisk::mount(backups.path("scratch"), 200) else { return };
    let live = started_with_data().await;

    // The snapshot fits, and its encoded copy does not.
    leave_free(&backups, RESERVE_BYTES + 6 * MIB);
    let job = backups.start(&live, &["--no-drill"]);
    let state = job.wait_until(|state| state.problems.contains_key("full"));
    assert!(state.problems["full"].contains(NO_ROOM) && state.last_full.is_none(), "{state:?}");

    fs::remove_file(backups.path("scratch/filler")).unwrap();
    job.wait_until(|state| state.ready);
    backups.assert_equal_to(&live);

    leave_free(&backups, RESERVE_BYTES / 2);
    job.wait_for(1, put(&live, "small", "value").await);

    leave_free(&backups, RESERVE_BYTES + 2 * MIB);
    for command in ["verify", "export out.db", "get small"] {
        backups.expect(command, 1, NO_ROOM);
    }
    // The full fits, and the exported file does not.
    leave_free(&backups, RESERVE_BYTES + 7 * MIB);
    backups.expect("export scratch/out.db", 1, NO_ROOM);
    backups.run("export out.db");

    leave_free(&backups, RESERVE_BYTES / 8);
    put(&live, "small", "later").await;
    job.wait_until(|state| state.problems.contains_key("scratch"));
}

#[tokio::test]
async fn a_store_on_the_same_disk_leaves_the_reserve_too() {
    let mut backups = Backups::new();
    let Some(_disk) = SmallDisk::mount(backups.path("scratch"), 200) else { return };
    fs::create_dir(backups.path("scratch/store")).unwrap();
    backups.store_flags = "--store=scratch/store".to_owned();
    let live = Member::started(Engine::Embedded).await;
    let job = backups.start(&live, &["--no-drill"]);
    job.wait_until(|state| state.ready);

    // The segment fits once, as a temporary file.
    leave_free(&backups, RESERVE_BYTES / 4 + 3 * MIB / 2);
    let mut value = vec![0; 900 << 10];
    getrandom::fill(&mut value).unwrap();
    let revision = put(&live, "large", value).await;
    let state = job.wait_until(|state| !state.problems.is_empty());
    assert!(state.problems["store"].contains("move the store to another disk"), "{state:?}");

    fs::remove_file(backups.path("scratch/filler")).unwrap();
    job.wait_for(1, revision);
}
