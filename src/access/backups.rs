//! Gives a command of `quorate backup` the store, the key and the members that the cluster's backup job has.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use quorate_backup::Endpoints;

use super::{AccessError, Cluster, Home, Intent, Result};
use crate::local::home::ClusterHome;
use crate::local::last_spec;

/// This binary. Unlike its path, this still works after an upgrade has replaced the file.
pub(crate) const OWN_PROGRAM: &str = "/proc/self/exe";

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

impl Cluster {
    /// The process that runs `quorate` with these arguments on the cluster's backups. `intent` says
    /// whether it writes keys to this cluster.
    pub(crate) fn backup_command(
        &self,
        arguments: Vec<OsString>,
        intent: Intent,
    ) -> Result<Command> {
        match self {
            Cluster::Machine(home) | Cluster::Hosts(home) => home.backup_command(arguments, intent),
            Cluster::Kubernetes(_) => Err(AccessError::Unsupported {
                why: "only the pod of the backup job has the store and the key",
                way: "run the command there, with `kubectl exec`",
            }),
            Cluster::Endpoints(_) => Err(AccessError::Unsupported {
                why: "members do not know where their backups are",
                way: "name the store with --store",
            }),
        }
    }
}

impl Home {
    fn backup_command(&self, mut arguments: Vec<OsString>, intent: Intent) -> Result<Command> {
        let spec = last_spec::read_spec(&self.files)?.0.spec;
        let backup = spec.backup.as_ref().ok_or_else(|| {
            AccessError::refused(
                "name a store with --store, because the cluster's spec has no backup",
            )
        })?;
        if intent == Intent::Change {
            check_endpoint_variables(&self.files)?;
        }
        let mut variables = self.files.backup_job_command(backup, spec.root_password_file())?.env;
        // As an option, the store takes precedence over --home, so the command does not run a third time.
        let store = variables.remove("QUORATE_BACKUP_STORE").unwrap_or_default();
        let end_of_options = arguments.iter().position(|it| it == "--").unwrap_or(arguments.len());
        arguments.insert(end_of_options, format!("--store={store}").into());
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("quorate").args(arguments);
        for name in IGNORED_VARIABLES {
            command.env_remove(name);
        }
        command.envs(variables);
        Ok(command)
    }
}

/// Refuses variables of the shell that name another cluster than that of the home. They are ignored,
/// so keys that are meant for that other cluster would be written to this one.
fn check_endpoint_variables(home: &ClusterHome) -> Result<()> {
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
    Err(AccessError::refused(format!(
        "nothing was written, because {name} does not name the members of the cluster in {}; to \
         write to that cluster, unset the variable; to write to the one that it names, give --store, \
         the --cluster-id of the backups and, if they are encrypted, --identity-file",
        home.dir().display()
    )))
}

fn host_and_port(url: &str) -> &str {
    url.split_once("://").map_or(url, |it| it.1).trim().trim_end_matches('/')
}
