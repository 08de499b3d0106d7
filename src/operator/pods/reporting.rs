//! What the executor tells the controller of a cluster, for its status, Events and metrics.

use quorate_cluster::spec::SpecError;
use quorate_io::clock::Clock;
use quorate_plan::report::kubernetes::TurnFailure;
use quorate_reconcile::metrics::PlatformFacts;

use super::PodExecutor;
use crate::operator::error::PodsError;
use crate::operator::status::events::ProblemEvent;
use crate::operator::status::facts::facts_for_metrics;
use crate::operator::status::problems::Notice;
use crate::operator::status::report::{failed_status, refused_status};

impl PodExecutor {
    /// Reports an invalid spec in the status, if no valid one was known before. Nothing is changed
    /// in the cluster then.
    ///
    /// # Errors
    ///
    /// [`PodsError::Api`].
    pub async fn report_refused_spec(&mut self, error: &SpecError) -> Result<(), PodsError> {
        let status = refused_status(&self.cluster, error, Clock.now());
        // If somebody has changed the resource meanwhile, the next turn checks the new spec.
        self.writer.write_status(&mut self.cluster, status).await.map(drop)
    }

    /// Reports in the status what the last turns failed at. `None` means that the last turn did not
    /// fail.
    ///
    /// # Errors
    ///
    /// [`PodsError::Api`].
    pub async fn report_failure(&mut self, failure: Option<TurnFailure>) -> Result<(), PodsError> {
        let is_status_written = std::mem::take(&mut self.memory.problems.has_only_upkeep_failed);
        let known = &mut self.memory.problems.lasting_failure;
        let is_repeated = *known == failure;
        *known = failure;
        // If turns still write the status, the next one adds the failure, and `Ready` stays as observed.
        let Some(failure) = known.as_ref().filter(|_| !is_status_written) else { return Ok(()) };
        // The write of an earlier report may have failed too.
        let kind = Some(failure.problem().kind);
        if is_repeated && self.cluster.status().problems.iter().any(|it| it.kind() == kind) {
            return Ok(());
        }
        let status = failed_status(&self.cluster, failure, Clock.now());
        self.writer.write_status(&mut self.cluster, status).await.map(drop)
    }

    /// What the metrics show besides the report.
    pub fn facts_for_metrics(&self) -> PlatformFacts {
        facts_for_metrics(&self.cluster, &self.memory, self.writer.count())
    }

    /// What people should be told in an Event. Each notice is returned once.
    pub fn take_notice(&mut self) -> Option<Notice> {
        self.memory.problems.notice.take()
    }

    /// The Events for the problems that have begun, changed or ended since the last call.
    pub fn take_problem_events(&mut self) -> Vec<ProblemEvent> {
        let (cluster, problems) = (&self.cluster, &mut self.memory.problems);
        // The call that fails may be the write of the status itself.
        let failed = problems.lasting_failure.as_ref();
        let failed = failed.map(|it| failed_status(cluster, it, Clock.now()));
        problems.announcer.announce(failed.as_ref().unwrap_or(cluster.status()))
    }
}
