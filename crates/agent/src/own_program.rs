//! Starts this program again as a child: for a node, for the backup job, or as a member's user.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use quorate_home::User;
use quorate_io::programs;
use quorate_node::notify;
use tokio::process::Command;

use crate::home::{ClusterHomeError, io_error};

/// The prefixes of the variables that may hold the credentials for the backups.
const CLOUD_VARIABLE_PREFIXES: [&str; 3] = ["AWS_", "AZURE_", "GOOGLE_"];

/// Runs this program in a process group of its own, without the variables that configure it.
///
/// # Errors
///
/// The path of this program cannot be found out.
pub fn own_command() -> Result<Command, ClusterHomeError> {
    own_command_as(None)
}

/// Runs this program as a member's user.
///
/// # Errors
///
/// The path of this program cannot be found out.
pub fn own_command_as_member(user: User) -> std::io::Result<std::process::Command> {
    Ok(own_command_as(Some(user)).map_err(std::io::Error::other)?.into_std())
}

/// As [`own_command`], as this user if there is one.
///
/// # Errors
///
/// The path of this program cannot be found out.
pub fn own_command_as(user: Option<User>) -> Result<Command, ClusterHomeError> {
    // This link leads to the running program even after its file was replaced by another version,
    // and even for a user who cannot enter its directory.
    let own_program = Path::new("/proc/self/exe");
    let quorate = std::env::current_exe().map_err(io_error("find", own_program))?;
    let is_reachable =
        quorate.exists() && !user.is_some_and(|user| is_denied(user, "-x", &quorate));
    let program = if is_reachable { &quorate } else { own_program };
    let mut command = Command::from(programs::command(program));

    let mut withheld = vec!["ETCD", "QUORATE_BACKUP_"];
    if let Some(user) = user {
        command.uid(user.id).gid(user.group_id);
        withheld.extend(CLOUD_VARIABLE_PREFIXES);
    }
    for (name, _) in std::env::vars_os() {
        if withheld.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }

    // With these variables, a child that stops would tell systemd that `quorate up` itself stops.
    for name in notify::MANAGER_VARIABLES {
        command.env_remove(name);
    }

    command.arg0(&quorate).stdin(Stdio::null()).process_group(0).kill_on_drop(false);
    Ok(command)
}

/// Opens the file to which a child appends its output.
///
/// # Errors
///
/// The file cannot be opened or created.
pub fn open_log(path: &Path, mut options: OpenOptions) -> Result<File, ClusterHomeError> {
    let file = options.create(true).append(true).mode(0o600).open(path);
    file.map_err(io_error("open", path))
}

/// Whether an existing file fails a check of `test(1)` for this user. Only a process of that user
/// gets the kernel's verdict, which includes access control lists.
pub fn is_denied(user: User, check: &str, path: &Path) -> bool {
    let mut command = programs::command("test");
    command.arg(check).arg(path).uid(user.id).gid(user.group_id);
    path.exists() && command.status().is_ok_and(|status| status.code() == Some(1))
}
