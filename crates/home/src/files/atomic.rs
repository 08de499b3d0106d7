//! Writes a file so that it has either its old or its new contents after a crash, never a part of one.
//!
//! The contents go into a *draft* beside the file, which is synced and then renamed. The directory may belong to
//! another user, who could have put a link under either name. No link is followed: the draft is created
//! exclusively, and a rename replaces a link itself.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

use super::dirs::parent_dir;

const DRAFT_SUFFIX: &str = ".new";

/// A file that is being written under the name of its draft. Dropping it deletes the draft.
#[derive(Debug)]
pub struct AtomicFile {
    draft: NamedTempFile,
    target: PathBuf,
}

impl AtomicFile {
    /// Begins to write `target`, with these permissions less the umask. The draft is `.NAME.new`, so
    /// the next attempt removes what a crash has left.
    ///
    /// # Errors
    ///
    /// The draft cannot be created.
    pub fn create(target: &Path, mode: u32) -> io::Result<AtomicFile> {
        let name = target.file_name().unwrap_or_default().display();
        let draft_name = format!(".{name}{DRAFT_SUFFIX}");

        let open_anew = |path: &Path| {
            // If something stays under this name, creating the draft reports it.
            let _ = fs::remove_file(path);
            File::options().write(true).create_new(true).mode(mode).open(path)
        };
        let draft = Builder::new()
            .prefix(&draft_name)
            .rand_bytes(0)
            .make_in(parent_dir(target), open_anew)?;

        Ok(AtomicFile { draft, target: target.to_owned() })
    }

    /// Begins to write a `target` that only its owner may read. The name of the draft begins with
    /// that of the target, so one pattern in a `.gitignore` covers both.
    ///
    /// # Errors
    ///
    /// The draft cannot be created.
    pub fn create_secret(target: &Path) -> io::Result<AtomicFile> {
        let name = target.file_name().unwrap_or_default();
        let draft =
            Builder::new().prefix(name).suffix(DRAFT_SUFFIX).tempfile_in(parent_dir(target))?;

        Ok(AtomicFile { draft, target: target.to_owned() })
    }

    /// The open draft, which takes the contents, the owner and the mode.
    pub fn file(&self) -> &File {
        self.draft.as_file()
    }

    /// The path of the draft.
    pub fn draft_path(&self) -> &Path {
        self.draft.path()
    }

    /// Puts the draft in the place of the target. It is durable when this returns.
    ///
    /// # Errors
    ///
    /// Those of the file system.
    pub fn commit(self) -> io::Result<()> {
        // `persist` would rename past the C library, unseen by the tests that cut the power.
        self.commit_with(|mut draft, target| {
            fs::rename(draft.path(), target)?;
            draft.disable_cleanup(true);
            Ok(())
        })
    }

    /// As [`AtomicFile::commit`], but an existing target stays.
    ///
    /// # Errors
    ///
    /// Also [`io::ErrorKind::AlreadyExists`].
    pub fn commit_if_absent(self) -> io::Result<()> {
        self.commit_with(|draft, target| {
            draft.persist_noclobber(target)?;
            Ok(())
        })
    }

    fn commit_with(
        self,
        rename: impl FnOnce(NamedTempFile, &Path) -> io::Result<()>,
    ) -> io::Result<()> {
        self.file().sync_all()?;
        rename(self.draft, &self.target)?;

        File::open(parent_dir(&self.target))?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_in_the_place_of_the_draft_and_of_the_file_are_replaced_and_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("file");
        let bystander = dir.path().join("bystander");
        fs::write(&bystander, "untouched").unwrap();
        symlink(&bystander, &target).unwrap();
        symlink(&bystander, dir.path().join(".file.new")).unwrap();

        let writer = AtomicFile::create(&target, 0o600).unwrap();
        writer.file().write_all(b"new").unwrap();
        writer.commit().unwrap();

        assert_eq!(fs::read_to_string(&bystander).unwrap(), "untouched");
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "a draft is left");
    }

    #[test]
    fn a_write_that_is_given_up_leaves_the_old_file_and_no_draft() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("file");
        fs::write(&target, "old").unwrap();

        let writer = AtomicFile::create(&target, 0o600).unwrap();
        writer.file().write_all(b"new").unwrap();
        drop(writer);

        assert_eq!(fs::read_to_string(&target).unwrap(), "old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "a draft is left");
    }
}
