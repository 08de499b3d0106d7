//! The sequence of a turn: observe, plan, prove, confirm, record, act, upkeep, report.
//!
//! Only a failed observation ends a turn early. Any other failure is noted, and is a problem in the report
//! once it has lasted.
//!
//! The upkeep comes after the step, so that its failures stop no repair. It also follows a step that has
//! failed, because a rollback may be what that step needs. During a pause, only the certificates and the
//! backups are kept up. A hibernation that is recorded takes the place of the step and of the upkeep.

use std::borrow::{Borrow, BorrowMut};

use quorate_cluster::auth::AuthChange;
use quorate_cluster::{MemberId, Observed};
use quorate_plan::hibernation::Hibernation;
use quorate_plan::hosts::wait_for;
use quorate_plan::proof::{discount_unproven, members_to_prove};
use quorate_plan::report::Report;
use quorate_plan::{Step, judge_rollout, reason_for_step, record_standby};

use crate::membership::{MembershipClient, is_destructive, not_now};
use crate::proof::Proof;
use crate::{Executor, Members, Outcome, TurnError, Work, security, test_abort};

/// A turn that was taken.
#[derive(Clone, Debug)]
pub struct Turn {
    /// What was observed.
    pub seen: Observed,
    /// The step that was tried.
    pub step: Step,
    /// Why this step was planned, as a phrase for people.
    pub why: &'static str,
    /// The result of the step.
    pub outcome: Outcome,
    /// What was changed of the users and roles.
    pub auth_changes: Vec<AuthChange>,
    /// The state of the cluster.
    pub report: Report,
    /// What has failed in this turn, with the error.
    pub failures: Vec<(Work, String)>,
}

impl Turn {
    /// Whether this work has failed in this turn.
    pub fn has_failed(&self, work: Work) -> bool {
        self.failures.iter().any(|it| it.0 == work)
    }
}

/// Whether a status that shows the planned step has to be written at the end of a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusWrite {
    /// Nothing has recorded the step, and it is still the one to take.
    Due,
    /// The step is recorded already, or may no longer be the one to take.
    NotDue,
}

/// Takes one turn.
///
/// # Errors
///
/// The platform has failed to observe, which it then has to report itself, or has met a fatal error.
pub async fn take_turn<E: Executor>(executor: &mut E) -> Result<Turn, E::Error> {
    // The stages are on the heap, so that a turn needs only the memory of those that it has.
    let mut seen = Box::pin(executor.begin()).await?;
    executor.failures().forget(Work::OBSERVATION);
    let (planned, is_paused) = (executor.plan(&seen), executor.spec().is_paused());
    let is_held = is_paused && !executor.overrides_pause(&seen, &planned);
    let mut step = if is_held { Step::PAUSED } else { planned.clone() };
    let observed = Observed::clone(seen.borrow());
    let mut auth_changes = Vec::new();
    let hibernation = executor.hibernation(&seen).filter(Hibernation::is_recorded);
    let hibernation_step = hibernation.and_then(|it| it.next_step(&planned));
    let attempted = if let Some(it) = hibernation_step {
        step = wait_for("the end of the hibernation");
        Box::pin(executor.hibernate(&seen, &it)).await.map(|it| (it, StatusWrite::NotDue))
    } else {
        match Box::pin(executor.recover(&seen, &planned)).await {
            Ok(true) => {
                step = wait_for("a new observation after the recovery");
                Ok((Outcome::Done, StatusWrite::NotDue))
            }
            Ok(false) => {
                Box::pin(step_and_keep_up(executor, &mut seen, &step, &mut auth_changes)).await
            }
            // A recovery that is half recorded must not be followed by a start of the former members.
            Err(error) => Err(error),
        }
    };
    let attempted = match attempted {
        Err(error) if error.is_fatal() => return Err(error),
        attempted => attempted,
    };
    let failures = executor.failures();
    let (outcome, status_write) = failures.note(Work::STEP, attempted).unwrap_or_else(|| {
        (not_now(failures.last(Work::STEP).map_or("", |it| it.cause())), StatusWrite::Due)
    });
    failures.standstill.observe(&observed, &step, &outcome);
    if !matches!(step, Step::Found { founding: None, .. }) {
        failures.release_bootstrap();
    }

    let wanted = executor.wanted();
    let report = Report::new(wanted, &observed, planned, &executor.facts(&seen));
    let why = reason_for_step(wanted, &observed, &step);
    let mut turn =
        Turn { seen: observed, step, why, outcome, auth_changes, report, failures: Vec::new() };
    let published = Box::pin(executor.publish(seen, &turn, status_write)).await;
    executor.failures().note(Work::REPORT, published);
    turn.failures = executor.failures().take_recent();
    Ok(turn)
}

/// Tries the step, and does the upkeep whatever has come of it.
async fn step_and_keep_up<E: Executor>(
    executor: &mut E,
    seen: &mut E::Observation,
    step: &Step,
    auth_changes: &mut Vec<AuthChange>,
) -> Result<(Outcome, StatusWrite), E::Error> {
    let attempt = Box::pin(attempt(executor, seen, step)).await;
    let after_upkeep = Box::pin(keep_up(executor, seen, step, auth_changes)).await;
    let (outcome, after_step) = attempt?;
    let status_write = if after_step == StatusWrite::Due { after_upkeep } else { after_step };
    if *step == Step::Done
        && let Some(attempt) = executor.failures().begin(Work::PRUNING)
    {
        let pruned = Box::pin(executor.prune(seen, status_write)).await;
        executor.failures().finish(attempt, pruned);
    }
    Ok((outcome, status_write))
}

/// Confirms, records and takes a step. The members on which it counts first prove that they work
/// (safety 14). A destructive step is then planned again on a new observation, which replaces `seen`
/// (safety 6).
///
/// # Errors
///
/// The platform's own.
pub async fn carry_out<E: Executor>(
    executor: &mut E,
    seen: &mut E::Observation,
    step: &Step,
) -> Result<Outcome, E::Error> {
    Ok(attempt(executor, seen, step).await?.0)
}

/// The same as [`carry_out`], which also says whether the status has yet to show the step.
async fn attempt<E: Executor>(
    executor: &mut E,
    seen: &mut E::Observation,
    step: &Step,
) -> Result<(Outcome, StatusWrite), E::Error> {
    if let Some(outcome) = Box::pin(executor.prepare(seen, step)).await? {
        return Ok((outcome, StatusWrite::NotDue));
    }
    // This comes after the preparation, which may have taken up a request that has to be met first.
    if let Some(it) = executor.hibernation(seen).and_then(|it| it.next_step(step)) {
        Box::pin(executor.hibernate(seen, &it)).await?;
    }
    if step.is_passive() {
        return Ok((Outcome::Done, StatusWrite::Due));
    }
    if let Some(refusal) = executor.find_refusal(seen, step) {
        return Ok((refusal, StatusWrite::Due));
    }
    if let Some(refusal) = Box::pin(confirm(executor, seen, step)).await? {
        return Ok(refusal);
    }
    let outcome = Box::pin(record_and_act(executor, seen, step)).await?;
    let status_write =
        if outcome == Outcome::Done { StatusWrite::NotDue } else { StatusWrite::Due };
    Ok((outcome, status_write))
}

/// Refuses a step whose members do not prove that they work, or that is not planned again.
async fn confirm<E: Executor>(
    executor: &mut E,
    seen: &mut E::Observation,
    step: &Step,
) -> Result<Option<(Outcome, StatusWrite)>, E::Error> {
    let asked = members_to_prove(executor.wanted(), (*seen).borrow(), step);
    let proof = Box::pin(Proof::obtain(executor.members(seen), (*seen).borrow(), &asked)).await;
    if is_destructive(step) {
        *seen = Box::pin(executor.observe()).await?;
        if executor.plan(seen) != *step
            || executor.spec().is_paused() && !executor.overrides_pause(seen, step)
        {
            let refusal = not_now("the cluster has changed since this was planned");
            return Ok(Some((refusal, StatusWrite::NotDue)));
        }
    }
    Ok(check_proof(executor, seen, step, &proof).map(|it| (it, StatusWrite::Due)))
}

async fn record_and_act<E: Executor>(
    executor: &mut E,
    seen: &E::Observation,
    step: &Step,
) -> Result<Outcome, E::Error> {
    if let Some(refusal) = Box::pin(executor.record(seen, step)).await? {
        return Ok(refusal);
    }
    // The right to act is checked once more, because an fsync can take any time.
    if is_destructive(step)
        && let Some(refusal) = executor.find_refusal(seen, step)
    {
        return Ok(refusal);
    }
    test_abort::abort_before(step);
    let outcome = match Box::pin(call_members(executor.members(seen), seen.borrow(), step)).await {
        Some(outcome) => outcome,
        None => Box::pin(executor.change_nodes(seen, step)).await?,
    };
    if outcome == Outcome::Done {
        test_abort::abort_after(step);
    }
    Ok(outcome)
}

/// Refuses a step that the planner would not take without the members that lack a proof.
fn check_proof<E: Executor>(
    executor: &E,
    seen: &mut E::Observation,
    step: &Step,
    proof: &Proof,
) -> Option<Outcome> {
    let observed: &mut Observed = (*seen).borrow_mut();
    let nodes = observed.nodes.clone();
    let unproven = discount_unproven(executor.wanted(), observed, step, &proof.proven());
    let is_refused = !unproven.is_empty() && executor.plan(seen) != *step;
    // A member that is only late must not look stalled to the rest of the turn.
    BorrowMut::<Observed>::borrow_mut(seen).nodes = nodes;
    is_refused.then(|| not_now(proof.explain(&unproven)))
}

/// Takes a step that only calls members; `None` for one that changes nodes.
async fn call_members(members: Members<'_>, seen: &Observed, step: &Step) -> Option<Outcome> {
    let Members { client, endpoints, client_urls, lease, history, .. } = members;
    let lease = lease.filter(|_| is_destructive(step));
    let list = MembershipClient { client, endpoints: &endpoints, lease };
    let url_of = |id: MemberId| {
        client_urls.get(seen.nodes.iter().find(|(_, it)| it.health.member() == Some(id))?.0)
    };
    Some(match step {
        Step::MoveLeader { from, to } => {
            list.move_leader(url_of(*from).or(endpoints.first()).cloned(), *from, *to).await
        }
        Step::Remove { member, .. } => match list.check_removal(seen, *member).await {
            Ok(()) => list.remove_member(url_of(*member), *member).await,
            Err(outcome) => outcome,
        },
        Step::AddLearner { node, peer_url } => list.add_learner(node, peer_url).await,
        Step::Promote { member, .. } => list.promote_learner(*member).await,
        Step::UpdatePeerUrls { member, peer_urls, .. } => {
            list.update_peer_urls(*member, peer_urls).await
        }
        Step::Upkeep(upkeep) => history.upkeep.carry_out(client, &client_urls, seen, upkeep).await,
        Step::Wait { .. } | Step::Blocked { .. } | Step::Done => Outcome::Done,
        Step::Found { .. } | Step::Start { .. } | Step::Stop { .. } | Step::ForgetNode { .. } => {
            return None;
        }
    })
}

/// Does each part of the upkeep, whether or not another one has failed.
async fn keep_up<E: Executor>(
    executor: &mut E,
    seen: &mut E::Observation,
    step: &Step,
    auth_changes: &mut Vec<AuthChange>,
) -> StatusWrite {
    let (wanted, is_paused) = (executor.wanted().clone(), executor.spec().is_paused());
    let is_in_charge = !is_paused && executor.is_in_charge(seen, step);
    let Members { client, client_urls, history, .. } = executor.members(seen);
    history.stalls.recheck_unsynced(client, &client_urls).await;
    if is_in_charge {
        history.canaries.test_writes(client, &client_urls, &wanted, (*seen).borrow_mut()).await;
    }
    let (seen, upkeep) = (&*seen, &mut history.upkeep);
    upkeep.disk_check.start_if_due(client, &client_urls, &wanted, seen.borrow());
    // An agent that no longer leads has to go on until it can take its verdict back.
    if is_in_charge || !is_paused && !upkeep.hash_verdict().is_clean() {
        upkeep.probe(client, &client_urls, &wanted, seen.borrow(), step).await;
    }
    let (mut recorded, mut advanced) = (Ok(()), Ok(None));
    if is_in_charge {
        let standby = record_standby(&wanted, seen.borrow());
        if let Some(verdict) = standby.or_else(|| judge_rollout(&wanted, seen.borrow())) {
            recorded = Box::pin(executor.record_verdict(seen, verdict)).await;
        }
        advanced = Box::pin(security::advance(executor, seen, step, auth_changes)).await;
    }
    executor.failures().note(Work::VERDICT, recorded);
    // Without this progress, the status would call the cluster ready too early.
    let is_refused = executor.failures().note(Work::SECURITY, advanced).flatten().is_some();
    let job = Box::pin(executor.run_backup_job(seen)).await;
    executor.failures().note(Work::BACKUP_JOB, job);
    if is_refused { StatusWrite::NotDue } else { StatusWrite::Due }
}
