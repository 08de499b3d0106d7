//! Stops all pods of a cluster with `spec.hibernated`, and keeps its volumes (safety 51). A cluster
//! wakes up as it does after a power loss.

use k8s_openapi::api::core::v1::Pod;
use quorate_io::clock::Clock;
use quorate_plan::report::NodeHealth;

use super::naming::BACKUP_LABEL;
use super::observe::is_termination_overdue;
use super::status::{ClusterStatus, Phase, to_kubernetes_time};
use super::turn::TurnPlan;
use super::{Notice, PodExecutor, PodsError, StateTimes};

impl PodExecutor {
    /// Records the hibernation once the cluster matches its spec, and its backup job has stored the last
    /// changes and ended.
    pub(super) async fn begin_hibernation(&mut self, plan: TurnPlan<'_>) -> Result<(), PodsError> {
        self.backup.is_suspended =
            self.object.spec.is_hibernated() && plan.step.is_settled() && !self.has_successors();
        if !self.backup.is_suspended {
            if self.object.spec.is_hibernated() {
                let message = "the hibernation waits until the cluster is healthy".to_owned();
                self.problems.notice.get_or_insert(Notice { reason: "HibernationWaits", message });
            }
            return Ok(());
        }
        let jobs = self.list_pods(&format!("{BACKUP_LABEL}={}", self.names.cluster)).await?;
        if jobs.iter().all(|it| is_termination_overdue(it, plan.raw.now)) {
            self.write_status(ClusterStatus { hibernated: true, ..self.status().clone() }).await?;
        }
        Ok(())
    }

    /// Takes the whole turn of a hibernated cluster. Returns false if the cluster is awake.
    ///
    /// # Errors
    ///
    /// [`PodsError::Api`].
    pub async fn follow_hibernation(&mut self) -> Result<bool, PodsError> {
        if !self.status().hibernated {
            return Ok(false);
        }
        // The time without pods is no outage.
        self.times = StateTimes::default();
        let pods = self.list_pods(&self.names.label_selector()).await?;
        if !self.object.spec.is_hibernated() {
            let awake = ClusterStatus { hibernated: false, ..self.status().clone() };
            return Ok(self.write_status(awake).await?.is_some());
        }
        if self.write_status(self.hibernated_status(pods.is_empty())).await?.is_some()
            || self.object.spec.is_paused()
        {
            return Ok(true);
        }
        for place in self.status().places.clone().values() {
            if let Some(pod) = pods.iter().find(|it| it.metadata.name.as_ref() == Some(&place.pod))
                && place.volume.is_some()
                && self.data_loss_risk(place, None).await?.is_none()
            {
                self.delete_pod(pod).await?;
            }
        }
        Ok(true)
    }

    async fn list_pods(&self, selector: &str) -> Result<Vec<Pod>, PodsError> {
        self.list_owned(selector, "list pods").await
    }

    fn hibernated_status(&self, is_complete: bool) -> ClusterStatus {
        let phase = if is_complete { Phase::Hibernated } else { Phase::Hibernating };
        let mut status = ClusterStatus {
            observed_generation: self.object.metadata.generation,
            phase: Some(phase),
            ready_replicas: 0,
            leader: None,
            operation: None,
            blocked: None,
            ..self.status().clone()
        };
        status.members.iter_mut().for_each(|it| it.health = NodeHealth::Stopped);
        if let Some(backup) = &mut status.backup {
            (backup.ready, backup.pod) = (false, None);
        }
        for mut condition in status.conditions.clone() {
            let is = match &*condition.type_ {
                "StoreHealthy" | "BackupReady" => "Unknown",
                "Paused" if self.object.spec.is_paused() => "True",
                _ => "False",
            };
            (condition.status, condition.reason) = (is.to_owned(), phase.to_string());
            "nothing is served until spec.hibernated is false".clone_into(&mut condition.message);
            condition.observed_generation = self.object.metadata.generation;
            condition.last_transition_time = to_kubernetes_time(Clock.now());
            status.set_condition(condition);
        }
        status.set_about();
        status
    }
}
