//! Opens the data of a stopped etcd, and refuses it unless the import would be exact.

use std::fs::{File, TryLockError};
use std::path::Path;

use quorate_cluster::ExitKind;
use quorate_engine::snapshot_file::{self, Bookkeeping};
use quorate_home::HomeError;
use quorate_home::data::{ETCD_DATABASE, EngineKind};
use quorate_home::wal::{self, Change, LogTail, RestoredMember, WalError, WalIds};

use super::{ImportError, RUN_ETCD_ONCE};

/// The newest etcd whose files are known, as its minor version.
const NEWEST_MINOR_VERSION: u32 = 7;

const FIND_THE_LOG: &str = "if etcd ran with --wal-dir, move that directory to member/wal, and otherwise \
                            take member/snap/db as a snapshot, and restore it with `etcdutl snapshot restore \
                            --skip-hash-check`";

/// etcd's data, which no etcd can open as long as this exists.
#[derive(Debug)]
pub(super) struct EtcdData {
    pub(super) ids: WalIds,
    /// The highest raft term in the log.
    pub(super) term: u64,
    /// The locked database.
    pub(super) file: File,
    pub(super) database: Bookkeeping,
    pub(super) tail: LogTail,
    /// The members for which etcd's tool has restored this data; empty if it has not, or if one has run here.
    pub(super) restored: Vec<RestoredMember>,
}

impl EtcdData {
    /// Reads the whole log, and of the database all but the keys.
    pub(super) fn open(data: &Path) -> Result<EtcdData, ImportError> {
        let file = lock_database(data)?;

        let report = wal::check_records(data)?;
        let report =
            report.ok_or_else(|| ImportError::unsuitable("it has no log", FIND_THE_LOG))?;
        if let Some(defect) = report.damage.clone() {
            return Err(WalError::Damaged(defect).into());
        }
        let ids = report.ids.ok_or_else(|| ImportError::damaged("its log names no member"))?;

        let database = snapshot_file::read_bookkeeping(&file)?;
        check_version(&database)?;

        let outdated = "its database is older than its last raft snapshot";
        let tail = LogTail::read(data, &database)?;
        let tail = tail.ok_or_else(|| ImportError::unsuitable(outdated, RUN_ETCD_ONCE))?;
        if tail.is_behind_database {
            return Err(ImportError::unsuitable(
                "its log is older than its database",
                FIND_THE_LOG,
            ));
        }

        let mut restored = wal::read_restored_members(data, &report)?.unwrap_or_default();
        if restored.iter().all(|member| member.id != ids.member) {
            restored.clear();
        }

        let etcd = EtcdData { ids, term: report.term, file, database, tail, restored };
        if etcd.restored.is_empty() {
            etcd.check_is_only_member()?;
        }
        etcd.check_content(data)?;
        Ok(etcd)
    }

    /// The flags do not tell this, because kubeadm's first node lists only itself for ever.
    fn check_is_only_member(&self) -> Result<(), ImportError> {
        let own = self.ids.member;
        let members = &self.tail.members;
        if members.iter().eq([&own]) {
            return Ok(());
        }
        if !members.contains(&own) {
            let why =
                format!("member {own} was removed from its cluster, or has not joined it yet");
            return Err(ImportError::unsuitable(why, "use the data of a member that is left"));
        }

        let why = format!(
            "member {own} is one of {}, and the engines cannot share a cluster",
            members.len()
        );
        let fix = "run etcd here again, and move the whole cluster with a standby (`quorate init kubeadm` \
                   prepares that for static pods) or a snapshot. If this is a restored snapshot on which \
                   etcd has run, restore it again";
        Err(ImportError::unsuitable(why, fix))
    }

    fn check_content(&self, data: &Path) -> Result<(), ImportError> {
        if self.database.has_alarm && !self.restored.is_empty() {
            tracing::warn!("the snapshot has alarms of its former members, which are left out");
        } else if self.database.has_alarm {
            let fix = "start that etcd, remove the cause that `etcdctl alarm list` names, disarm the \
                       alarm, and write any key";
            return Err(ImportError::unsuitable("an alarm is active", fix));
        }

        if wal::summarize(data)?.is_some_and(|summary| summary.may_have_v2_keys) {
            let fix = "start that etcd, move them to the v3 API or leave them behind, and move with a \
                       snapshot";
            return Err(ImportError::unsuitable("it has or recently had keys of the v2 API", fix));
        }

        self.tail.for_each_change(|change| match change {
            Change::Store(..) => Ok(()),
            Change::Other(what) => Err(unapplied_error(what)),
        })
    }

    /// The peer URLs in the member list, if the data has them.
    pub(super) fn peer_urls(&self) -> Option<&Vec<String>> {
        let restored = self.restored.iter().find(|member| member.id == self.ids.member);
        let listed = self.database.members.get(&self.ids.member);
        restored.map(|member| &member.peer_urls).or(listed).filter(|urls| !urls.is_empty())
    }

    /// Whether the data was restored for a cluster of several members.
    pub(super) fn has_peers(&self) -> bool {
        self.restored.len() > 1
    }

    /// The disk space that the import and the member's log may take.
    pub(super) fn needed_bytes(&self) -> u64 {
        self.database.database_bytes + self.tail.bytes + EngineKind::Embedded.log_reserve_bytes()
    }
}

/// The refusal of a log entry whose effect only etcd knows.
pub(super) fn unapplied_error(what: &str) -> ImportError {
    ImportError::unsuitable(
        format!("its log ends with {what}, which only etcd can apply"),
        RUN_ETCD_ONCE,
    )
}

/// Takes the lock for which etcd waits before it changes anything.
fn lock_database(data: &Path) -> Result<File, ImportError> {
    let path = data.join(ETCD_DATABASE);
    let file = match File::open(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(ImportError::damaged(format!("{ETCD_DATABASE} is missing")));
        }
        opened => {
            opened.map_err(|source| HomeError::Io { action: "open", path: path.clone(), source })?
        }
    };

    match file.try_lock() {
        Ok(()) if !wal::is_in_use(data)? => Ok(file),
        Err(TryLockError::Error(source)) => {
            Err(HomeError::Io { action: "lock", path, source }.into())
        }
        _ => Err(ImportError::new(ExitKind::Locked, "an etcd runs on it", "stop that first")),
    }
}

fn check_version(database: &Bookkeeping) -> Result<(), ImportError> {
    let Some(version) = &database.cluster_version else { return Ok(()) };
    let minor =
        version.strip_prefix("3.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
    if minor.is_some_and(|minor| minor <= NEWEST_MINOR_VERSION) {
        return Ok(());
    }

    let why =
        format!("it is of etcd {:.20}, which this release does not know", version.escape_debug());
    Err(ImportError::unsuitable(why, "upgrade Quorate, or move with a standby"))
}
