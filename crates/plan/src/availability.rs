//! What has to happen before a voter is stopped or removed: enough of the others become healthy
//! (safety 14), and one of them takes over the leadership.

use quorate_cluster::{Health, Member, ObservedNode, Process, Vote};

use super::evidence::{evidence, remediation_delay_ms};
use super::obstacle::Obstacle;
use super::rule_outcome::RuleOutcome;
use super::step::{Step, WaitReason};
use super::view::{ClusterView, NodeData};

/// Transfers the leadership from `from` to a healthy voter that has caught up, or waits until there
/// is one.
pub(super) fn move_leader(view: &ClusterView<'_>, from: &Member) -> RuleOutcome {
    let caught_up =
        |node: &ObservedNode| matches!(node.health, Health::Answers { caught_up: true, .. });
    let candidates = view
        .members_with_nodes()
        .filter(|(m, _, node)| m.id != from.id && view.is_healthy(m) && caught_up(node));
    let best = candidates.min_by_key(|(m, name, node)| {
        // A member that will itself be removed or restarted is the last choice, because the
        // leadership would have to move again.
        let will_be_removed =
            !view.is_wanted(name) || node.data_gone || view.is_replacement_requested(m);
        (will_be_removed, node.outdated, *name)
    });
    match best {
        Some((to, ..)) => RuleOutcome::Act(Step::MoveLeader { from: from.id, to: to.id }),
        None => RuleOutcome::Hold(wait_for_healthy_others(view, from)),
    }
}

/// Waits until enough of the other voters are healthy for a member to be removed or stopped.
///
/// This is a [`Step::Wait`] if one of the others may become healthy without a person. It is a
/// [`Step::Blocked`] if none will, because each unhealthy one is lost, has foreign data, or has
/// been unhealthy for longer than the remediation delay.
pub(super) fn wait_for_healthy_others(view: &ClusterView<'_>, member: &Member) -> Step {
    let others = || view.voters().filter(|m| m.id != member.id);
    let label = |m: &Member| view.node_of(m).map_or_else(|| m.id.to_string(), ToString::to_string);
    let unhealthy: Vec<_> = others().filter(|m| !view.is_healthy(m)).collect();
    let may_recover = |m: &&Member| {
        let Some(node) = view.observed_node(m).filter(|_| evidence(view, m).is_none()) else {
            return false;
        };
        match (&node.process, NodeData::of(view.observed, node)) {
            (Process::Stopped, NodeData::Foreign(_)) => false,
            (Process::Stopped, NodeData::Unknown(_)) => true,
            // A node that the spec has dropped is started only from the data of its member.
            (Process::Stopped, data) => {
                data == NodeData::Holds(m.id) || view.wanted_node(m).is_some()
            }
            _ if node.etcd.vote == Vote::Unconfirmed => true,
            _ => {
                let since = node.unhealthy_since.unwrap_or(node.process_since);
                !view.has_elapsed(since.max(node.process_since), remediation_delay_ms(view.wanted))
            }
        }
    };
    let why = Obstacle::TooFewHealthy {
        voter: label(member),
        healthy: others().count() - unhealthy.len(),
        others: others().count(),
        unhealthy: unhealthy.iter().map(|m| label(m)).collect(),
    };
    if unhealthy.is_empty() || unhealthy.iter().any(may_recover) {
        return Step::Wait { what: WaitReason::HealthyVoters(why.message()), since: None };
    }
    Step::Blocked { why }
}
