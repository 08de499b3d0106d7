//! What a platform supplies for a turn: observations, storage, nodes, jobs, and the right to act.

use std::borrow::{Borrow, BorrowMut};
use std::collections::BTreeMap;

use quorate_client::Client;
use quorate_cluster::rollout::RolloutRecord;
use quorate_cluster::spec::{AuthSpec, ClusterSpec};
use quorate_cluster::tls::TlsStage;
use quorate_cluster::{NodeName, Observed, Wanted};
use quorate_plan::hibernation::{Hibernation, HibernationStep};
use quorate_plan::report::Facts;
use quorate_plan::security::SecurityProgress;
use quorate_plan::{Step, next_step};

use crate::auth::{AuthReconciler, Passwords};
use crate::history::ObservationHistory;
use crate::membership::Lease;
use crate::{Failures, Outcome, StatusWrite, Turn, TurnError};

/// How the members of a cluster are called, and what is remembered of earlier calls.
pub struct Members<'a> {
    /// Calls their client ports as the user root.
    pub client: &'a Client,
    /// The client URLs of members that know a leader.
    pub endpoints: Vec<String>,
    /// The client URL of each node that may run.
    pub client_urls: BTreeMap<NodeName, String>,
    /// The time for a destructive step; `None` if no other reconciler could act meanwhile.
    pub lease: Option<Lease>,
    /// What earlier turns have seen of them.
    pub history: &'a mut ObservationHistory,
    /// The last comparison of their users with the spec.
    pub auth: &'a mut AuthReconciler,
}

/// The platform of one cluster. The methods that do work are in the order in which a turn calls them.
/// One that returns an [`Outcome`] in an `Option` ends the step with it.
#[allow(async_fn_in_trait, reason = "the futures of each executor are `Send` if they can be")]
#[allow(clippy::missing_errors_doc, reason = "each error is the platform's own")]
pub trait Executor {
    /// Why the platform has failed. Nothing has to be undone, because the next turn observes again.
    type Error: TurnError;
    /// The planner's observation, with all else that was read for it.
    type Observation: BorrowMut<Observed>;

    /// The spec in force.
    fn spec(&self) -> &ClusterSpec;

    /// The same with its defaults filled in, in the present stage of TLS.
    fn wanted(&self) -> &Wanted;

    /// The members, as of an observation.
    fn members(&mut self, seen: &Self::Observation) -> Members<'_>;

    /// What has failed in this turn and in earlier ones.
    fn failures(&mut self) -> &mut Failures;

    /// Renews the certificates with which members are called, and makes the first observation.
    async fn begin(&mut self) -> Result<Self::Observation, Self::Error>;

    /// Asks the planner.
    fn plan(&self, seen: &Self::Observation) -> Step {
        next_step(self.wanted(), seen.borrow())
    }

    /// What is known of a hibernation; `None` on a platform that has none.
    fn hibernation(&self, _seen: &Self::Observation) -> Option<Hibernation> {
        None
    }

    /// Takes a step of a hibernation. Until that is recorded, this follows [`Self::prepare`].
    async fn hibernate(
        &mut self,
        _seen: &Self::Observation,
        _step: &HibernationStep,
    ) -> Result<Outcome, Self::Error> {
        Ok(Outcome::Done)
    }

    /// Takes up a person's request for a recovery. Returns whether the observation is outdated now.
    async fn recover(&mut self, seen: &Self::Observation, step: &Step)
    -> Result<bool, Self::Error>;

    /// Whether a step is taken during a pause, because the pause could not be ended without it.
    fn overrides_pause(&self, _seen: &Self::Observation, _step: &Step) -> bool {
        false
    }

    /// Brings up to date what the step depends on, such as records and Services.
    async fn prepare(
        &mut self,
        seen: &Self::Observation,
        step: &Step,
    ) -> Result<Option<Outcome>, Self::Error>;

    /// Refuses a step for which this reconciler lacks the right or the certificates.
    fn find_refusal(&self, seen: &Self::Observation, step: &Step) -> Option<Outcome>;

    /// Observes again, before a destructive step.
    async fn observe(&mut self) -> Result<Self::Observation, Self::Error>;

    /// Persists what a later turn could not observe of a step that is about to be taken.
    async fn record(
        &mut self,
        seen: &Self::Observation,
        step: &Step,
    ) -> Result<Option<Outcome>, Self::Error>;

    /// Founds the cluster, or starts, stops or forgets nodes. It is given no other step.
    async fn change_nodes(
        &mut self,
        seen: &Self::Observation,
        step: &Step,
    ) -> Result<Outcome, Self::Error>;

    /// Whether this reconciler judges canaries, applies users and moves TLS on this observation.
    fn is_in_charge(&self, _seen: &Self::Observation, _step: &Step) -> bool {
        true
    }

    /// Persists the verdict on a change of the program or the settings.
    async fn record_verdict(
        &mut self,
        seen: &Self::Observation,
        verdict: RolloutRecord,
    ) -> Result<(), Self::Error>;

    /// What [`Self::record_security`] has last persisted.
    fn recorded_security(&self) -> Result<SecurityProgress, Self::Error>;

    /// Reads the users' passwords; `None` if that is costly and not due yet.
    async fn read_passwords(&self, auth: &AuthSpec) -> Option<Passwords>;

    /// The stage of TLS that the spec asks for.
    fn tls_goal(&self) -> TlsStage {
        self.spec().tls_goal().unwrap_or_default()
    }

    /// Whether each node is known to run with the present stage, and has certificates for the goal.
    fn can_move_tls(&self, seen: &Self::Observation) -> bool;

    /// Persists how far TLS and the users have come. Returns the refusal if somebody else has changed the
    /// record meanwhile.
    async fn record_security(
        &mut self,
        seen: &Self::Observation,
        progress: SecurityProgress,
    ) -> Result<Option<Outcome>, Self::Error>;

    /// Starts, restarts or stops the backup job.
    async fn run_backup_job(&mut self, seen: &Self::Observation) -> Result<(), Self::Error>;

    /// Deletes what a cluster that matches its spec no longer needs.
    async fn prune(
        &mut self,
        seen: &Self::Observation,
        status_write: StatusWrite,
    ) -> Result<(), Self::Error>;

    /// What the platform knows for the report, besides the observation.
    fn facts(&self, seen: &Self::Observation) -> Facts;

    /// Makes the turn known.
    async fn publish(
        &mut self,
        seen: Self::Observation,
        turn: &Turn,
        status_write: StatusWrite,
    ) -> Result<(), Self::Error>;
}
