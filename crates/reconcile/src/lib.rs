//! Takes one turn for a cluster: observes it, plans one step, and carries it out. The executor for
//! local processes and the one for pods share this; neither decides which step to take.

pub mod auth;
pub mod backup;
pub mod certificates;
mod hash_check;
pub mod history;
pub mod membership;
pub mod rollout;
pub mod upkeep;

use quorate_cluster::{Observed, Wanted};
use quorate_plan::{Step, Upkeep, next_step, reason_for_step};

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The step was carried out, or had been carried out before.
    Done,
    /// The cluster or a safety check refused the step. This is not an error: the next turn observes
    /// and plans again. The text says what was in the way.
    NotNow(String),
}

/// Observes and changes the nodes of one cluster, which are processes of this machine or pods in
/// Kubernetes.
#[allow(async_fn_in_trait, reason = "both executors are in this crate")]
pub trait Executor {
    /// Why an observation or a step failed.
    type Error: std::error::Error;

    /// Reads the state of the cluster once, and changes no member, node or data.
    async fn observe(&mut self, wanted: &Wanted) -> Result<Observed, Self::Error>;

    /// Carries out one step. Repeating a step that has succeeded changes nothing.
    async fn execute(
        &mut self,
        wanted: &Wanted,
        seen: &Observed,
        step: &Step,
    ) -> Result<Outcome, Self::Error>;
}

/// One turn of the loop: the observation, the step planned on it, and the result of the step.
#[derive(Clone, Debug)]
pub struct Turn {
    /// What was observed.
    pub seen: Observed,
    /// The planned step.
    pub step: Step,
    /// Why this step was planned, as a phrase for people.
    pub why: &'static str,
    /// The result of the step.
    pub outcome: Outcome,
}

/// Takes one turn: observes, plans one step towards `wanted`, and carries it out.
///
/// # Errors
///
/// The executor's own error. Nothing has to be undone, because the next turn observes again.
pub async fn take_turn<E: Executor>(executor: &mut E, wanted: &Wanted) -> Result<Turn, E::Error> {
    let seen = executor.observe(wanted).await?;
    let step = next_step(wanted, &seen);
    let why = reason_for_step(wanted, &seen, &step);
    let outcome = executor.execute(wanted, &seen, &step).await?;
    Ok(Turn { seen, step, why, outcome })
}

/// Takes the turn of a paused cluster, which only observes.
///
/// # Errors
///
/// The executor's own error.
pub async fn take_paused_turn<E: Executor>(
    executor: &mut E,
    wanted: &Wanted,
) -> Result<Turn, E::Error> {
    let (seen, step) = (executor.observe(wanted).await?, Step::PAUSED);
    Ok(Turn { why: reason_for_step(wanted, &seen, &step), seen, step, outcome: Outcome::Done })
}

/// The kind of a step as one word, for metrics, logs and tests.
pub fn step_kind(step: &Step) -> &'static str {
    match step {
        Step::Found { .. } => "found",
        Step::Start { .. } => "start",
        Step::Stop { .. } => "stop",
        Step::MoveLeader { .. } => "move-leader",
        Step::Remove { .. } => "remove",
        Step::AddLearner { .. } => "add-learner",
        Step::Promote { .. } => "promote",
        Step::UpdatePeerUrls { .. } => "update-peer-urls",
        Step::ForgetNode { .. } => "forget-node",
        Step::Upkeep(Upkeep::Defragment { .. }) => "defragment",
        Step::Upkeep(Upkeep::RaiseNoSpace) => "raise-alarm",
        Step::Upkeep(Upkeep::DisarmNoSpace | Upkeep::DisarmCorrupt(_)) => "disarm-alarm",
        Step::Wait { .. } => "wait",
        Step::Blocked { .. } => "blocked",
        Step::Done => "done",
    }
}
