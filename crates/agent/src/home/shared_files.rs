//! The permissions with which a member that does not run as root can pass through its cluster's home.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use quorate_home::User;
use quorate_home::files::create_dirs;

use super::{ClusterHome, ClusterHomeError, io_error};
use crate::paths::HOST_HOMES_DIR;

/// The mode of a file that the members' group may read.
pub const READABLE_MODE: u32 = 0o640;
const PUBLIC_DIR_MODE: u32 = 0o755;

/// Keeps other users from reading the files that this process creates from now on. A member can pass
/// through the cluster's home, and would otherwise read every file there whose name it knows.
pub fn hide_new_files() {
    use rustix::fs::Mode;
    let former = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(former | Mode::RWXO);
}

/// Creates a directory and the missing ones above it, so that a member can pass through them whatever
/// the umask is. They are durable when this returns.
pub(crate) fn create_public_dirs(dir: &Path) -> io::Result<()> {
    let is_missing = |above: &&Path| !above.as_os_str().is_empty() && !above.exists();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();
    create_dirs(dir)?;

    for created in missing {
        fs::set_permissions(created, Permissions::from_mode(PUBLIC_DIR_MODE))?;
        File::open(created)?.sync_all()?;
    }
    Ok(())
}

impl ClusterHome {
    /// Creates the directories above the home for a member that does not run as root.
    ///
    /// # Errors
    ///
    /// A directory cannot be created, or cannot be given its permissions.
    pub fn create_public_parents(&self) -> Result<(), ClusterHomeError> {
        let Some(dir) = self.dir().parent().filter(|parent| *parent != Path::new(HOST_HOMES_DIR))
        else {
            return Ok(());
        };
        create_public_dirs(dir).map_err(io_error("create", dir))
    }

    /// The user to whom the homes of the nodes were given; `None` if they were not.
    pub fn member_user(&self) -> Option<User> {
        self.nodes().ok()?.iter().find_map(|node| self.node_home(node).member_user())
    }

    /// Where a standby that does not run as root reads the credentials for its source. The name has a
    /// dot, so that it is no node's.
    pub fn credentials_copy_dir(&self) -> PathBuf {
        self.dir().join("standby.credentials")
    }
}

/// Lets the user's group read a file that is about to replace another, so that a member which reloads
/// it never finds it closed.
///
/// # Errors
///
/// The file's group or permissions cannot be changed.
pub fn share_new_file(file: &File, user: User) -> io::Result<()> {
    fchown(file, None, Some(user.group_id))?;
    file.set_permissions(Permissions::from_mode(READABLE_MODE))
}
