//! Lets the backup commands find their store, key and cluster in the spec of a local cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use super::OWN_PROGRAM;
use crate::cli::cluster_args::{ClusterArg, HomeArg};
use crate::cli::{BadInput, last_spec};

/// Runs this command again, with the variables that the cluster's backup job has. Returns only if
/// that fails.
pub(super) fn run_again_with_spec(home: HomeArg) -> anyhow::Error {
    match command_with_spec(home) {
        Ok(mut command) => command.exec().into(),
        Err(error) => error,
    }
}

fn command_with_spec(home: HomeArg) -> anyhow::Result<Command> {
    let no_store = |why: &str| BadInput(format!("name a store with --store, because {why}"));
    let is_named = home.home.is_some();
    let (home, _) = match ClusterArg::from(home).for_changing_command().find_cluster() {
        Err(error) if !is_named => return Err(no_store(&error.to_string()).into()),
        found => found?,
    };
    let backup = last_spec::read_spec(&home)?.0.spec.backup;
    let backup = backup.ok_or_else(|| no_store("the cluster's spec has no backup"))?;
    let mut command = Command::new(OWN_PROGRAM);
    command.arg0("quorate").args(std::env::args_os().skip(1));
    // These variables of the shell may be for another cluster, or for a user who is not root.
    for name in ["ETCDCTL_ENDPOINTS", "ETCDCTL_USER", "ETCDCTL_PASSWORD"] {
        command.env_remove(name);
    }
    command.envs(home.backup_job_command(&backup)?.env);
    Ok(command)
}
