//! The commands that a reconciler runs for `spec.backup`, `spec.restore` and a recovery.
//!
//! The store and the cluster are given as variables, so that every `quorate backup` command works
//! in the same environment. No variable or argument has a secret; they only name files.

use std::collections::BTreeMap;

use super::caller::{Caller, Naming};
use crate::Timestamp;
use crate::spec::{BackupSpec, ClusterSpec, IdentitySource, NEVER, RestoreSpec, StoreSpec};
use crate::tls::CA_FILE;

/// Where a pod has the volume of the store.
pub const STORE_VOLUME_DIR: &str = "/var/backups/quorate";
/// Where a pod has the Secret with the store's credentials.
pub const CREDENTIALS_DIR: &str = "/etc/quorate/store-credentials";
/// Where a pod has the Secret with the store's CAs.
pub const STORE_CA_DIR: &str = "/etc/quorate/store-ca";
/// Where a pod has the Secret with the keys of age.
pub const IDENTITY_DIR: &str = "/etc/quorate/identity";

/// Has `backup export` and `snapshot extract` write a file that only the embedded engine restores. It is
/// no flag, because the image of a former release would refuse that.
pub const PACKED_VARIABLE: &str = "QUORATE_PACKED_SNAPSHOT";

/// A command of `quorate`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandLine {
    /// The arguments after the name of the program.
    pub args: Vec<String>,
    /// The variables that it needs.
    pub env: BTreeMap<&'static str, String>,
}

impl CommandLine {
    fn new(args: &[&str]) -> CommandLine {
        CommandLine { args: args.iter().map(ToString::to_string).collect(), env: BTreeMap::new() }
    }

    /// Adds a flag if it has a value.
    pub fn add_flag(&mut self, name: &str, value: Option<impl std::fmt::Display>) {
        self.args.extend(value.map(|it| format!("--{name}={it}")));
    }

    /// What tells this command to name settings in that way.
    pub fn caller(&self, naming: Naming) -> Caller {
        Caller::new(self.args.get(1).map_or("", String::as_str), naming)
    }

    /// The job that takes these backups. It reads the members' client URLs from `endpoints_file`,
    /// and its certificate from the directory `certificate_dir`.
    pub fn backup_job(
        backup: &BackupSpec,
        endpoints_file: &str,
        certificate_dir: Option<&str>,
    ) -> CommandLine {
        let mut job = CommandLine::new(&["backup", "run", "--retry-start"]);
        job.add_store(&backup.store, backup.identity());
        job.env.insert("QUORATE_BACKUP_ENDPOINTS_FILE", endpoints_file.to_owned());
        let files =
            [("ETCDCTL_CACERT", CA_FILE), ("ETCDCTL_CERT", "tls.crt"), ("ETCDCTL_KEY", "tls.key")];
        if let Some(dir) = certificate_dir {
            job.env.extend(files.map(|(name, file)| (name, format!("{dir}/{file}"))));
        }
        job.add_flag("full-schedule", backup.full_schedule.as_ref());
        job.add_flag("changes-seconds", backup.changes_seconds);
        job.add_flag("keep-days", backup.keep.and_then(|it| it.days));
        job.add_flag("keep-fulls", backup.keep.and_then(|it| it.fulls));
        if let Some(days) = backup.keep.and_then(|it| it.former_days) {
            job.add_flag("keep-former-days", Some(days));
            job.add_flag("acknowledge-former", backup.acknowledge_former.as_ref());
        }
        match backup.drill_schedule.as_deref() {
            Some(NEVER) => job.args.push("--no-drill".to_owned()),
            schedule => job.add_flag("drill-schedule", schedule),
        }
        for recipient in backup.encryption.iter().flat_map(|it| &it.recipients) {
            job.add_flag("recipient", Some(recipient));
        }
        job
    }

    /// The same job, with a request for a full unless it has taken one since that time.
    #[must_use]
    pub fn with_full_after(mut self, time: Option<Timestamp>) -> CommandLine {
        self.add_flag("full-after", time.map(|it| it.0));
        self
    }

    /// Writes the snapshot file for a restore into a cluster with this spec.
    pub fn export(restore: &RestoreSpec, spec: &ClusterSpec, file: &str) -> CommandLine {
        let RestoreSpec { from, at, bump_revision } = restore;
        let mut export = CommandLine::new(&["backup", "export", file]);
        export.add_store(&from.store, from.identity());
        export.add_flag("snapshot", from.snapshot.as_ref());
        export.add_flag("cluster-id", from.cluster.as_ref());
        export.add_flag("timeline", from.timeline);
        export.add_flag("at", at.as_ref().and_then(|it| it.time.as_ref()));
        export.add_flag("at", at.as_ref().and_then(|it| it.revision));
        export.add_flag("bump-revision", *bump_revision);
        let quota = spec.options.as_ref().and_then(|it| it.quota_backend_bytes);
        let quota = quota.filter(|it| *it > 0).unwrap_or(quorate_types::DEFAULT_QUOTA_BYTES);
        export.add_flag("quota-backend-bytes", Some(quota));
        export
    }

    /// Writes a snapshot file of a stopped member. `etcd` is the program of an upstream engine.
    pub fn extract(
        data_dir: &str,
        etcd: Option<&str>,
        bump: u64,
        salvage: bool,
        file: &str,
    ) -> CommandLine {
        let mut save = CommandLine::new(&["snapshot", "extract", data_dir, file]);
        save.add_flag("exec", etcd);
        save.add_flag("bump-revision", Some(bump));
        save.args.extend(salvage.then(|| "--salvage".to_owned()));
        save
    }

    /// The same export or extraction, with a packed file if the node that restores it can read one.
    #[must_use]
    pub fn packed_if(mut self, is_readable: bool) -> CommandLine {
        self.env.extend(is_readable.then(|| (PACKED_VARIABLE, true.to_string())));
        self
    }

    fn add_store(&mut self, store: &StoreSpec, identity: IdentitySource<'_>) {
        let path = |has_secret: bool, dir: &str, file: Option<&str>| {
            has_secret.then_some(dir).or(file).map(str::to_owned)
        };
        let mut set = |name, value: Option<String>| self.env.extend(value.map(|it| (name, it)));
        let identity = path(identity.secret.is_some(), IDENTITY_DIR, identity.file);
        set("QUORATE_BACKUP_IDENTITY_FILE", identity);
        let Some((_, scheme, it)) = store.bucket() else {
            let dir = path(store.volume_claim.is_some(), STORE_VOLUME_DIR, store.path.as_deref());
            return set("QUORATE_BACKUP_STORE", dir);
        };
        let prefix = it.prefix.as_deref().unwrap_or_default().trim_matches('/');
        set("QUORATE_BACKUP_STORE", Some(format!("{scheme}://{}/{prefix}", it.bucket)));
        set("QUORATE_BACKUP_STORE_ENDPOINT", it.endpoint.clone());
        set("QUORATE_BACKUP_STORE_REGION", it.region.clone());
        set("QUORATE_BACKUP_STORE_ACCOUNT", it.account.clone());
        let (secret, file) = (it.credentials_secret.is_some(), it.credentials_file.as_deref());
        set("QUORATE_BACKUP_STORE_CREDENTIALS", path(secret, CREDENTIALS_DIR, file));
        let mounted = format!("{STORE_CA_DIR}/{CA_FILE}");
        set(
            "QUORATE_BACKUP_STORE_CACERT",
            path(it.ca_secret.is_some(), &mounted, it.ca_file.as_deref()),
        );
        set("QUORATE_BACKUP_CLOUD_IDENTITY", it.cloud_identity.map(|it| it.to_string()));
    }
}
