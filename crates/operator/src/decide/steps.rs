//! What keeps a planned step from being carried out, or from being reported.

use std::collections::BTreeMap;

use quorate_cluster::{NodeName, Observed};
use quorate_plan::Step;
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;

use super::TurnPlan;
use super::chores::failure_before_step;
use crate::cluster::Cluster;
use crate::memory::problems::taken_name_that_pods_need;
use crate::memory::{DryRun, Memory, StateTimes};
use crate::resource::status::Phase;

/// A wait that is shorter than this is not written into the status.
const MIN_REPORTED_WAIT_MS: u64 = 2_000;

/// Refuses a step for what the planner does not see.
pub(crate) fn find_refusal(
    cluster: &Cluster,
    memory: &Memory,
    plan: TurnPlan<'_>,
) -> Option<Outcome> {
    if let Some(failure) = failure_before_step(&memory.failures, plan) {
        return Some(not_now(failure.cause()));
    }

    let TurnPlan { wanted, step, raw, .. } = plan;
    let mut pods = cluster.status().places.values().filter_map(|place| raw.pods.get(&place.pod));
    let is_any_deleted = pods.any(|pod| pod.metadata.deletion_timestamp.is_some());
    match step {
        Step::Found { .. } if !memory.tls.certificates.allow(&cluster.tls_stage()) => {
            Some(not_now("there are no usable certificates"))
        }
        Step::Found { .. } if taken_name_that_pods_need(&memory.problems).is_some() => {
            taken_name_that_pods_need(&memory.problems).map(not_now)
        }
        // A pod that was evicted just before the budget was closed may still answer.
        Step::Upkeep(upkeep) if upkeep.paused_member().is_some() && is_any_deleted => {
            Some(not_now("the pod of a member is being deleted"))
        }
        _ => memory.tls.certificates.refuse_restart(wanted, step, None),
    }
}

/// Whether the cluster was ready until a moment ago and now waits for something. The first call
/// for a wait records when it began. A single late answer is not worth a write of the status.
pub(crate) fn is_short_wait(
    cluster: &Cluster,
    times: &mut StateTimes,
    seen: &Observed,
    step: &Step,
) -> bool {
    let has_other_work = cluster.status().operation.is_some() && !cluster.is_ready();
    if !matches!(step, Step::Wait { .. }) || *step == Step::PAUSED || has_other_work {
        times.unreported_wait_since = None;
        return false;
    }

    let since = *times.unreported_wait_since.get_or_insert(seen.now);
    cluster.status().phase == Some(Phase::Ready) && seen.now.since(since) < MIN_REPORTED_WAIT_MS
}

/// Why the next pods of nodes would be refused.
pub(crate) fn refused_pods(memory: &Memory) -> BTreeMap<NodeName, String> {
    let refusal = |dry_run: &DryRun| {
        taken_name_that_pods_need(&memory.problems).or_else(|| dry_run.refusal.clone())
    };
    memory
        .dry_runs
        .iter()
        .filter_map(|(node, dry_run)| Some((node.clone(), refusal(dry_run)?)))
        .collect()
}
