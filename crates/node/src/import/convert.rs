//! Writes the embedded engine's data from etcd's database and the tail of its log.

use std::path::Path;

use quorate_cluster::{ClusterId, ExitKind};
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{Caller, Operation};
use quorate_engine::log::MemberIds;
use quorate_engine::raft::{FoundingMember, OpenedRestore, RestoredData};
use quorate_engine::snapshot_file;
use quorate_home::Stamp;
use quorate_home::wal::Change;

use super::ImportError;
use super::etcd_data::{EtcdData, unapplied_error};
use super::progress::Progress;
use crate::restore::{restored_cluster_id, state_of};

/// With its default timings, etcd raises a lower TTL to this when it applies the grant of a lease.
const MIN_TTL_SECONDS: i64 = 2;

/// Writes the store and the log into `dir`, and returns the revision and the cluster's ID. That is etcd's
/// unless the data has to be the same as that of other members. This blocks the thread.
pub(super) async fn convert(
    etcd: &EtcdData,
    dir: &Path,
    &Stamp { cluster, member, incarnation, .. }: &Stamp,
    peer_urls: Vec<String>,
    progress: &Progress,
) -> Result<(i64, ClusterId), ImportError> {
    let mut data = RestoredData::create(dir)?;
    let append = |record| data.append(record).map_err(ImportError::from);
    let summary = snapshot_file::read_records(progress.track(&etcd.file, "copying"), append)?;
    if summary.unknown_entries > 0 {
        let why = "its database has buckets that etcd 3.4 to 3.7 do not have";
        return Err(ImportError::unsuitable(why, "to leave them behind, move with a snapshot"));
    }
    let (cluster, founders) = if etcd.has_peers() {
        let listed = etcd.restored.iter().cloned();
        let founders: Vec<_> =
            listed.map(|it| FoundingMember { id: it.id, peer_urls: it.peer_urls }).collect();
        (restored_cluster_id(&founders, summary.hash, summary.revision), founders)
    } else {
        (cluster, vec![FoundingMember { id: member, peer_urls }])
    };
    let ids = MemberIds { cluster, member, incarnation };
    let mut data = data.open(&state_of(&summary), ids, founders)?;

    let (store, file) = (&data.state().kv, progress.track(&etcd.file, "comparing"));
    let is_equal = match store.scan(summary.revision) {
        Ok(scan) => snapshot_file::has_same_history(file, summary.compacted, store, &scan)?,
        Err(_) => false,
    };
    if !is_equal {
        let fix = "check the disk and the memory, and start the node again";
        return Err(ImportError::new(ExitKind::Unknown, "the copy differs from it", fix));
    }

    etcd.tail.for_each_change(|change| {
        progress.check_cancelled().map_err(snapshot_file::FileError::Io)?;
        apply(&mut data, change)
    })?;
    let revision = data.state().revision();
    // Clients such as Patroni refuse a lower term than the last one of the same cluster.
    data.finish(etcd.term.saturating_add(1)).await?;
    Ok((revision, cluster))
}

/// An operation that fails, as a put with an expired lease does, has failed in etcd too. That does not hold
/// for a denied one, because earlier releases of etcd check fewer permissions.
fn apply(data: &mut OpenedRestore, change: Change) -> Result<(), ImportError> {
    let (sender, mut operation) = match change {
        Change::Store(sender, operation) => (sender, operation),
        Change::Other(what) => return Err(unapplied_error(what)),
    };
    if let Operation::LeaseGrant(grant) = &mut operation {
        grant.ttl = grant.ttl.max(MIN_TTL_SECONDS);
    }
    let doubtful = || unapplied_error("a write that may have been denied");
    let auth = data.state().auth().data();
    if auth.is_enabled && sender.auth_revision != auth.revision() {
        return Err(doubtful());
    }
    let caller = auth.is_enabled.then_some(Caller::Certificate(sender.user));
    match data.apply(caller.as_ref(), &operation)? {
        Some(ApiError::PermissionDenied | ApiError::UserEmpty | ApiError::UserNotFound) => {
            Err(doubtful())
        }
        _ => Ok(()),
    }
}
