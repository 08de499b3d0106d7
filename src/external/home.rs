//! The home of an agent of external members. It has no nodes, only the files of the agent and of its
//! backup job, and `external.json` with the last member list.

use quorate_agent::home::status_files::StoredStatus;
use quorate_agent::home::{CARE_FILE, ClusterHome};
use quorate_agent::passwords::read_password;
use quorate_cluster::MemberList;
use quorate_cluster::render::backup::CommandLine;
use quorate_cluster::spec::{BackupSpec, ExternalSpec};
use serde::{Deserialize, Serialize};

/// With this list, the members are still found when all endpoints of the spec have been replaced.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LastMembers {
    pub(super) list: Option<MemberList>,
}

impl StoredStatus for LastMembers {
    const FILE_NAME: &'static str = CARE_FILE;
}

/// The command of the backup job, with the certificates and the password of the agent.
pub(crate) fn backup_job_command(
    home: &ClusterHome,
    backup: &BackupSpec,
    spec: &ExternalSpec,
) -> CommandLine {
    let mut job =
        CommandLine::backup_job(backup, &home.backup_endpoints_file().to_string_lossy(), None);
    // The agent reports a file that cannot be read.
    let password = spec.root_password_file.as_deref().and_then(|it| read_password(it).ok());
    let variables = [
        ("ETCDCTL_CACERT", spec.ca_file.clone()),
        ("ETCDCTL_CERT", spec.cert_file.clone()),
        ("ETCDCTL_KEY", spec.key_file.clone()),
        ("ETCDCTL_USER", password.as_ref().map(|_| "root".to_owned())),
        ("ETCDCTL_PASSWORD", password.map(quorate_reconcile::auth::Password::into_text)),
    ];
    job.env.extend(variables.into_iter().filter_map(|(name, it)| Some((name, it?))));
    job
}
