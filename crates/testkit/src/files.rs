//! Directories of nodes as tests handle them.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::wait::{SOON, eventually};

/// Copies a directory that nobody writes to, to where there is none yet.
pub fn copy_dir(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(done.is_ok_and(|it| it.success()), "{} is not copied", from.display());
}

/// Like [`delete_dir_if_exists`], but fails if there is none, so that a wrong path is noticed.
#[track_caller]
pub fn delete_dir(dir: impl AsRef<Path>) {
    let dir = dir.as_ref();
    assert!(dir.exists(), "{} does not exist", dir.display());
    delete_dir_if_exists(dir);
}

/// Deletes a directory if it exists, even while a process creates files in it.
pub fn delete_dir_if_exists(dir: &Path) {
    eventually("a directory to be deleted", SOON, || match fs::remove_dir_all(dir) {
        Err(error) if dir.try_exists().unwrap_or(true) => Err(error),
        _ => Ok(()),
    });
}

/// Corrupts the database of an upstream etcd, which has no checksums, while it runs.
pub fn change_stored_bytes<const N: usize>(data_dir: &Path, from: &[u8; N], to: &[u8; N]) {
    let path = data_dir.join("member/snap/db");
    let file = fs::File::options().write(true).open(&path).expect("a database");
    let content = fs::read(&path).expect("a database");
    for (at, _) in (0..).zip(content.windows(N)).filter(|it| it.1 == from) {
        std::os::unix::fs::FileExt::write_all_at(&file, to, at).expect("a write");
    }
}

/// Flips a bit in the first occurrence of a text in the segments of the embedded engine's store.
pub fn flip_stored_text(data_dir: &Path, text: &str) {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().map(|it| it.unwrap().path());
    for path in list(&data_dir.join("store")).flat_map(|it| list(&it).collect::<Vec<_>>()) {
        if path.extension().is_some_and(|it| it == "records") {
            let mut bytes = fs::read(&path).expect("a segment");
            if let Some(at) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
                bytes[at] ^= 1;
                return fs::write(&path, bytes).expect("a write");
            }
        }
    }
    panic!("no segment in {} has {text}", data_dir.display());
}
