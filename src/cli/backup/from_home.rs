//! Lets the backup commands find their store, key and cluster in the spec of a local cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::bail;

use super::OWN_PROGRAM;
use crate::backup::Endpoints;
use crate::cli::cluster_args::{ClusterArg, HomeArg};
use crate::cli::{BadInput, last_spec};
use crate::execute::local::home::ClusterHome;

/// Runs this command again, with the variables that the cluster's backup job has. `writes_keys` says
/// whether the command writes to a cluster. Returns only if it fails.
pub(super) fn run_again_with_spec(home: HomeArg, writes_keys: bool) -> anyhow::Error {
    match command_with_spec(home, writes_keys) {
        Ok(mut command) => command.exec().into(),
        Err(error) => error,
    }
}

fn command_with_spec(home: HomeArg, writes_keys: bool) -> anyhow::Result<Command> {
    let no_store = |why: &str| BadInput(format!("name a store with --store, because {why}"));
    let is_named = home.home.is_some();
    let (home, _) = match ClusterArg::from(home).for_changing_command().find_cluster() {
        Err(error) if !is_named => return Err(no_store(&error.to_string()).into()),
        found => found?,
    };
    let backup = last_spec::read_spec(&home)?.0.spec.backup;
    let backup = backup.ok_or_else(|| no_store("the cluster's spec has no backup"))?;
    if writes_keys {
        check_endpoints_variable(&home)?;
    }
    let mut command = Command::new(OWN_PROGRAM);
    command.arg0("quorate").args(std::env::args_os().skip(1));
    // These variables of the shell may be for another cluster, or for a user who is not root.
    for name in ["ETCDCTL_ENDPOINTS", "ETCDCTL_USER", "ETCDCTL_PASSWORD"] {
        command.env_remove(name);
    }
    command.envs(home.backup_job_command(&backup)?.env);
    Ok(command)
}

/// Refuses `ETCDCTL_ENDPOINTS` if it names another cluster than that of the home. The variable is
/// ignored, so keys that are meant for that other cluster would be written to this one.
fn check_endpoints_variable(home: &ClusterHome) -> anyhow::Result<()> {
    let has_option =
        std::env::args_os().any(|it| it.as_encoded_bytes().starts_with(b"--endpoints"));
    let named = std::env::var_os("ETCDCTL_ENDPOINTS").filter(|_| !has_option);
    let Some(named) = named else { return Ok(()) };
    let named = named.to_string_lossy();
    let members = Endpoints::File(home.backup_endpoints_file()).read()?;
    let is_member = |url: &str| members.iter().any(|it| host_and_port(it) == host_and_port(url));
    if named.split(',').filter(|it| !it.trim().is_empty()).all(is_member) {
        return Ok(());
    }
    bail!(BadInput(format!(
        "nothing was written, because ETCDCTL_ENDPOINTS does not name the members of the cluster in \
         {}; to write to that cluster, unset the variable; to write to the one that it names, give \
         --store and, for encrypted backups, --identity-file",
        home.dir().display()
    )))
}

fn host_and_port(url: &str) -> &str {
    url.split_once("://").map_or(url, |it| it.1).trim().trim_end_matches('/')
}
