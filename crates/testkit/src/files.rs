//! Directories of nodes as tests handle them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;

/// Copies a directory that nobody writes to, to where there is none yet.
pub fn copy_dir(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(done.is_ok_and(|it| it.success()), "{} is not copied", from.display());
}

/// Deletes a directory in which a running member may create files meanwhile.
#[track_caller]
pub fn delete_dir(dir: impl AsRef<Path>) {
    let dir = dir.as_ref();
    let mut attempts = std::iter::repeat_with(|| fs::remove_dir_all(dir)).take(100);
    let result =
        attempts.find(|it| !it.as_ref().is_err_and(|it| it.kind() == ErrorKind::DirectoryNotEmpty));
    assert!(matches!(result, Some(Ok(()))), "{} is not deleted: {result:?}", dir.display());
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
