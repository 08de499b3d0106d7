//! Directories of nodes as tests handle them.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Copies a directory that nobody writes to, to where there is none yet.
pub fn copy_dir(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(done.is_ok_and(|it| it.success()), "{} is not copied", from.display());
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
