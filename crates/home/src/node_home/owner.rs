//! Gives a node's home to the user that runs the node, and keeps that user from misleading root.
//!
//! The user can replace every entry of its home at any time, also with a symbolic link. So root
//! changes owners only through open files, and believes an entry only if the user cannot have made
//! it.

use std::ffi::{CStr, OsStr};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chownat, openat, readlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::NodeHome;
use super::service::{DATA_LINK, SERVICE_FILE};
use crate::error::{HomeError, io_error};

/// How deep directories may be nested. Data that was set aside has fewer than ten levels, and each
/// level takes stack and open files.
const MAX_DEPTH: usize = 64;

/// A user with its primary group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's ID.
    pub id: u32,
    /// The ID of the group.
    pub group_id: u32,
}

impl User {
    /// The superuser.
    pub const ROOT: User = User { id: 0, group_id: 0 };

    /// Whether this is the superuser, with whichever group.
    pub fn is_root(self) -> bool {
        self.id == 0
    }
}

impl NodeHome {
    /// The user to whom root has given this home. `None` if it has not, or if this process is not
    /// root and so has no privileges to protect.
    pub fn member_user(&self) -> Option<User> {
        let metadata = fs::metadata(&self.dir).ok()?;
        if !geteuid().is_root() {
            return None;
        }

        let user = User { id: metadata.uid(), group_id: metadata.gid() };
        (!self.trusts(user.id)).then_some(user)
    }

    /// Whether this user is root, runs this process, or owns the cluster's home.
    pub(super) fn trusts(&self, user_id: u32) -> bool {
        let owns_parent = || {
            self.dir.parent().is_some_and(|parent| {
                parent.metadata().is_ok_and(|metadata| metadata.uid() == user_id)
            })
        };
        user_id == 0 || user_id == geteuid().as_raw() || owns_parent()
    }

    /// Options for opening a file of this home. They refuse a symbolic link if the home belongs to
    /// a [member's user](Self::member_user).
    pub fn open_options(&self) -> OpenOptions {
        let mut options = OpenOptions::new();
        if self.member_user().is_some() {
            options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
        }
        options
    }

    /// Where the symbolic link with this name leads; `None` if there is no link of a trusted user.
    pub(super) fn read_trusted_link(&self, name: &str) -> Option<PathBuf> {
        let link = open_entry(CWD, &self.dir.join(name)).ok()??;
        let metadata = link.metadata().ok()?;
        if !metadata.is_symlink() || !self.trusts(metadata.uid()) {
            return None;
        }

        let target = readlinkat(&link, "", Vec::new()).ok()?;
        Some(OsStr::from_bytes(target.as_bytes()).into())
    }

    /// Makes this user the owner of the home and of the data in it. `service.json` and symbolic
    /// links keep their owners, which show whether they can be trusted. Of the links, only a trusted
    /// one in the place of `data/` is followed.
    ///
    /// # Errors
    ///
    /// [`HomeError::Io`], also if root is to take back a home in which its user has left a link.
    pub fn give_to(&self, user: User) -> Result<(), HomeError> {
        if user.is_root() {
            self.check_links()?;
        }

        let give = |path: &Path, kept: &[&str]| {
            let changed = match fs::canonicalize(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                real => real.and_then(|real| change_owner(&real, user, kept)),
            };
            changed.map_err(io_error("change the owner of", path))
        };
        if let Some(data) = self.read_trusted_link("data") {
            give(&self.dir.join(data), &[])?;
        }
        give(&self.dir, &[SERVICE_FILE, DATA_LINK])?;

        // `member_user` reads the user's group from this directory, and a right owner can have a wrong group.
        if self.member_user().is_some_and(|owner| owner != user) {
            let changed = chown(&self.dir, None, Some(user.group_id));
            changed.map_err(io_error("change the group of", &self.dir))?;
        }
        Ok(())
    }

    /// Returns an error if the member's user has left a symbolic link in the home. A member that runs as
    /// root would follow it.
    fn check_links(&self) -> Result<(), HomeError> {
        let Some(user) = self.member_user() else { return Ok(()) };
        let linked_data = self.read_trusted_link("data").map(|target| self.dir.join(target));
        for dir in linked_data.iter().chain([&self.dir]).filter(|dir| dir.exists()) {
            if let Some(link) = find_link(dir, user, 0).map_err(io_error("list", dir))? {
                let why = "it is a symbolic link of the member's user; delete it";
                return Err(io_error("trust", &link)(io::Error::other(why)));
            }
        }
        Ok(())
    }
}

/// Gives a file or a tree to this user, except for symbolic links and for the entries at its top
/// that are `kept`. A missing one is no error.
///
/// # Errors
///
/// As of `open(2)` and `chown(2)`, and for directories that are nested too deeply.
pub fn change_owner(path: &Path, user: User, kept: &[&str]) -> io::Result<()> {
    let Some(entry) = open_entry(CWD, path)? else { return Ok(()) };
    change_owner_of_entry(&entry, user, kept, 0)
}

fn change_owner_of_entry(entry: &File, user: User, kept: &[&str], depth: usize) -> io::Result<()> {
    let metadata = entry.metadata()?;
    if metadata.is_dir() {
        check_depth(depth)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        for child in Dir::new(openat(entry, ".", flags, Mode::empty())?)? {
            let child = child?;
            let name = path_of(child.file_name());
            if [".", ".."].iter().chain(kept).any(|skipped| name.as_os_str() == *skipped) {
                continue;
            }
            let Some(child) = open_entry(entry.as_fd(), name)? else { continue };

            // Without `fs.protected_hardlinks`, a user can link any file into its own directory.
            let found = child.metadata()?;
            if found.is_dir() || found.nlink() == 1 || metadata.uid() != user.id {
                change_owner_of_entry(&child, user, &[], depth + 1)?;
            }
        }
    }

    if metadata.uid() != user.id && !metadata.is_symlink() {
        let owner = Uid::from_raw(user.id);
        let group = Gid::from_raw(user.group_id);
        chownat(entry, "", Some(owner), Some(group), AtFlags::EMPTY_PATH)?;
    }
    Ok(())
}

/// Opens an entry of any type without reading or following it; `None` if there is none.
fn open_entry(dir: BorrowedFd<'_>, path: &Path) -> io::Result<Option<File>> {
    match openat(dir, path, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()) {
        Err(Errno::NOENT) => Ok(None),
        opened => Ok(Some(opened?.into())),
    }
}

/// The first symbolic link of this user below a directory.
fn find_link(dir: &Path, user: User, depth: usize) -> io::Result<Option<PathBuf>> {
    check_depth(depth)?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_symlink() && metadata.uid() == user.id {
            return Ok(Some(entry.path()));
        }
        if metadata.is_dir()
            && let Some(link) = find_link(&entry.path(), user, depth + 1)?
        {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth < MAX_DEPTH {
        return Ok(());
    }
    Err(io::Error::other(format!("it has {MAX_DEPTH} levels of directories; delete the deepest")))
}

fn path_of(name: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(name.to_bytes()))
}
