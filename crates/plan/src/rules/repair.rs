//! Removes members that cannot be repaired by a restart: learners without progress, members that
//! belong to no node, and lost voters. Once all voters are healthy, it also replaces voters that
//! still serve, but have lost their data or are to be replaced at a person's request.

use quorate_cluster::{
    Evidence, Exit, Health, LedgerReason, Member, NodeName, ObservedNode, Process, Role, Vote,
    quorum,
};

use crate::availability::{move_leader, wait_for_healthy_others};
use crate::evidence::{
    count_removals, counts_as_lost_at, evidence, rejection_by_peers, replacement_obstacle,
};
use crate::obstacle::{Loss, Obstacle};
use crate::rule_outcome::RuleOutcome;
use crate::step::{RemoveReason, Step, WaitReason};
use crate::view::ClusterView;

/// How many learners of a node are removed for lack of progress within 24 hours. The next one
/// without progress is left to a person.
const MAX_FAILED_LEARNERS: u64 = 2;

/// Removes learners that are unwanted, have lost their data or make no progress (safety 15, 18).
/// They do not vote, but the next member can only be added without them.
pub(crate) fn remove_failed_learners(view: &ClusterView<'_>) -> RuleOutcome {
    let learners = view.members_with_nodes().filter(|(m, ..)| m.role == Role::Learner);
    RuleOutcome::first_act_or_hold(
        learners.map(|(m, name, node)| remove_learner_if_failed(view, m, name, node)),
    )
}

fn remove_learner_if_failed(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
    node: &ObservedNode,
) -> RuleOutcome {
    let remove =
        |why| RuleOutcome::Act(Step::Remove { member: member.id, node: Some(name.clone()), why });
    if !view.is_wanted(name) {
        return remove(RemoveReason::Unwanted);
    }
    if let Some(evidence) = evidence(view, member) {
        return match replacement_obstacle(view, name, member, evidence) {
            Some(why) => RuleOutcome::Hold(Step::Blocked { why }),
            None => remove(RemoveReason::Replace(evidence)),
        };
    }
    let timeout = view.wanted.remediation.learner_timeout_seconds.saturating_mul(1000);
    let since = match node.health {
        Health::Answers { caught_up: true, member: id, .. } if id == member.id => {
            return RuleOutcome::Pass;
        }
        Health::Answers { progress_at, member: id, .. } if id == member.id => progress_at,
        _ if node.unreachable_since.is_some() => return RuleOutcome::Pass,
        Health::Answers { .. } | Health::Stalled { .. } | Health::NotAsked | Health::Silent => {
            node.unhealthy_since.unwrap_or(view.observed.now)
        }
    };
    if !view.has_elapsed(since.max(view.first_seen(member)), timeout) {
        return RuleOutcome::Pass;
    }
    give_up_learner(view, member, name, RemoveReason::NoProgress)
}

/// Removes a member that is listed as a voter, although raft has it as a learner (safety 7). It has
/// no vote to lose, but the healthy voters still have to be a quorum of those that do vote.
pub(crate) fn remove_false_voters(view: &ClusterView<'_>) -> RuleOutcome {
    let false_voters: Vec<_> = view
        .members_with_nodes()
        .filter(|(m, _, node)| m.role == Role::Voter && node.etcd.vote == Vote::Missing)
        .collect();
    let has_quorum = view.healthy_count() >= quorum(view.voters().count() - false_voters.len());
    RuleOutcome::first_act_or_hold(false_voters.into_iter().map(|(member, name, _)| {
        if has_quorum {
            give_up_learner(view, member, name, RemoveReason::NeverVotes)
        } else {
            RuleOutcome::Hold(wait_for_healthy_others(view, member))
        }
    }))
}

fn give_up_learner(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
    why: RemoveReason,
) -> RuleOutcome {
    if count_removals(view, name, member, |what| what == LedgerReason::LearnerGaveUp)
        < MAX_FAILED_LEARNERS
    {
        return RuleOutcome::Act(Step::Remove { member: member.id, node: Some(name.clone()), why });
    }
    RuleOutcome::Hold(Step::Blocked {
        why: Obstacle::LearnerStuck {
            node: name.clone(),
            learner: member.id,
            removed: MAX_FAILED_LEARNERS,
        },
    })
}

/// Removes members that belong to no node and do not start (safety 19), because each lowers the
/// number of failures that the cluster tolerates. A member that has started may be in use, so it
/// stays, and the cluster is blocked.
pub(crate) fn remove_foreign_members(view: &ClusterView<'_>) -> RuleOutcome {
    let mut foreign: Vec<_> = view.members().filter(|m| view.node_of(m).is_none()).collect();
    // A started one never counts as healthy, so it is the reason why another cannot be removed.
    foreign.sort_by_key(|m| !m.is_started());
    RuleOutcome::first_act_or_hold(
        foreign.iter().map(|m| remove_foreign_member_if_unstarted(view, m)),
    )
}

fn remove_foreign_member_if_unstarted(view: &ClusterView<'_>, member: &Member) -> RuleOutcome {
    if member.is_started() {
        let why = Obstacle::ForeignMember { member: member.id, name: member.name.clone() };
        return RuleOutcome::Hold(Step::Blocked { why });
    }
    let since = view.first_seen(member);
    if !view.has_elapsed(since, view.wanted.delays.foreign_member_start_ms) {
        let what = WaitReason::ForeignMember(member.id);
        return RuleOutcome::Hold(Step::Wait { what, since: Some(since) });
    }
    if !view.can_remove(member) {
        return RuleOutcome::Hold(wait_for_healthy_others(view, member));
    }
    RuleOutcome::Act(Step::Remove {
        member: member.id,
        node: None,
        why: RemoveReason::ForeignUnstarted,
    })
}

/// Removes a voter that does not serve and cannot be brought back, if the others are a quorum
/// without it. This comes before any member is added, because etcd accepts no new member while a
/// voter is down (safety 15, 16).
pub(crate) fn remove_lost_voters(view: &ClusterView<'_>) -> RuleOutcome {
    let mut unhealthy: Vec<_> = view
        .members_with_nodes()
        .filter(|(m, ..)| m.role == Role::Voter && !view.is_healthy(m))
        .collect();
    // Unwanted voters go first, because they need no replacement.
    unhealthy.sort_by_key(|(_, name, _)| (view.is_wanted(name), *name));
    let outcomes =
        unhealthy.into_iter().map(|(m, name, node)| remove_voter_if_lost(view, m, name, node));
    match RuleOutcome::first_act_or_hold(outcomes) {
        RuleOutcome::Pass => wait_for_silent_voter(view),
        outcome => outcome,
    }
}

fn remove_voter_if_lost(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
    node: &ObservedNode,
) -> RuleOutcome {
    // The voter may be healthy, and may even be the leader, which must transfer its leadership
    // before it is removed.
    if let Process::Unknown(why) = &node.process {
        return RuleOutcome::Hold(Step::wait_until_readable(name, why));
    }
    let found = evidence(view, member);
    let why = match found {
        _ if !view.is_wanted(name) => {
            if found.is_none() && node.process != Process::Stopped {
                return RuleOutcome::Pass;
            }
            RemoveReason::Unwanted
        }
        Some(evidence) => RemoveReason::Replace(evidence),
        None => {
            return rejection_by_peers(node)
                .map_or(RuleOutcome::Pass, |it| RuleOutcome::Hold(blocked_by_rejection(name, it)));
        }
    };
    if let RemoveReason::Replace(evidence) = why {
        if view.voters().count() == 1 {
            return RuleOutcome::Hold(blocked_as_only_voter(name, evidence));
        }
        if let Some(why) = replacement_obstacle(view, name, member, evidence) {
            return RuleOutcome::Hold(Step::Blocked { why });
        }
    }
    if !view.can_remove(member) {
        return RuleOutcome::Hold(wait_for_healthy_others(view, member));
    }
    RuleOutcome::Act(Step::Remove { member: member.id, node: Some(name.clone()), why })
}

/// Blocked because the peers of an engine reject it. It continues to run, but never becomes ready.
fn blocked_by_rejection(name: &NodeName, report: &Exit) -> Step {
    let (node, detail) = (name.clone(), report.detail.clone());
    Step::Blocked { why: Obstacle::ClusterIdMismatch { node, detail } }
}

/// Replaces a voter that still serves, because a person has asked for it or because its data
/// directory was deleted under it (safety 10). This is done one voter at a time, and only while all
/// others are healthy and no node is joining.
pub(crate) fn replace_serving_voter(view: &ClusterView<'_>) -> RuleOutcome {
    let serving = view
        .members_with_nodes()
        .filter(|(m, name, _)| m.role == Role::Voter && view.is_wanted(name) && view.is_healthy(m));
    // The leader comes last, so that its leadership is transferred to a voter that stays.
    let mut serving: Vec<_> = serving.collect();
    serving.sort_by_key(|(m, name, _)| (view.is_leader(m), *name));
    RuleOutcome::first_act_or_hold(
        serving.into_iter().map(|(m, name, _)| replace_voter_if_possible(view, m, name)),
    )
}

fn replace_voter_if_possible(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
) -> RuleOutcome {
    let Some(evidence) = evidence(view, member) else { return RuleOutcome::Pass };
    if view.voters().count() == 1 {
        return RuleOutcome::Hold(blocked_as_only_voter(name, evidence));
    }
    if let Some(why) = replacement_obstacle(view, name, member, evidence) {
        return RuleOutcome::Hold(Step::Blocked { why });
    }
    if let Some(detail) = view.observed_node(member).and_then(|it| it.engine_refusal.clone()) {
        let why = Obstacle::EngineRefused { node: name.clone(), detail };
        return RuleOutcome::Hold(Step::Blocked { why });
    }
    if let Some(blocked) = crate::rollout_gate::blocked_by_refused_pod(view, name) {
        return RuleOutcome::Hold(blocked);
    }
    if !view.has_all_wanted_voters() || !view.are_others_healthy(member) || !view.can_remove(member)
    {
        return RuleOutcome::Hold(wait_for_healthy_others(view, member));
    }
    if view.is_leader(member) {
        return move_leader(view, member);
    }
    let why = RemoveReason::Replace(evidence);
    RuleOutcome::Act(Step::Remove { member: member.id, node: Some(name.clone()), why })
}

/// Blocked because the only voter of a cluster cannot be replaced.
fn blocked_as_only_voter(name: &NodeName, evidence: Evidence) -> Step {
    let node = name.clone();
    let why = if evidence == Evidence::Requested {
        Obstacle::OnlyVoter(node)
    } else {
        Obstacle::RecoveryRequired(Loss::OnlyVoter { node, evidence })
    };
    Step::Blocked { why }
}

/// Waits for the silent or stalled voter that will count as lost next. [`remove_voter_if_lost`] has handled
/// those that count as lost already.
fn wait_for_silent_voter(view: &ClusterView<'_>) -> RuleOutcome {
    let silent = view
        .members_with_nodes()
        .filter(|(m, ..)| m.role == Role::Voter)
        .filter_map(|(m, name, n)| Some((counts_as_lost_at(view, m, n)?, name, n)));
    let Some((until, name, node)) = silent.min() else { return RuleOutcome::Pass };
    let what = if node.health.is_stalled() {
        let can_commit = !view.observed.is_stalled_below_quorum();
        WaitReason::Stall { node: name.clone(), until: can_commit.then_some(until) }
    } else {
        WaitReason::RemediationDelay { node: name.clone(), until }
    };
    let since = node.unhealthy_since.map(|it| it.max(node.process_since));
    RuleOutcome::Hold(Step::Wait { what, since })
}

/// Takes the leadership from a voter that has stalled, which a member that no longer applies entries
/// does not give up by itself. This rule comes last, so that a transfer that keeps failing delays nothing else.
pub(crate) fn relieve_stalled_leader(view: &ClusterView<'_>) -> RuleOutcome {
    let leader = view.voters().find(|it| view.is_leader(it) && view.is_stalled(it));
    leader.filter(|it| view.can_stop(it)).map_or(RuleOutcome::Pass, |it| move_leader(view, it))
}
