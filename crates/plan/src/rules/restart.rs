//! Starts stopped nodes from the data of their members, and stops a node whose start hangs.

use quorate_cluster::{Process, Role};

use crate::evidence::{
    blames_change, evidence, node_evidence, remediation_delay_ms, stuck_start_delay_ms,
};
use crate::peer_url::correct_listed_peer_url;
use crate::retry::{is_retry_due, step_instead_of_start};
use crate::rule_outcome::RuleOutcome;
use crate::step::{StartNode, Step, StopReason};
use crate::view::{ClusterView, NodeData};

/// Starts all stopped nodes that have the data of their listed members, in one step. A member that
/// there is evidence to replace is not started. Neither is a voter that is unwanted, or that a
/// person has asked to replace, if it can be removed instead.
pub(crate) fn start_stopped_members(view: &ClusterView<'_>) -> RuleOutcome {
    let mut nodes = Vec::new();
    let mut hold = None;
    for (member, name, node) in view.members_with_nodes() {
        let may_start = match node_evidence(view, member, node) {
            None => NodeData::of(view.observed, node) == NodeData::Holds(member.id),
            // Only another start shows whether a person has taken the change back.
            Some(evidence) => {
                blames_change(node, evidence)
                    && is_retry_due(view.observed, node, view.wanted.delays.long_retry_ms)
            }
        };
        if node.process != Process::Stopped || !may_start {
            continue;
        }
        let is_to_go = !view.is_wanted(name) || view.is_replacement_requested(member);
        if is_to_go && member.role == Role::Voter && view.can_remove(member) {
            continue;
        }
        if let Some(outcome) = correct_listed_peer_url(view, member, name) {
            match outcome {
                RuleOutcome::Act(_) => return outcome,
                RuleOutcome::Hold(step) => hold = hold.or(Some(step)),
                RuleOutcome::Pass => {}
            }
            continue;
        }
        match step_instead_of_start(&view.wanted.delays, view.observed, name, node, member.id) {
            Some(step) => hold = hold.or(Some(step)),
            None => nodes.push(StartNode { node: name.clone(), member: member.id, replaces: None }),
        }
    }
    match hold {
        _ if !nodes.is_empty() => RuleOutcome::Act(Step::Start { nodes }),
        Some(step) => RuleOutcome::Hold(step),
        None => RuleOutcome::Pass,
    }
}

/// Stops a node whose start hangs: its member is listed, and it has prepared for longer than the
/// remediation delay without progress. Reading a large amount of data is progress. Its engine does
/// not run yet, so no vote is lost. [`start_stopped_members`] then starts it again.
pub(crate) fn stop_stuck_start(view: &ClusterView<'_>) -> RuleOutcome {
    let stuck = view.members_with_nodes().find(|(m, name, node)| {
        // A member that is to be removed or replaced does not wait for its machine.
        let delay_ms = if view.is_wanted(name) && evidence(view, m).is_none() {
            stuck_start_delay_ms(view.wanted, node)
        } else {
            remediation_delay_ms(view.wanted)
        };
        node.process == Process::Preparing
            && view.has_elapsed(node.process_since, delay_ms)
            && view.can_stop(m)
    });
    stuck.map_or(RuleOutcome::Pass, |(_, name, _)| {
        RuleOutcome::Act(Step::Stop { node: name.clone(), member: None, why: StopReason::Silent })
    })
}
