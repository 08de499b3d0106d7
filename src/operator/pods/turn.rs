//! What Kubernetes supplies for a turn.
//!
//! A turn begins by reading the pods, the volumes and the members. If the record of the cluster was lost,
//! it is restored from the volume claims. Only then can the spec be resolved, because the addresses of the
//! members follow from the places of their nodes, and whether a node needs a new place follows from what
//! was read. A place is the pod name and the volume of one member.

use std::borrow::{Borrow, BorrowMut};
use std::sync::Arc;

use quorate_cluster::rollout::RolloutRecord;
use quorate_cluster::spec::{AuthSpec, ClusterSpec};
use quorate_cluster::tls::TlsStage;
use quorate_cluster::{Observed, Wanted};
use quorate_plan::report::ServiceStatus;
use quorate_plan::security::SecurityProgress;
use quorate_plan::{Step, StoreProblem};
use quorate_reconcile::auth::Passwords;
use quorate_reconcile::membership::not_now;
use quorate_reconcile::{Executor, Members, Outcome, Turn};

use super::raw_observation::RawObservation;
use super::status::ClusterStatus;
use super::{PodExecutor, PodsError, StatePages};

/// Why a turn on reused or outdated objects leaves the work to the next one.
const READ_AGAIN: &str = "what has changed is read again first";

/// What a turn begins with: all that was read for it, and the resolved spec.
#[derive(Debug)]
pub struct TurnInput {
    wanted: Wanted,
    raw: Arc<RawObservation>,
    /// Whether the pods and claims in `raw` were read in an earlier turn. No step is taken on
    /// such an observation.
    has_reused_objects: bool,
}

impl TurnInput {
    /// The state pages of all nodes, to wait for a change on one of them; `None` if a node did not
    /// answer, or does not support waiting.
    pub fn into_state_pages(self) -> Option<StatePages> {
        self.raw.state_pages.clone()
    }
}

/// A planned step, with all that it was planned on.
#[derive(Clone, Copy)]
pub(super) struct TurnPlan<'a> {
    pub(super) wanted: &'a Wanted,
    pub(super) seen: &'a Observed,
    pub(super) step: &'a Step,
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
    /// takes no step: its outcome is [`Outcome::NotNow`] unless the cluster matches its spec and its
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
        Box::pin(self.prepare_tls(&raw)).await?;
        self.poll_backup_job().await;
        let wanted = self.resolve_spec()?;
        Ok(TurnInput { wanted, raw: Arc::new(raw), has_reused_objects })
    }

    /// Plans one step on what was read, and carries it out.
    ///
    /// # Errors
    ///
    /// [`PodsError`]. Nothing has to be undone, because the next turn reads the state again.
    pub async fn take_turn(&mut self, input: &TurnInput) -> Result<Turn, PodsError> {
        let mut executor = PodTurn { pods: self, input, owes_status: true };
        let mut turn = Box::pin(quorate_reconcile::take_turn(&mut executor)).await?;
        if input.has_reused_objects {
            let plan = TurnPlan {
                wanted: &input.wanted,
                seen: &turn.seen,
                step: &turn.step,
                raw: &input.raw,
            };
            if self.build_status(plan) != *self.status()
                || self.problems.notice.is_some()
                || !self.tls.certificates.are_settled()
            {
                turn.outcome = not_now(READ_AGAIN);
            }
        }
        for change in &turn.auth_changes {
            tracing::info!(
                cluster = format!("{}/{}", self.names.namespace, self.names.cluster),
                "{change}"
            );
        }
        Ok(turn)
    }
}

struct PodTurn<'a> {
    pods: &'a mut PodExecutor,
    input: &'a TurnInput,
    /// False once the step is in the status, or may no longer be the one to take.
    owes_status: bool,
}

struct PodObservation {
    observed: Observed,
    raw: Arc<RawObservation>,
}

impl Borrow<Observed> for PodObservation {
    fn borrow(&self) -> &Observed {
        &self.observed
    }
}

impl BorrowMut<Observed> for PodObservation {
    fn borrow_mut(&mut self) -> &mut Observed {
        &mut self.observed
    }
}

impl TurnInput {
    fn plan<'a>(&'a self, seen: &'a PodObservation, step: &'a Step) -> TurnPlan<'a> {
        TurnPlan { wanted: &self.wanted, seen: &seen.observed, step, raw: &seen.raw }
    }
}

impl Executor for PodTurn<'_> {
    type Error = PodsError;
    type Observation = PodObservation;

    fn spec(&self) -> &ClusterSpec {
        &self.pods.object.spec
    }

    fn wanted(&self) -> &Wanted {
        &self.input.wanted
    }

    fn members(&mut self, seen: &PodObservation) -> Members<'_> {
        Members {
            client: &self.pods.clients.members,
            endpoints: seen.raw.endpoints.clone(),
            client_urls: seen.raw.client_urls.clone(),
            deadline: None,
            history: &mut self.pods.times.history,
            auth: &mut self.pods.auth,
        }
    }

    async fn begin(&mut self) -> Result<PodObservation, PodsError> {
        let TurnInput { wanted, raw, .. } = self.input;
        let mut observed = self.pods.build_observation(wanted, raw);
        Box::pin(self.pods.try_next_pods(wanted, &observed, raw)).await;
        observed.rollout.refused_pods = self.pods.refused_pods();
        Ok(PodObservation { observed, raw: Arc::clone(raw) })
    }

    async fn recover(&mut self, seen: &PodObservation, step: &Step) -> Result<bool, PodsError> {
        let is_ended = !self.input.has_reused_objects
            && self.pods.follow_recovery(self.input.plan(seen, step)).await?;
        self.owes_status = !is_ended;
        Ok(is_ended)
    }

    async fn prepare(
        &mut self,
        seen: &PodObservation,
        step: &Step,
    ) -> Result<Option<Outcome>, PodsError> {
        let plan = self.input.plan(seen, step);
        let has_new_slot = self.pods.update_upgrade_slot(plan);
        if has_new_slot || self.input.has_reused_objects {
            self.owes_status = false;
            return Ok(
                (has_new_slot || !self.is_in_charge(seen, step)).then(|| not_now(READ_AGAIN))
            );
        }
        let was_restoring = self.pods.builder().snapshot_origin().is_some();
        Box::pin(self.pods.do_housekeeping(plan)).await?;
        // Recording the cluster's ID ends a restore and outdates the pod that ran it. A cluster of
        // one member would otherwise be called ready just before that member is restarted.
        let has_restore_ended = was_restoring && self.pods.builder().snapshot_origin().is_none();
        if has_restore_ended && *step == Step::Done {
            self.owes_status = false;
            return Ok(Some(not_now(READ_AGAIN)));
        }
        Ok(None)
    }

    fn find_refusal(&self, seen: &PodObservation, step: &Step) -> Option<Outcome> {
        self.pods.find_refusal(self.input.plan(seen, step))
    }

    async fn observe(&mut self) -> Result<PodObservation, PodsError> {
        self.owes_status = false;
        let raw = Arc::new(self.pods.read_raw_observation().await?);
        let mut observed = self.pods.build_observation(&self.input.wanted, &raw);
        observed.rollout.refused_pods = self.pods.refused_pods();
        Ok(PodObservation { observed, raw })
    }

    async fn record(
        &mut self,
        seen: &PodObservation,
        step: &Step,
    ) -> Result<Option<Outcome>, PodsError> {
        self.owes_status = false;
        self.pods.record_step(self.input.plan(seen, step)).await
    }

    async fn change_nodes(
        &mut self,
        seen: &PodObservation,
        step: &Step,
    ) -> Result<Outcome, PodsError> {
        self.pods.change_nodes(self.input.plan(seen, step)).await
    }

    fn is_in_charge(&self, seen: &PodObservation, step: &Step) -> bool {
        !self.input.has_reused_objects
            || *step == Step::Done && seen.observed.rollout.canaries.is_empty()
    }

    async fn record_verdict(
        &mut self,
        _: &PodObservation,
        verdict: RolloutRecord,
    ) -> Result<(), PodsError> {
        // Two operators would overwrite each other's verdicts.
        if self.pods.problems.other_operator.is_none() {
            let status = ClusterStatus { rollout: Some(verdict), ..self.pods.status().clone() };
            self.pods.write_status(status).await?;
        }
        Ok(())
    }

    fn recorded_security(&self) -> Result<SecurityProgress, PodsError> {
        Ok(SecurityProgress {
            tls: self.pods.tls.status.clone().unwrap_or_default(),
            is_held_for_auth: self.pods.tls.is_held_for_auth,
            auth: self.pods.status().auth.clone(),
        })
    }

    async fn read_passwords(&self, auth: &AuthSpec) -> Option<Passwords> {
        self.pods.read_passwords_if_due(auth).await
    }

    fn tls_goal(&self) -> TlsStage {
        self.pods.tls_goal()
    }

    fn can_move_tls(&self, seen: &PodObservation) -> bool {
        // With the update strategy `OnDelete`, the planner is done while pods are outdated.
        let mut places = self.pods.status().places.iter();
        places.all(|(node, it)| !self.pods.is_pod_outdated(self.wanted(), node, it, &seen.raw))
            && self.pods.tls.certificates.allow(&self.tls_goal())
            && !self.spec().is_hibernated()
    }

    async fn record_security(
        &mut self,
        _: &PodObservation,
        progress: SecurityProgress,
    ) -> Result<(), PodsError> {
        self.pods.tls.is_held_for_auth = progress.is_held_for_auth;
        let tls = self.pods.tls.status.as_ref().map(|_| self.pods.with_tls_report(progress.tls));
        let status =
            ClusterStatus { tls: tls.clone(), auth: progress.auth, ..self.pods.status().clone() };
        // Without this progress, the status would call the cluster ready too early.
        let owes_status = std::mem::take(&mut self.owes_status);
        if self.pods.write_status(status).await?.is_none() {
            (self.pods.tls.status, self.owes_status) = (tls, owes_status);
        }
        Ok(())
    }

    async fn run_backup_job(&mut self, seen: &PodObservation) -> Result<(), PodsError> {
        if !self.input.has_reused_objects {
            self.pods.reconcile_backup_job(&seen.raw).await;
        }
        Ok(())
    }

    async fn prune(&mut self, seen: &PodObservation) -> Result<(), PodsError> {
        // The status is written first, so that it never names a volume that is deleted.
        let plan = self.input.plan(seen, &Step::Done);
        if !self.owes_status || self.pods.record_intent(plan, |_| ()).await?.is_some() {
            return Ok(());
        }
        self.pods.prune_configs_and_volumes(&seen.raw).await?;
        self.pods.complete_pod_metadata(&seen.raw).await
    }

    fn services(&self, _: &PodObservation) -> ServiceStatus {
        self.pods.services()
    }

    async fn publish(
        &mut self,
        seen: PodObservation,
        turn: &Turn,
        failure: Option<PodsError>,
    ) -> Result<(), PodsError> {
        if !self.pods.is_short_wait(&turn.seen, &turn.step) && self.owes_status {
            self.pods.record_intent(self.input.plan(&seen, &turn.report.step), |_| ()).await?;
        }
        match failure {
            // A failed turn is reported and followed by a backoff, which must not delay a repair.
            Some(error) if matches!(turn.step, Step::Done | Step::Blocked { .. }) => {
                return Err(error);
            }
            Some(error) => tracing::warn!(%error, "the upkeep is done again in the next turn"),
            None => {}
        }
        Ok(())
    }
}
