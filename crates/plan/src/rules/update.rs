//! Updates members that the spec keeps: restarts them with a changed configuration or to supervise
//! them again, and changes their peer URLs. One voter at a time, the leader last.

use quorate_cluster::{Member, NodeName, ObservedNode, Process, Role};

use crate::availability::{move_leader, wait_for_healthy_others};
use crate::obstacle::Obstacle;
use crate::peer_url::{
    blocked_by_taken_address, correct_listed_peer_url, has_target_url, put_target_url_into_list,
    target_url,
};
use crate::rollout_gate;
use crate::rule_outcome::RuleOutcome;
use crate::step::{Step, StopReason};
use crate::view::ClusterView;

/// Restarts one voter whose configuration has changed, or whose engine is no longer supervised.
///
/// A voter with a new peer URL is restarted only once [`change_voter_peer_url`] has put the URL
/// into the member list (safety 20). That rule comes after this one, so that one voter has moved
/// completely before the next one begins to.
pub(crate) fn restart_voter(view: &ClusterView<'_>) -> RuleOutcome {
    let due = running_voters(view).filter(|(m, name, node)| {
        view.is_wanted(name) && !node.data_gone && needs_restart(node) && has_target_url(view, m)
    });
    update_first_voter(view, due, |member, name| {
        let why = StopReason::Restart;
        Step::Stop { node: name.clone(), member: Some(member.id), why }
    })
}

/// Puts the new peer URL of one voter into the member list. [`restart_voter`] then restarts it
/// there.
pub(crate) fn change_voter_peer_url(view: &ClusterView<'_>) -> RuleOutcome {
    let mut conflict = None;
    let due: Vec<_> = running_voters(view)
        .filter(|(m, name, node)| {
            let url = target_url(view, m).filter(|_| !has_target_url(view, m));
            let Some(url) = url else { return false };
            // Without its data the voter cannot be restarted at a new URL. But if it runs at the
            // target URL already, the list can be corrected.
            if node.data_gone && node.peer_url.as_ref() != Some(url) {
                return false;
            }
            let other = view.member_at_url(url, Some(m.id));
            // The URL may become free later, if the other member moves first.
            if let Some(other) = other {
                conflict
                    .get_or_insert(RuleOutcome::Hold(blocked_by_taken_address(name, url, other)));
            }
            other.is_none()
        })
        .collect();
    match update_first_voter(view, due.into_iter(), |member, name| {
        put_target_url_into_list(view, member, name)
    }) {
        RuleOutcome::Pass => conflict.unwrap_or(RuleOutcome::Pass),
        outcome => outcome,
    }
}

/// Removes a learner whose peer URL is to change, or restarts one with its changed configuration. It
/// does not vote, so this needs no other condition.
pub(crate) fn update_learner(view: &ClusterView<'_>) -> RuleOutcome {
    let learners = view
        .members_with_nodes()
        .filter(|(m, name, _)| m.role == Role::Learner && view.is_wanted(name));
    RuleOutcome::first_act_or_hold(learners.map(|(member, name, node)| {
        if let Some(outcome) = correct_listed_peer_url(view, member, name) {
            return outcome;
        }
        if !node.outdated || !matches!(node.process, Process::Running { .. }) {
            return RuleOutcome::Pass;
        }
        let why = StopReason::Restart;
        RuleOutcome::Act(Step::Stop { node: name.clone(), member: Some(member.id), why })
    }))
}

fn running_voters<'a>(
    view: &ClusterView<'a>,
) -> impl Iterator<Item = (&'a Member, &'a NodeName, &'a ObservedNode)> {
    view.members_with_nodes().filter(|(m, _, node)| {
        m.role == Role::Voter && matches!(node.process, Process::Running { .. })
    })
}

/// Returns `step` for the first of the voters that are `due`, if the cluster can do without that
/// voter for a while. Unhealthy voters come first. The leader comes last, and its leadership is
/// transferred before.
fn update_first_voter<'a>(
    view: &ClusterView<'a>,
    due: impl Iterator<Item = (&'a Member, &'a NodeName, &'a ObservedNode)>,
    step: impl Fn(&Member, &NodeName) -> Step,
) -> RuleOutcome {
    let due =
        due.filter(|(m, name, _)| !(view.is_healthy(m) && rollout_gate::is_spared(view, name)));
    // A voter that is only out of reach still serves. One whose own change may be the cause can be rolled back.
    let due = due.filter(|(.., node)| node.unreachable_since.is_none() || node.on_trial);
    // A stalled leader may be unable to hand over, and its stop must not wait for that.
    let hands_over = |member: &Member| view.is_leader(member) && !view.is_stalled(member);
    let first = due.min_by_key(|(m, name, _)| (hands_over(m), view.is_healthy(m), *name));
    let Some((member, name, node)) = first else { return RuleOutcome::Pass };
    if let Some(detail) = node.engine_refusal.clone() {
        let why = Obstacle::EngineRefused { node: name.clone(), detail };
        return RuleOutcome::Hold(Step::Blocked { why });
    }
    // A cluster with one voter is the only exception to safety 14: it can only be updated with an
    // interruption.
    let is_only = view.voters().count() == 1;
    // While a learner joins, no healthy voter is disturbed. An unhealthy one is still updated,
    // because the promotion of the learner may wait for it, and because a change of its URL may
    // have begun before the learner was added.
    let disturbs_learner = view.has_learner() && view.is_healthy(member);
    // Two voters that a change has broken must not wait for each other when it is taken back.
    let has_failed_trial = node.on_trial && !view.is_healthy(member);
    let waits_for_others = !has_failed_trial && !view.are_others_healthy(member);
    if disturbs_learner || waits_for_others || !is_only && !view.can_stop(member) {
        return RuleOutcome::Hold(wait_until_voter_can_stop(view, member, name));
    }
    if let Some(hold) = rollout_gate::hold_back(view, name).filter(|_| view.is_healthy(member)) {
        return RuleOutcome::Hold(hold);
    }
    if hands_over(member) && !is_only {
        return move_leader(view, member);
    }
    RuleOutcome::Act(step(member, name))
}

/// Waits until a voter can be stopped. Of two healthy voters neither can ever be stopped, so this
/// is blocked until a person adds nodes.
fn wait_until_voter_can_stop(view: &ClusterView<'_>, member: &Member, name: &NodeName) -> Step {
    if (view.voters().count(), view.count_healthy_others(member)) != (2, 1) {
        return wait_for_healthy_others(view, member);
    }
    Step::Blocked { why: Obstacle::TooFewVoters(name.clone()) }
}

fn needs_restart(node: &ObservedNode) -> bool {
    match node.process {
        Process::Running { supervised } => node.outdated || !supervised,
        Process::Stopped | Process::Preparing | Process::Unknown(_) => false,
    }
}
