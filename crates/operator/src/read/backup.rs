//! Asks the backup job for its state.

use k8s_openapi::api::core::v1::Pod;
use quorate_cluster::{Founding, Timestamp};
use quorate_io::clock::Clock;
use quorate_reconcile::backup::BackupReport;

use super::Reader;
use crate::cluster::Cluster;
use crate::memory::BackupJob;
use crate::names::BACKUP_LABEL;
use crate::readings::interpret::is_termination_overdue;

/// How often the job is asked for its state at most, and its pod is read while it does not answer.
pub(crate) const POLL_INTERVAL_MS: u64 = 1_500;

/// Asks the job for its state. This calls no API server.
pub(crate) async fn poll_backup_job(cluster: &Cluster, backup: &mut BackupJob) {
    let now = Clock.steady_now();
    let recorded = cluster.status().backup.clone();
    if cluster.is_only_observed() {
        backup.report = recorded.map(BackupReport::new);
        if let Some(report) = &mut backup.report {
            report.fail("the job is not looked after while no valid spec is known".to_owned());
        }
        return;
    }

    let is_restored = cluster.status().founding.as_ref().is_some_and(Founding::is_restore);
    let Some(spec) = &cluster.object.spec.backup else { return };
    let report =
        backup.report.get_or_insert_with(|| BackupReport::new(recorded.unwrap_or_default()));
    report.began_with_data = is_restored;

    let is_due = backup.polled_at.is_none_or(|at| now.since(at) >= POLL_INTERVAL_MS);
    if is_due && let Some(address) = &backup.address {
        backup.polled_at = Some(now);
        backup.is_silent = !report.poll(address, spec, true).await;
    }
}

/// Whether a pod of the job may still store changes. If the pods cannot be listed, it may.
pub(crate) async fn may_backup_job_run(cluster: &Cluster, reader: &Reader, now: Timestamp) -> bool {
    let of_job = format!("{BACKUP_LABEL}={}", cluster.names.cluster);
    match reader.list_owned::<Pod>(cluster, &of_job, "list pods").await {
        Ok(pods) => !pods.iter().all(|pod| is_termination_overdue(pod, now)),
        Err(error) => {
            tracing::warn!(%error, "the backup job is looked for again in the next turn");
            true
        }
    }
}
