//! Lets members that do not run as root read what they need of the cluster's home, and nothing else.
//!
//! ```text
//! HOME/, HOME/tls/            the members' group can pass through, and cannot list them
//! HOME/tls/members/           it can read these
//! HOME/restore.db
//! HOME/former-etcd
//! HOME/standby.credentials/   a copy of spec.standby.credentialsDir, which may be for root only
//! ```
//!
//! All of these stay root's, so a member cannot change what its agent relies on.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};

use quorate_cluster::Wanted;
use quorate_io::tls::managed::{Bundle, BundleName};
use quorate_node::home::{NodeHome, User, change_owner, create_dirs, replace_file};

use super::home::{ClusterHome, ClusterHomeError, io_error};
use super::tls_files::read_file;
use super::{HOST_HOMES_DIR, LocalError, LocalExecutor, read_config};

pub(super) const CREDENTIALS_SETTING: &str = "standby-credentials-dir";
/// The files that a standby looks for in the directory of that setting.
const CREDENTIAL_FILES: [&str; 5] = ["ca.crt", "tls.crt", "tls.key", "username", "password"];

const PASSABLE_MODE: u32 = 0o710;
const READABLE_MODE: u32 = 0o640;
/// For directories that can be listed, and for programs.
const EXECUTABLE_MODE: u32 = 0o750;
const PRIVATE_DIR_MODE: u32 = 0o700;
const PUBLIC_DIR_MODE: u32 = 0o755;
/// The permissions of users who are neither a file's owner nor in its group.
const OTHERS_BITS: u32 = 0o007;

/// Keeps other users from reading the files that this process creates from now on. A member can pass
/// through the cluster's home, and would otherwise read every file there whose name it knows.
pub(crate) fn hide_new_files() {
    use rustix::fs::Mode;
    let former = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    rustix::process::umask(former | Mode::RWXO);
}

/// Creates a directory and the missing ones above it, so that a member can pass through them whatever
/// the umask is. They are durable when this returns.
pub(crate) fn create_public_dirs(dir: &Path) -> io::Result<()> {
    let is_missing = |it: &&Path| !it.as_os_str().is_empty() && !it.exists();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();
    create_dirs(dir)?;
    missing.into_iter().try_for_each(|it| {
        fs::set_permissions(it, Permissions::from_mode(PUBLIC_DIR_MODE))?;
        File::open(it)?.sync_all()
    })
}

impl ClusterHome {
    /// Creates the directories above the home for a member that does not run as root.
    pub(crate) fn create_public_parents(&self) -> Result<(), ClusterHomeError> {
        let Some(dir) = self.dir().parent().filter(|it| *it != Path::new(HOST_HOMES_DIR)) else {
            return Ok(());
        };
        create_public_dirs(dir).map_err(io_error("create", dir))
    }

    /// Gives the home back to root if it belongs to the member's user, as after a `chown -R`. The owner
    /// of a home is trusted like root, and can read the CA's key.
    fn reclaim_from(&self, user: User) -> Result<(), ClusterHomeError> {
        let is_users = |dir: &Path| dir.metadata().is_ok_and(|it| it.uid() == user.id);
        if user.is_root() || !is_users(self.dir()) {
            return Ok(());
        }
        let nodes = self.nodes()?;
        // The records of an adopted etcd would no longer be trusted, and its data could not be found.
        if !nodes.iter().all(|it| matches!(self.node_home(it).read_service(), Ok(None))) {
            return Ok(());
        }
        let failed = || io_error("change the owner of", self.dir());
        for entry in fs::read_dir(self.dir()).map_err(failed())? {
            let entry = entry.map_err(failed())?;
            if !nodes.iter().any(|it| entry.file_name() == it.0.as_str()) {
                change_owner(&entry.path(), User::ROOT, &[]).map_err(failed())?;
            }
        }
        // A running member needs its group's rights before it loses the owner's. The home comes last,
        // so that an agent which is killed here begins again.
        self.share_dirs_and_certificates(user)?;
        let homes = self.dir().parent().filter(|it| *it == Path::new(HOST_HOMES_DIR));
        let mut dirs = homes.filter(|it| is_users(it)).into_iter().chain([self.dir()]);
        dirs.try_for_each(|it| chown(it, Some(User::ROOT.id), None)).map_err(failed())
    }

    /// The user to whom the homes of the nodes were given; `None` if they were not.
    pub(crate) fn member_user(&self) -> Option<User> {
        self.nodes().ok()?.iter().find_map(|it| self.node_home(it).member_user())
    }

    /// Where a standby that does not run as root reads the credentials for its source. The name has a
    /// dot, so that it is no node's.
    pub(crate) fn credentials_copy_dir(&self) -> PathBuf {
        self.dir().join("standby.credentials")
    }

    fn share_dirs_and_certificates(&self, user: User) -> Result<(), ClusterHomeError> {
        let homes = self.dir().parent().filter(|it| *it == Path::new(HOST_HOMES_DIR));
        if let Some(dir) = homes.filter(|it| it.metadata().is_ok_and(|it| it.mode() & 0o001 == 0)) {
            share(dir, user, PASSABLE_MODE)?;
        }
        share(self.dir(), user, PASSABLE_MODE)?;
        share(&self.dir().join("tls"), user, PASSABLE_MODE)?;
        let members = self.bundle_dir(&BundleName::Members);
        share(&members, user, EXECUTABLE_MODE)?;
        Bundle::FILE_NAMES.iter().try_for_each(|it| share(&members.join(it), user, READABLE_MODE))
    }

    /// Does for the files that exist what [`hide_new_files`] does for later ones.
    fn hide_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(self.dir())? {
            let entry = entry?;
            // A command may delete its request meanwhile.
            let Ok(metadata) = entry.metadata() else { continue };
            if metadata.is_file() && metadata.mode() & OTHERS_BITS != 0 {
                let mode = Permissions::from_mode(metadata.mode() & 0o770);
                ignore_missing(fs::set_permissions(entry.path(), mode))?;
            }
        }
        Ok(())
    }

    /// Makes the copy of the credentials equal to `source`.
    fn copy_credentials(&self, source: &Path, user: User) -> Result<(), LocalError> {
        let dir = self.credentials_copy_dir();
        create_dirs(&dir).map_err(io_error("create", &dir))?;
        share(&dir, user, EXECUTABLE_MODE)?;
        let mut has_any = false;
        for name in CREDENTIAL_FILES {
            let (path, content) = (dir.join(name), read_file(&source.join(name))?);
            has_any |= content.is_some();
            let written = match content {
                content if content == fs::read(&path).ok() => Ok(()),
                Some(content) => replace_file(&path, &content, |it| share_new_file(it, user)),
                None => fs::remove_file(&path),
            };
            written.map_err(io_error("write", &path))?;
            share(&path, user, READABLE_MODE)?;
        }
        if has_any {
            return Ok(());
        }
        let files = CREDENTIAL_FILES.join(", ");
        let why = format!("it has none of {files}; check spec.standby.credentialsDir");
        Err(io_error("copy", source)(io::Error::other(why)).into())
    }
}

impl LocalExecutor {
    /// Gives the home of a stopped node to its user, and shares what the node reads at its start.
    /// `None` stands for the user of this process.
    pub(super) fn give_home_to(
        &self,
        home: &NodeHome,
        user: Option<User>,
    ) -> Result<(), LocalError> {
        let dir = self.home.dir();
        if let Some(user) = user {
            self.home.reclaim_from(user)?;
            home.give_to(user)?;
            self.home.hide_files().map_err(io_error("protect the files in", dir))?;
            self.home.share_dirs_and_certificates(user)?;
            share(&self.snapshot_path(), user, READABLE_MODE)?;
            share(&self.former_etcd(), user, EXECUTABLE_MODE)?;
        } else if home.member_user().is_some() {
            home.give_to(User::ROOT)?;
            if self.home.member_user().is_none() {
                share(dir, User::ROOT, PRIVATE_DIR_MODE)?;
            }
        }
        Ok(())
    }

    /// Lets the members' user read the snapshot that was just made.
    pub(super) fn share_snapshot(&self) -> Result<(), LocalError> {
        let user = self.home.member_user();
        Ok(user.map_or(Ok(()), |it| share(&self.snapshot_path(), it, READABLE_MODE))?)
    }

    /// Brings what running members read up to date, and deletes credentials that none of them needs.
    pub(crate) fn refresh_shared_files(&self, wanted: &Wanted) -> Result<(), LocalError> {
        self.member_user.map_or(Ok(()), |user| self.home.reclaim_from(user))?;
        let copy = self.home.credentials_copy_dir();
        let delete_copy =
            || Ok(ignore_missing(fs::remove_dir_all(&copy)).map_err(io_error("delete", &copy))?);
        let Some(user) = self.home.member_user() else { return delete_copy() };
        self.home.share_dirs_and_certificates(user)?;
        // The member can change its `config.env`, so that file must not say what root copies.
        let settings = wanted.with_fallback(self.rollout.fallback.as_ref()).options.settings();
        if let Some(source) = settings.get(CREDENTIALS_SETTING) {
            return self.home.copy_credentials(Path::new(source), user);
        }
        let may_read_copy = |node| {
            let config = read_config(&self.home.node_home(node));
            !config.is_ok_and(|it| it.is_none_or(|it| !it.extra.contains_key(CREDENTIALS_SETTING)))
        };
        if copy.exists() && !self.home.nodes()?.iter().any(may_read_copy) {
            return delete_copy();
        }
        Ok(())
    }
}

/// Lets the user's group read a file that is about to replace another, so that a member which reloads
/// it never finds it closed.
pub(super) fn share_new_file(file: &File, user: User) -> io::Result<()> {
    fchown(file, None, Some(user.group_id))?;
    file.set_permissions(Permissions::from_mode(READABLE_MODE))
}

/// Gives a file the user's group and this mode, if it exists and has others.
fn share(path: &Path, user: User, mode: u32) -> Result<(), ClusterHomeError> {
    let change = || {
        let metadata = path.metadata()?;
        if (metadata.gid(), metadata.mode() & 0o7777) == (user.group_id, mode) {
            return Ok(());
        }
        chown(path, None, Some(user.group_id))?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        // After a release, no agent would repeat a change that a power loss has undone.
        File::open(path)?.sync_all()
    };
    ignore_missing(change()).map_err(io_error("change the permissions of", path))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_standbys_credentials_follows_their_directory_and_has_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let (home, source) = (ClusterHome::new(root.path().join("home")), root.path());
        let own = source.metadata().unwrap();
        let copy = || home.copy_credentials(source, User { id: own.uid(), group_id: own.gid() });
        let copied = |name| home.credentials_copy_dir().join(name);
        assert!(copy().is_err_and(|it| quorate_cluster::with_causes(&it).contains("has none of")));

        for name in ["tls.key", "password", "ca.key"] {
            fs::write(source.join(name), "first").unwrap();
        }
        copy().unwrap();
        assert!(copied("password").exists() && !copied("ca.key").exists());

        fs::write(source.join("tls.key"), "renewed").unwrap();
        fs::remove_file(source.join("password")).unwrap();
        copy().unwrap();
        assert_eq!(fs::read_to_string(copied("tls.key")).unwrap(), "renewed");
        assert_eq!(copied("tls.key").metadata().unwrap().mode() & 0o777, READABLE_MODE);
        assert!(!copied("password").exists());
    }
}
