//! Keeps one pod with the backup job of a cluster, and reports the state of the backups. Nothing
//! that fails here fails the turn, because the members do not depend on the job.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::spec::BackupSpec;
use quorate_cluster::tls::{TlsStatus, with_scheme};
use quorate_cluster::{Founding, Timestamp};
use quorate_io::clock::Clock;
use quorate_reconcile::backup::{BackupReport, error_in_output, with_credentials_source};
use serde_json::json;

use super::backup_pods::ENDPOINTS_ANNOTATION;
use super::naming::{BACKUP_LABEL, DIGEST_ANNOTATION, STATE_PORT, client_ports};
use super::observe::is_termination_overdue;
use super::raw_observation::{RawObservation, client_port, pod_address};
use super::tls::CLIENT_TLS_ANNOTATION;
use super::{PodExecutor, PodsError, interpret};

/// How often the job is asked for its state at most, and its pod is read while it does not answer.
const POLL_INTERVAL_MS: u64 = 1_500;
/// After how long a failed job gets a new pod. The kubelet's pauses grow to five minutes, and it
/// takes a minute to deliver a corrected Secret.
const MAX_BACKOFF_MS: u64 = 15_000;

/// What is kept of the job between turns. All of it can be read again.
#[derive(Default)]
pub(super) struct BackupJob {
    /// `None` without `spec.backup`.
    pub(super) report: Option<BackupReport>,
    /// Whether the job has to end, because the cluster is about to hibernate.
    pub(super) is_suspended: bool,
    /// Where its state page is, unless it has failed to answer there.
    address: Option<String>,
    polled_at: Option<Timestamp>,
    /// The pod that was wanted when the pods were last read, and when that was.
    checked: Option<(Option<Pod>, Timestamp)>,
}

impl PodExecutor {
    /// The spec and the state of the cluster's backups, if it has any.
    pub fn backups(&self) -> Option<(&BackupSpec, &BackupReport)> {
        self.object.spec.backup.as_ref().zip(self.backup.report.as_ref())
    }

    /// Whether the job's pod has to be read, because the job does not answer.
    pub(super) fn is_backup_job_missing(&self) -> bool {
        self.object.spec.backup.is_some() && self.backup.address.is_none()
    }

    /// Asks the job for its state. This calls no API server.
    pub(super) async fn poll_backup_job(&mut self) {
        let (now, recorded) = (Clock.steady_now(), self.status().backup.clone());
        let is_restored = self.status().founding.as_ref().is_some_and(Founding::is_restore);
        let (Some(spec), job) = (&self.object.spec.backup, &mut self.backup) else { return };
        let report =
            job.report.get_or_insert_with(|| BackupReport::new(recorded.unwrap_or_default()));
        report.began_with_data = is_restored;
        let is_due = job.polled_at.is_none_or(|at| now.since(at) >= POLL_INTERVAL_MS);
        let Some(address) = job.address.as_ref().filter(|_| is_due) else { return };
        job.polled_at = Some(now);
        if !report.poll(address, spec, true).await {
            job.address = None;
        }
    }

    /// Creates, replaces or deletes the job's pod.
    pub(super) async fn reconcile_backup_job(&mut self, raw: &RawObservation) {
        if self.object.spec.backup.is_none() && self.status().backup.is_none() {
            return;
        }
        match (Box::pin(self.supervise_backup_pod(raw)).await, &mut self.backup.report) {
            (Ok(()), report) if self.object.spec.backup.is_none() => *report = None,
            (Ok(()), _) => {}
            (Err(error), report) => {
                let why = error.rejection_message().map(|it| format!(": {it}")).unwrap_or_default();
                report.get_or_insert_default().fail(format!("{error} for the job{why}"));
            }
        }
    }

    /// The job runs only for a cluster that is founded.
    fn wanted_backup_pod(&self, raw: &RawObservation) -> Result<Option<Pod>, PodsError> {
        let (spec, status) = (&self.object.spec, self.status());
        let is_founded = status.founding.as_ref().is_some_and(|it| it.cluster.is_some());
        let Some(backup) = spec.backup.as_ref().filter(|_| is_founded && !self.backup.is_suspended)
        else {
            return Ok(None);
        };
        let urls = status.places.values().filter(|it| it.started).map(|place| {
            let pod = raw.pods.get(&place.pod);
            let has_tls =
                pod.is_some_and(|it| it.annotations().contains_key(CLIENT_TLS_ANNOTATION));
            let port =
                pod.and_then(client_port).or(client_ports(spec).first().map(|it| (*it).into()));
            let host = self.names.host_name(&place.pod);
            with_scheme(&format!("{host}:{}", port.unwrap_or_default()), has_tls)
        });
        let uses_tls = self.tls.status.as_ref().is_some_and(TlsStatus::uses_tls);
        Ok(Some(self.builder().backup_pod(
            backup,
            uses_tls,
            &urls.collect::<Vec<_>>().join(","),
        )?))
    }

    async fn supervise_backup_pod(&mut self, raw: &RawObservation) -> Result<(), PodsError> {
        let (wanted, now) = (self.wanted_backup_pod(raw)?, Clock.steady_now());
        let is_current = self.backup.checked.as_ref().is_some_and(|(pod, at)| {
            *pod == wanted && (self.backup.address.is_some() || now.since(*at) < POLL_INTERVAL_MS)
        });
        if is_current {
            return Ok(());
        }
        (self.backup.checked, self.backup.address) = (Some((wanted.clone(), now)), None);
        let of_job = format!("{BACKUP_LABEL}={}", self.names.cluster);
        let mut pods = self.list_owned::<Pod>(&of_job, "list pods").await?;
        for pod in &mut pods {
            super::future_times::date_pod(&mut self.times.future, pod, raw.now);
        }
        pods.sort_by_key(ResourceExt::creation_timestamp);
        let annotation = |pod: &Pod, key| pod.annotations().get(key).cloned();
        let kept = pods.iter().position(|pod| {
            let digest = wanted.as_ref().and_then(|it| annotation(it, DIGEST_ANNOTATION));
            let ended_at = interpret::job_failure(pod).and_then(|it| it.1);
            let is_usable = annotation(pod, DIGEST_ANNOTATION) == digest
                && ended_at.is_none_or(|at| raw.now.since(at) < MAX_BACKOFF_MS);
            pod.metadata.deletion_timestamp.is_none() && is_usable
        });
        let kept = kept.map(|at| pods.remove(at));
        self.note_backup_pod(kept.as_ref());
        for pod in &pods {
            self.delete_pod(pod).await?;
        }
        match (wanted, kept) {
            // The former job stores its last changes first, and may have the volume of the store.
            (Some(pod), None) if pods.iter().all(|it| is_termination_overdue(it, raw.now)) => {
                self.create(&pod, "create a pod").await.map(drop)
            }
            (Some(wanted), Some(pod)) => {
                let endpoints = annotation(&wanted, ENDPOINTS_ANNOTATION);
                if annotation(&pod, ENDPOINTS_ANNOTATION) != endpoints {
                    let metadata = json!({"annotations": {ENDPOINTS_ANNOTATION: endpoints}});
                    self.patch_pod_metadata(&pod, metadata).await?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn note_backup_pod(&mut self, pod: Option<&Pod>) {
        let is_founded = self.status().cluster_id.is_some();
        let report = self.backup.report.as_mut().filter(|_| is_founded);
        let Some((report, spec)) = report.zip(self.object.spec.backup.as_ref()) else { return };
        report.status.pod = pod.map(ResourceExt::name_any);
        match (pod.and_then(interpret::job_failure), pod.and_then(pod_address)) {
            (Some((why, _)), _) => {
                let why = error_in_output(&why, true).unwrap_or(why);
                report.fail(with_credentials_source(why, spec));
            }
            (None, Some(address)) => self.backup.address = Some(format!("{address}:{STATE_PORT}")),
            (None, None) => report.note_silence("the job does not start; describe its pod"),
        }
    }
}
