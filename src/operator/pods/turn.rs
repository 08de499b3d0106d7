//! One turn of a cluster, in which each stage gets what the stages before it have returned:
//!
//! 1. Read the pods, the volumes and the members (`raw_observation.rs`).
//! 2. If the record of the cluster was lost, restore it from the volume claims, and write it into
//!    the status (`housekeeping.rs`). Then choose the places, and resolve the spec with them: the
//!    addresses of the members follow from the places of their nodes, and whether a node needs a
//!    new place follows from what was read. Their schemes follow from the stage of TLS (`tls.rs`).
//! 3. Conclude the observation for the planner (`observe.rs`), and plan a step on it.
//! 4. Take up a request for a recovery (`recovery.rs`), and do the housekeeping (`housekeeping.rs`),
//!    which includes the users (`auth.rs`) and the backup job (`backup.rs`).
//! 5. Write the step into the status (`report.rs`), and carry it out (`act.rs`).
//!
//! A place is the pod name and the volume of one member.

use quorate_cluster::{Observed, Wanted};
use quorate_plan::{Step, StoreProblem};
use quorate_reconcile::membership::not_now;
use quorate_reconcile::{Executor, Outcome, Turn};

use super::raw_observation::RawObservation;
use super::{PodExecutor, PodsError, StatePages};

/// What a turn begins with: all that was read for it, and the resolved spec.
#[derive(Debug)]
pub struct TurnInput {
    wanted: Wanted,
    raw: RawObservation,
    /// Whether the pods and claims in `raw` were read in an earlier turn. Nothing is changed on
    /// such an observation.
    has_reused_objects: bool,
}

impl TurnInput {
    /// The state pages of all nodes, to wait for a change on one of them; `None` if a node did not
    /// answer, or does not support waiting.
    pub fn into_state_pages(self) -> Option<StatePages> {
        self.raw.state_pages
    }
}

/// A planned step, with all that it was planned on.
#[derive(Clone, Copy)]
pub(super) struct TurnPlan<'a> {
    pub(super) wanted: &'a Wanted,
    pub(super) seen: &'a Observed,
    pub(super) step: &'a Step,
    /// What was read last. This is newer than `seen` once the step was planned again.
    pub(super) raw: &'a RawObservation,
}

impl PodExecutor {
    /// Reads the state of the cluster, restores a lost record, chooses places for new members, and
    /// resolves the spec with the addresses that follow from the places.
    ///
    /// # Errors
    ///
    /// [`PodsError`]. It is [`PodsError::Spec`] if the spec cannot be resolved.
    pub async fn read_cluster(&mut self) -> Result<TurnInput, PodsError> {
        self.choose_spec()?;
        self.rollout.fallback = self.find_fallback();
        self.load_certificates().await?;
        let raw = self.read_raw_observation().await?;
        self.prepare_input(raw, false).await
    }

    /// The same as [`PodExecutor::read_cluster`], but asks only the members, and reuses the pods and
    /// claims of an earlier turn. This is for a caller whose watches have reported no change since.
    /// Returns `None` if it is time to read from the API server again. A turn on such an input
    /// changes nothing: its outcome is [`Outcome::NotNow`] unless the cluster is as wanted and its
    /// status says so.
    ///
    /// `unchanged_pages` are the state pages of the last turn, if the caller has been waiting for a
    /// change on them ever since. They are then not read again, which saves a connection per node.
    ///
    /// # Errors
    ///
    /// As [`PodExecutor::read_cluster`].
    pub async fn read_members(
        &mut self,
        unchanged_pages: Option<&StatePages>,
    ) -> Result<Option<TurnInput>, PodsError> {
        let is_quiet = self.tls.certificates.are_settled()
            && !self.store_problem().is_some_and(StoreProblem::refuses_writes)
            && !self.has_successors()
            && !self.object.spec.is_hibernated()
            && !self.is_auth_due()
            && !self.is_backup_job_missing();
        let Some(objects) = self.recent_api_objects().filter(|_| is_quiet) else { return Ok(None) };
        let raw = self.read_raw_observation_with(objects, unchanged_pages).await?;
        self.prepare_input(raw, true).await.map(Some)
    }

    /// Restores a lost record from the volume claims, chooses the places, and resolves the spec
    /// with them. A restored record is written into the status at once.
    async fn prepare_input(
        &mut self,
        raw: RawObservation,
        has_reused_objects: bool,
    ) -> Result<TurnInput, PodsError> {
        self.restore_record_from_volumes(&raw).await?;
        self.choose_places(&raw)?;
        if !has_reused_objects {
            Box::pin(self.reconcile_tls(&raw)).await?;
        }
        self.poll_backup_job().await;
        let wanted = self.resolve_spec()?;
        Ok(TurnInput { wanted, raw, has_reused_objects })
    }

    /// Plans one step on what was read, and carries it out.
    ///
    /// # Errors
    ///
    /// [`PodsError`]. Nothing has to be undone, because the next turn reads the state again.
    pub async fn take_turn(&mut self, input: &TurnInput) -> Result<Turn, PodsError> {
        let mut executor = PodTurn { executor: self, input };
        // On the heap, because this future has room for those of all steps.
        Box::pin(quorate_reconcile::take_turn(&mut executor, &input.wanted)).await
    }
}

/// The executor for one turn, with what was read for it.
struct PodTurn<'a> {
    executor: &'a mut PodExecutor,
    input: &'a TurnInput,
}

impl Executor for PodTurn<'_> {
    type Error = PodsError;

    /// Concludes the observation from what was read before.
    async fn observe(&mut self, wanted: &Wanted) -> Result<Observed, PodsError> {
        Ok(self.executor.build_observation(wanted, &self.input.raw))
    }

    async fn execute(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        step: &Step,
    ) -> Result<Outcome, PodsError> {
        let plan = TurnPlan { wanted, seen, step, raw: &self.input.raw };
        if self.executor.update_upgrade_slot(plan) {
            return Ok(not_now("it is this cluster's turn now"));
        }
        if !self.executor.object.spec.is_paused() {
            let PodExecutor { times, clients, .. } = self.executor;
            times
                .history
                .upkeep
                .probe(&clients.members, &plan.raw.client_urls, wanted, seen, step)
                .await;
        }
        if self.input.has_reused_objects {
            let is_unchanged = *step == Step::Done
                && seen.rollout.canaries.is_empty()
                && self.executor.build_status(plan) == *self.executor.status();
            let read_again = || not_now("what has changed is read again first");
            return Ok(if is_unchanged { Outcome::Done } else { read_again() });
        }
        if Box::pin(self.executor.follow_recovery(plan)).await? {
            return Ok(not_now("a recovery has ended this cluster"));
        }
        self.executor.do_housekeeping(plan).await?;
        self.executor.carry_out_step(plan).await
    }
}
