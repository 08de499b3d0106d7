//! Lets the backup commands find their store, key and cluster in the spec of a local cluster.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::bail;
use quorate_backup::Endpoints;

use super::OWN_PROGRAM;
use crate::cli::BadInput;
use crate::cli::cluster_args::{ClusterArg, HomeArg};
use crate::local::home::ClusterHome;
use crate::local::last_spec;

/// In the shell, these may be meant for another cluster, a user who is not root, or another store,
/// which would get the requests that are signed with this store's credentials.
const IGNORED_VARIABLES: [&str; 9] = [
    "ETCDCTL_ENDPOINTS",
    "ETCDCTL_USER",
    "ETCDCTL_PASSWORD",
    "QUORATE_BACKUP_STORE_ENDPOINT",
    "QUORATE_BACKUP_STORE_REGION",
    "QUORATE_BACKUP_STORE_ACCOUNT",
    "QUORATE_BACKUP_STORE_CACERT",
    "QUORATE_BACKUP_STORE_CREDENTIALS",
    "QUORATE_BACKUP_CLOUD_IDENTITY",
];

/// Runs this command again, with the variables that the cluster's backup job has. `writes_to_home`
/// says whether the command writes keys to that cluster. Returns only if it fails.
pub(super) fn run_again_with_spec(home: HomeArg, writes_to_home: bool) -> anyhow::Error {
    match command_with_spec(home, writes_to_home) {
        Ok(mut command) => command.exec().into(),
        Err(error) => error,
    }
}

fn command_with_spec(home: HomeArg, writes_to_home: bool) -> anyhow::Result<Command> {
    let no_store = |why: &str| BadInput(format!("name a store with --store, because {why}"));
    let is_named = home.home.is_some();
    let (home, _) = match ClusterArg::from(home).for_changing_command().find_cluster() {
        Err(error) if !is_named => return Err(no_store(&error.to_string()).into()),
        found => found?,
    };
    let spec = last_spec::read_spec(&home)?.0.spec;
    let backup =
        spec.backup.as_ref().ok_or_else(|| no_store("the cluster's spec has no backup"))?;
    if writes_to_home {
        check_endpoint_variables(&home)?;
    }
    let mut variables = home.backup_job_command(backup, spec.root_password_file())?.env;
    // As an option, the store takes precedence over --home, so the command does not run a third time.
    let store = format!("--store={}", variables.remove("QUORATE_BACKUP_STORE").unwrap_or_default());
    let mut arguments: Vec<_> = std::env::args_os().skip(1).collect();
    let end_of_options = arguments.iter().position(|it| it == "--").unwrap_or(arguments.len());
    arguments.insert(end_of_options, store.into());
    let mut command = Command::new(OWN_PROGRAM);
    command.arg0("quorate").args(arguments);
    for name in IGNORED_VARIABLES {
        command.env_remove(name);
    }
    command.envs(variables);
    Ok(command)
}

/// Refuses variables of the shell that name another cluster than that of the home. They are ignored,
/// so keys that are meant for that other cluster would be written to this one.
fn check_endpoint_variables(home: &ClusterHome) -> anyhow::Result<()> {
    let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty());
    let (name, urls) = if let Some(urls) = variable("ETCDCTL_ENDPOINTS") {
        ("ETCDCTL_ENDPOINTS", urls.to_string_lossy().split(',').map(str::to_owned).collect())
    } else if let Some(file) = variable("QUORATE_BACKUP_ENDPOINTS_FILE") {
        ("QUORATE_BACKUP_ENDPOINTS_FILE", Endpoints::File(file.into()).read()?)
    } else {
        return Ok(());
    };
    let members = Endpoints::File(home.backup_endpoints_file()).read()?;
    if urls.iter().all(|url| members.iter().any(|it| host_and_port(it) == host_and_port(url))) {
        return Ok(());
    }
    bail!(BadInput(format!(
        "nothing was written, because {name} does not name the members of the cluster in {}; to \
         write to that cluster, unset the variable; to write to the one that it names, give --store, \
         the --cluster-id of the backups and, if they are encrypted, --identity-file",
        home.dir().display()
    )))
}

fn host_and_port(url: &str) -> &str {
    url.split_once("://").map_or(url, |it| it.1).trim().trim_end_matches('/')
}
