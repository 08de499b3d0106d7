//! Writes the keys that commands leave in a directory of the user, which is often a git repository.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use quorate_home::files::AtomicFile;
use rustix::fs::OFlags;

const IGNORE_FILE: &str = ".gitignore";
/// No more of a `.gitignore` is searched for a pattern. At worst, that is then added twice.
const MAX_IGNORE_BYTES: u64 = 1 << 20;

/// What becomes of a file that has the path already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    /// It stays, and the write fails with [`io::ErrorKind::AlreadyExists`].
    Keep,
    Replace,
}

/// Writes a file that only its owner can read, and that `git add` leaves out. The file is whole and
/// durable when this returns, and absent before.
pub(crate) fn write_secret_file(path: &Path, text: &str, existing: Existing) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    hide_from_git(&path)?;

    let writer = AtomicFile::create_secret(&path)?;
    writer.file().write_all(text.as_bytes())?;
    match existing {
        Existing::Keep => writer.commit_if_absent(),
        Existing::Replace => writer.commit(),
    }
}

/// Adds a file to the `.gitignore` beside it, with all names that begin like its own, such as those of
/// an editor's copies. This is also done outside of a repository, because `git init` may follow.
pub(crate) fn hide_from_git(path: &Path) -> io::Result<()> {
    let mut pattern = String::from("/");
    for character in path.file_name().unwrap_or_default().to_string_lossy().chars() {
        if "\\*?[".contains(character) {
            pattern.push('\\');
        }
        pattern.push(if character == '\n' { '?' } else { character });
    }
    pattern.push('*');

    let ignore_file = path.with_file_name(IGNORE_FILE);
    let append = || -> io::Result<()> {
        // Git follows no link here either, and root must not write where another user's link leads.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let mut options = fs::OpenOptions::new();
        options.read(true).append(true).create(true).custom_flags(flags);
        let mut file = options.open(&ignore_file)?;
        let mut present = Vec::new();
        (&file).take(MAX_IGNORE_BYTES).read_to_end(&mut present)?;

        if String::from_utf8_lossy(&present).lines().any(|line| line == pattern) {
            return Ok(());
        }
        let line_end = if present.last().is_none_or(|last| *last == b'\n') { "" } else { "\n" };
        file.write_all(format!("{line_end}{pattern}\n").as_bytes())?;
        file.sync_all()
    };
    append().map_err(|error| {
        io::Error::other(format!("it cannot be added to {}: {error}", ignore_file.display()))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_secret_is_private_ignored_once_and_replaced_only_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("a[1].key");
        let ignore_file = dir.path().join(IGNORE_FILE);
        fs::write(&ignore_file, "/target").unwrap();

        write_secret_file(&key, "first", Existing::Keep).unwrap();
        let refusal = write_secret_file(&key, "second", Existing::Keep).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&key).unwrap(), "first");

        write_secret_file(&key, "third", Existing::Replace).unwrap();
        assert_eq!(fs::read_to_string(&key).unwrap(), "third");
        assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_to_string(&ignore_file).unwrap(), "/target\n/a\\[1].key*\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "a draft is left");
    }

    #[test]
    fn no_secret_is_written_that_git_would_stage() {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("key");
        let elsewhere = dir.path().join("elsewhere");
        symlink(&elsewhere, dir.path().join(IGNORE_FILE)).unwrap();

        let refusal = write_secret_file(&key, "secret", Existing::Keep).unwrap_err();
        assert!(refusal.to_string().contains(IGNORE_FILE), "{refusal}");
        assert!(!key.exists() && !elsewhere.exists());
    }
}
