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
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;

use quorate_agent::home::shared_files::{READABLE_MODE, share_new_file};
use quorate_agent::home::tls_files::read_file;
use quorate_agent::home::{ClusterHome, ClusterHomeError, io_error, read_config};
use quorate_agent::paths::HOST_HOMES_DIR;
use quorate_cluster::Wanted;
use quorate_home::files::{create_dirs, replace_file};
use quorate_home::{NodeHome, User, change_owner};
use quorate_io::tls::managed::{Bundle, BundleName};

use super::{LocalError, LocalNodes};

pub(super) const CREDENTIALS_SETTING: &str = "standby-credentials-dir";
/// The files that a standby looks for in the directory of that setting.
const CREDENTIAL_FILES: [&str; 5] = ["ca.crt", "tls.crt", "tls.key", "username", "password"];

const PASSABLE_MODE: u32 = 0o710;
/// For directories that can be listed, and for programs.
const EXECUTABLE_MODE: u32 = 0o750;
const PRIVATE_DIR_MODE: u32 = 0o700;
/// The permissions of users who are neither a file's owner nor in its group.
const OTHERS_BITS: u32 = 0o007;

impl LocalNodes {
    /// Gives the home of a stopped node to its user, and shares what the node reads at its start.
    /// `None` stands for the user of this process.
    pub(super) fn give_home_to(
        &self,
        home: &NodeHome,
        user: Option<User>,
    ) -> Result<(), LocalError> {
        let dir = self.home.dir();
        if let Some(user) = user {
            reclaim_from(&self.home, user)?;
            home.give_to(user)?;
            hide_files(&self.home).map_err(io_error("protect the files in", dir))?;
            share_dirs_and_certificates(&self.home, user)?;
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
        if let Some(user) = self.home.member_user() {
            share(&self.snapshot_path(), user, READABLE_MODE)?;
        }
        Ok(())
    }

    /// Brings what running members read up to date, and deletes credentials that none of them needs.
    pub(crate) fn refresh_shared_files(&self, wanted: &Wanted) -> Result<(), LocalError> {
        if let Some(user) = self.member_user {
            reclaim_from(&self.home, user)?;
        }

        let copy = self.home.credentials_copy_dir();
        let delete_copy =
            || Ok(ignore_missing(fs::remove_dir_all(&copy)).map_err(io_error("delete", &copy))?);
        let Some(user) = self.home.member_user() else { return delete_copy() };
        share_dirs_and_certificates(&self.home, user)?;

        // The member can change its `config.env`, so that file must not say what root copies.
        let settings = wanted.with_fallback(self.rollout.fallback.as_ref()).options.settings();
        if let Some(source) = settings.get(CREDENTIALS_SETTING) {
            return copy_credentials(&self.home, Path::new(source), user);
        }

        let may_read_copy = |node| match read_config(&self.home.node_home(node)) {
            Ok(Some(config)) => config.extra.contains_key(CREDENTIALS_SETTING),
            Ok(None) => false,
            Err(_) => true,
        };
        if copy.exists() && !self.home.nodes()?.iter().any(may_read_copy) {
            return delete_copy();
        }
        Ok(())
    }
}

/// Gives the home back to root if it belongs to the member's user, as after a `chown -R`. The owner
/// of a home is trusted like root, and can read the CA's key.
fn reclaim_from(home: &ClusterHome, user: User) -> Result<(), ClusterHomeError> {
    let is_users = |dir: &Path| dir.metadata().is_ok_and(|metadata| metadata.uid() == user.id);
    if user.is_root() || !is_users(home.dir()) {
        return Ok(());
    }
    let nodes = home.nodes()?;
    // The records of an adopted etcd would no longer be trusted, and its data could not be found.
    if !nodes.iter().all(|node| matches!(home.node_home(node).read_service(), Ok(None))) {
        return Ok(());
    }

    let failed = || io_error("change the owner of", home.dir());
    for entry in fs::read_dir(home.dir()).map_err(failed())? {
        let entry = entry.map_err(failed())?;
        if !nodes.iter().any(|node| entry.file_name() == node.0.as_str()) {
            change_owner(&entry.path(), User::ROOT, &[]).map_err(failed())?;
        }
    }

    // A running member needs its group's rights before it loses the owner's. The home comes last,
    // so that an agent which is killed here begins again.
    share_dirs_and_certificates(home, user)?;
    let homes = home.dir().parent().filter(|parent| *parent == Path::new(HOST_HOMES_DIR));
    if let Some(homes) = homes
        && is_users(homes)
    {
        chown(homes, Some(User::ROOT.id), None).map_err(failed())?;
    }
    chown(home.dir(), Some(User::ROOT.id), None).map_err(failed())
}

fn share_dirs_and_certificates(home: &ClusterHome, user: User) -> Result<(), ClusterHomeError> {
    let homes = home.dir().parent().filter(|parent| *parent == Path::new(HOST_HOMES_DIR));
    if let Some(homes) = homes
        && homes.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0)
    {
        share(homes, user, PASSABLE_MODE)?;
    }

    share(home.dir(), user, PASSABLE_MODE)?;
    share(&home.dir().join("tls"), user, PASSABLE_MODE)?;

    let members = home.bundle_dir(&BundleName::Members);
    share(&members, user, EXECUTABLE_MODE)?;
    Bundle::FILE_NAMES.iter().try_for_each(|name| share(&members.join(name), user, READABLE_MODE))
}

/// Does for the files that exist what `hide_new_files` does for later ones.
fn hide_files(home: &ClusterHome) -> io::Result<()> {
    for entry in fs::read_dir(home.dir())? {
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
fn copy_credentials(home: &ClusterHome, source: &Path, user: User) -> Result<(), LocalError> {
    let dir = home.credentials_copy_dir();
    create_dirs(&dir).map_err(io_error("create", &dir))?;
    share(&dir, user, EXECUTABLE_MODE)?;

    let mut has_any = false;
    for name in CREDENTIAL_FILES {
        let path = dir.join(name);
        let content = read_file(&source.join(name))?;
        has_any |= content.is_some();

        let written = match content {
            content if content == fs::read(&path).ok() => Ok(()),
            Some(content) => replace_file(&path, &content, |file| share_new_file(file, user)),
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
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_standbys_credentials_follows_their_directory_and_has_nothing_else() {
        let root = tempfile::tempdir().unwrap();
        let source = root.path();
        let home = ClusterHome::new(source.join("home"));
        let own = source.metadata().unwrap();
        let copy = || copy_credentials(&home, source, User { id: own.uid(), group_id: own.gid() });
        let copied = |name| home.credentials_copy_dir().join(name);
        assert!(
            copy().is_err_and(|error| quorate_cluster::with_causes(&error).contains("has none of"))
        );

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
