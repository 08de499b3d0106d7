//! Gives the only founding node of a cluster the content of a snapshot file (safety 40).
//!
//! The data is written beside the data directory, and takes its place by one rename. Until then the
//! node keeps its promise, so it starts over after a crash.

use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures_util::future::OptionFuture;
use quorate_cluster::render::NodeConfig;
use quorate_cluster::{ClusterId, ExitKind, FoundingId};
use quorate_engine::mvcc::StoreError;
use quorate_engine::snapshot_file::{PackedFile, Summary, read_records};
use serde::{Deserialize, Serialize};

use super::barrier::StartRefusal;
use super::founders::Founders;
use super::home::{HomeError, HomeLock, NodeHome, Stamp, Task};
use super::prepare::{lock_data, new_stamp, refusal};
use super::restore::{
    CHANGED, RestoreError, check_checksum, finish_import, import_records, restored_state,
};
use super::upstream::EtcdBinary;

/// Restores `file` for a node that has left the founding barrier, and has only its stamp. `etcd` is
/// the engine if it is an upstream one.
pub(super) async fn restore_founder(
    home: &NodeHome,
    lock: &HomeLock,
    config: &NodeConfig,
    file: &Path,
    etcd: Option<&EtcdBinary>,
) -> Result<(), StartRefusal> {
    let no_stamp = || refusal(ExitKind::Unknown, format!("{} has no stamp", home.dir().display()));
    let stamp = home.read_stamp()?.ok_or_else(no_stamp)?;
    let can_log_in = requires_certificates(config);
    write_data(&home.empty_restore_draft()?, stamp, config, file, etcd, can_log_in).await?;
    home.commit_restore_draft(lock, &stamp, &config.initial_advertise_peer_urls)?;
    lock_data(home, lock)?;
    Ok(home.clear_promise(lock)?)
}

/// Whether the clients of a node have certificates, by which a reconciler is root.
pub fn requires_certificates(config: &NodeConfig) -> bool {
    config.extra.get("client-cert-auth").is_some_and(|it| it == "true")
}

/// What the draft of a recovery on several hosts is restored from (safety 35).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DraftRequest {
    /// The name of the only member.
    pub name: String,
    /// Its peer URL.
    pub peer_url: String,
    /// The token from which the IDs follow.
    pub token: String,
    /// The founding that the recovery begins.
    pub founding: FoundingId,
    /// The snapshot.
    pub file: PathBuf,
    /// The engine, if it is an upstream one.
    pub etcd: Option<PathBuf>,
    /// Whether the agent has root's password or a client certificate.
    pub can_log_in: bool,
}

impl NodeHome {
    /// Restores a snapshot as the draft of a recovery, and returns the new cluster's ID. This blocks the
    /// thread.
    ///
    /// # Errors
    ///
    /// The file cannot be restored. The node's data is unchanged in any case.
    pub async fn restore_recovery_draft(
        &self,
        lock: &HomeLock,
        request: &DraftRequest,
    ) -> Result<ClusterId, HomeError> {
        if let Some(result) =
            self.delegate(|| Task::RestoreRecoveryDraft(request.clone()), Some(lock))
        {
            return result;
        }
        let DraftRequest { name, peer_url, token, founding, file, etcd, can_log_in } = request;
        let config = NodeConfig {
            name: name.clone(),
            initial_cluster: vec![(name.clone(), peer_url.clone())],
            initial_advertise_peer_urls: vec![peer_url.clone()],
            initial_cluster_token: token.clone(),
            ..NodeConfig::default()
        };
        let restore = async {
            let unlisted = || refusal(ExitKind::NameNotInCluster, "the own name is not listed");
            let (cluster, member) = Founders::of(&config).ok_or_else(unlisted)?.ids();
            let stamp = new_stamp(cluster, member, Some(*founding))?;
            let etcd =
                OptionFuture::from(etcd.as_deref().map(EtcdBinary::new)).await.transpose()?;
            let draft = self.empty_recovery_draft(lock)?;
            write_data(&draft, stamp, &config, file, etcd.as_ref(), *can_log_in).await?;
            self.complete_recovery_draft(&stamp, &config.initial_advertise_peer_urls)?;
            Ok(cluster)
        };
        restore.await.map_err(|it: StartRefusal| HomeError::described(&it))
    }

    /// Checks that a cluster without client certificates can be founded from a snapshot, which this node's
    /// data may have been the source of.
    ///
    /// # Errors
    ///
    /// The file is damaged, or has authentication enabled.
    pub fn check_snapshot(&self, file: &Path) -> Result<(), HomeError> {
        let own = || check_without_certificates(file).map_err(|it| HomeError::described(&it));
        self.delegate(|| Task::CheckSnapshot(file.to_owned()), None).unwrap_or_else(own)
    }
}

/// Writes the data directory `draft`, which does not exist yet, for the member in `stamp`.
async fn write_data(
    draft: &Path,
    stamp: Stamp,
    config: &NodeConfig,
    file: &Path,
    etcd: Option<&EtcdBinary>,
    can_log_in: bool,
) -> Result<(), StartRefusal> {
    tracing::info!(file = %file.display(), "restoring a snapshot");
    // The state page has to be served meanwhile.
    let (runtime, imports) = (tokio::runtime::Handle::current(), etcd.is_none());
    let (path, dir, own_config) = (file.to_owned(), draft.to_owned(), config.clone());
    let read = move || {
        runtime.block_on(read_file(
            &path,
            &own_config,
            can_log_in,
            imports.then_some((&dir, &stamp)),
        ))
    };
    let result = tokio::task::spawn_blocking(read).await;
    result.map_err(|it| refusal(ExitKind::Unknown, it.to_string()))?.map_err(|error| {
        let is_full = matches!(error, RestoreError::Store(StoreError::Full(_)));
        let kind = if is_full { ExitKind::DiskFull } else { ExitKind::BadConfig };
        refusal(kind, format!("the snapshot cannot be restored: {error}"))
    })?;
    match etcd {
        Some(etcd) => restore_with_etcdutl(etcd, config, file, draft).await,
        None => Ok(()),
    }
}

/// Checks that a cluster without client certificates can be founded from this snapshot.
///
/// # Errors
///
/// The file is damaged, or has authentication enabled.
pub fn check_without_certificates(path: &Path) -> Result<(), RestoreError> {
    open_checked(path, false).map(drop)
}

/// Returns the file at its beginning, with its summary.
fn open_checked(path: &Path, can_log_in: bool) -> Result<(File, Summary), RestoreError> {
    let unreadable = |it| RestoreError::Refused(format!("{}: {it}", path.display()));
    let mut file = File::open(path).map_err(unreadable)?;
    let summary = if let Some(packed) = PackedFile::open(&file)? {
        // Its records are verified while they are imported, into a draft that nothing serves.
        packed.summary().clone()
    } else {
        let summary = read_records(&file, |_| Ok::<_, RestoreError>(()))?;
        check_checksum(&mut file)?;
        summary
    };
    if summary.auth.is_enabled && !can_log_in {
        let why = "it has authentication enabled, and without client certificates Quorate could \
                   not log in; write tls: {} into the spec";
        return Err(RestoreError::Refused(why.to_owned()));
    }
    file.rewind().map_err(unreadable)?;
    Ok((file, summary))
}

/// Checks the file, and with a `target` imports it into that directory for the embedded engine.
async fn read_file(
    path: &Path,
    config: &NodeConfig,
    can_log_in: bool,
    target: Option<(&Path, &Stamp)>,
) -> Result<(), RestoreError> {
    let refuse = |why: &str| RestoreError::Refused(why.to_owned());
    let (file, summary) = open_checked(path, can_log_in)?;
    let Some((dir, stamp)) = target else {
        let why = "it is packed for Quorate's own engine; bootstrap the cluster with that engine";
        return if PackedFile::open(&file)?.is_some() { Err(refuse(why)) } else { Ok(()) };
    };
    let founders = Founders::of(config).ok_or_else(|| refuse("the own name is not listed"))?;
    let (data, found) = import_records(file, dir, &mut |_| {})?;
    if found != summary {
        return Err(refuse(CHANGED));
    }
    finish_import(data, dir, &restored_state(&summary, 0)?, stamp, founders.members).await
}

async fn restore_with_etcdutl(
    etcd: &EtcdBinary,
    config: &NodeConfig,
    file: &Path,
    dir: &Path,
) -> Result<(), StartRefusal> {
    let members = config.initial_cluster.iter().map(|(name, url)| format!("{name}={url}"));
    let mut command = etcd.snapshot_tool()?;
    command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(dir).args([
        format!("--name={}", config.name),
        format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
        format!("--initial-cluster-token={}", config.initial_cluster_token),
        format!("--initial-advertise-peer-urls={}", config.initial_advertise_peer_urls.join(",")),
    ]);
    let why = match command.stdin(Stdio::null()).kill_on_drop(true).output().await {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => {
            String::from_utf8_lossy(&output.stderr).trim().lines().last().map(str::to_owned)
        }
        Err(error) => Some(error.to_string()),
    };
    let tool = command.as_std().get_program().display();
    let what = format!("{tool} cannot restore the snapshot: {}", why.unwrap_or_default());
    Err(refusal(ExitKind::BadConfig, what))
}
