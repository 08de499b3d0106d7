//! Decides whether there is evidence that a member has to be replaced, and whether that is
//! permitted without a person (safety 9-12).

use quorate_cluster::{
    Evidence, Exit, ExitKind, Health, LedgerEntry, LedgerReason, Member, NodeName, Observed,
    ObservedNode, Process, Role, Timestamp, Wanted,
};

use super::obstacle::{MemberLoss, Obstacle};
use super::view::{ClusterView, NodeData, stamped_member};

/// If the logs of two nodes are damaged within this time, the cause is probably a bad binary and
/// not two bad disks. If two volumes are deleted within this time, somebody is probably deleting
/// all of them.
const COMMON_CAUSE_WINDOW_MS: u64 = 10 * 60 * 1000;
/// Ledger entries that are older than this do not count towards the limits on replacements.
const LEDGER_WINDOW_MS: u64 = 24 * 60 * 60 * 1000;
/// How long a pod may wait for a machine before it is made anew. The scheduler keeps trying, so a new
/// pod helps only if an admission webhook would now give it other constraints.
const MACHINE_WAIT_MS: u64 = 30 * 60 * 1000;

/// All nodes for which there is evidence that their members have to be replaced, each with the
/// evidence. Only tests call this; the rules use [`evidence`].
pub fn nodes_with_evidence(wanted: &Wanted, observed: &Observed) -> Vec<(NodeName, Evidence)> {
    let Some(list) = observed.members.known() else { return Vec::new() };
    let view = ClusterView::new(wanted, observed, list);
    let nodes = view.members_with_nodes();
    nodes.filter_map(|(m, name, _)| Some((name.clone(), evidence(&view, m)?))).collect()
}

/// The evidence to replace a member: the state of its node, a person's request, or silence for
/// longer than the remediation delay.
pub(super) fn evidence(view: &ClusterView<'_>, member: &Member) -> Option<Evidence> {
    let node = view.observed_node(member)?;
    node_evidence(view, member, node)
        .or_else(|| {
            view.observed
                .upkeep
                .hashes
                .corrupt
                .contains(&member.id)
                .then_some(Evidence::DataDamaged)
        })
        .or_else(|| view.is_replacement_requested(member).then_some(Evidence::Requested))
        .or_else(|| is_silent_too_long(view, member, node).then_some(Evidence::Silent))
}

/// The evidence that follows from the state of the node alone.
pub(super) fn node_evidence(
    view: &ClusterView<'_>,
    member: &Member,
    node: &ObservedNode,
) -> Option<Evidence> {
    match &node.process {
        // A restart would end a healthy voter that cannot start again. So the member is replaced
        // while it still serves.
        Process::Running { .. } => node.data_gone.then_some(Evidence::DataGone),
        Process::Stopped => stopped_node_evidence(view, member, node),
        Process::Preparing | Process::Unknown(_) => None,
    }
}

fn stopped_node_evidence(
    view: &ClusterView<'_>,
    member: &Member,
    node: &ObservedNode,
) -> Option<Evidence> {
    let exit = node.exit.as_ref().filter(|e| e.member == Some(member.id)).map(|e| e.kind);
    let has_run = has_run(view, member, node);
    match NodeData::of(view.observed, node) {
        // The IDs in the log can be readable although the engine has found the data damaged. Any
        // other reason that the last process gave for its end is out of date: the data was read
        // again since, and belongs to this member, and the member is still in the list.
        NodeData::Holds(id) if id == member.id => {
            (exit == Some(ExitKind::DataDamaged)).then_some(Evidence::DataDamaged)
        }
        NodeData::Damaged(id) if id == member.id => Some(Evidence::DataDamaged),
        NodeData::Empty if has_run || exit == Some(ExitKind::DataLost) => Some(Evidence::DataLost),
        NodeData::Holds(id) | NodeData::Stale(id) | NodeData::Damaged(id) => {
            // If the data belongs to another listed member, the data of the two was probably mixed
            // up, which only a person can correct.
            (has_run && (id == member.id || !view.is_listed(id))).then_some(Evidence::StaleData)
        }
        NodeData::Empty | NodeData::Foreign(_) | NodeData::Unknown(_) => None,
    }
}

/// Whether the member has run, so that it must have had data. The list shows a founding member as
/// started from the beginning, and an added one once it has run. But a voter that a person added
/// can run, and vote, before the list shows it as started. For it, the stamp or the record of its
/// start counts.
fn has_run(view: &ClusterView<'_>, member: &Member, node: &ObservedNode) -> bool {
    let was_started_here = stamped_member(view.observed, node) == Some(member.id)
        || view.observed.record.adopted.contains(&member.id);
    member.is_started() || member.role == Role::Voter && was_started_here
}

/// Whether a running voter has not answered, has known no leader or has been stalled, for longer than
/// the remediation delay. Learners have a longer delay of their own (safety 18).
fn is_silent_too_long(view: &ClusterView<'_>, member: &Member, node: &ObservedNode) -> bool {
    member.role == Role::Voter
        && rejection_by_peers(node).is_none()
        && counts_as_lost_at(view, member, node).is_some_and(|at| view.observed.now >= at)
}

/// The report of a running engine that its peers reject it as a member of another cluster, so that
/// it can never serve. This is no evidence (safety 9): the addresses may be wrong or the data, and
/// only a person can find out which.
pub(super) fn rejection_by_peers(node: &ObservedNode) -> Option<&Exit> {
    let runs = matches!(node.process, Process::Running { .. });
    node.exit.as_ref().filter(|e| runs && e.kind == ExitKind::ClusterIdMismatch)
}

/// The time at which a running voter that is not healthy counts as lost; `None` if it is healthy,
/// does not run, is paused on purpose, or is only out of our reach. The time before the start of its
/// present process does not count.
pub(super) fn counts_as_lost_at(
    view: &ClusterView<'_>,
    member: &Member,
    node: &ObservedNode,
) -> Option<Timestamp> {
    let is_paused = view.observed.upkeep.paused().any(|it| Some(it) == view.node_of(member));
    if is_paused || node.unreachable_since.is_some() {
        return None;
    }
    let runs = matches!(node.process, Process::Running { .. });
    let since = node.unhealthy_since.filter(|_| runs && !view.is_healthy(member))?;
    let since = since.max(node.process_since);
    let mut delay = remediation_delay_ms(view.wanted);
    // A successor would need the same snapshot, so the voter gets as much time for it as a learner.
    if matches!(node.health, Health::Stalled { may_need_snapshot: true, .. }) {
        delay = delay.max(view.wanted.remediation.learner_timeout_seconds.saturating_mul(1000));
    }
    Some(Timestamp(since.0.saturating_add(delay)))
}

/// How long a running voter may be silent before it counts as lost.
pub(super) fn remediation_delay_ms(wanted: &Wanted) -> u64 {
    wanted.remediation.unhealthy_seconds.saturating_mul(1000)
}

/// How long a node may prepare without progress before it is started anew.
pub(super) fn stuck_start_delay_ms(wanted: &Wanted, node: &ObservedNode) -> u64 {
    remediation_delay_ms(wanted).max(if node.awaits_machine { MACHINE_WAIT_MS } else { 0 })
}

/// Whether this is evidence against a node's last change, and not against its data (safety 43).
/// Data that is missing, or is another member's, is so with any binary.
pub(super) fn blames_change(node: &ObservedNode, evidence: Evidence) -> bool {
    node.on_trial && matches!(evidence, Evidence::DataDamaged | Evidence::Silent)
}

/// What prevents the replacement of a member without a person, even if the others are a quorum.
/// `None` if the replacement is permitted or a person has asked for it.
pub(super) fn replacement_obstacle(
    view: &ClusterView<'_>,
    node: &NodeName,
    member: &Member,
    evidence: Evidence,
) -> Option<Obstacle> {
    if view.is_replacement_requested(member) {
        return None;
    }
    if let Some(observed) = view.observed_node(member).filter(|it| blames_change(it, evidence)) {
        let detail = match &observed.exit {
            Some(exit) => exit.detail.clone(),
            None if observed.health.is_stalled() => "it has stalled".to_owned(),
            None if evidence == Evidence::Silent => "it is silent, or has no leader".to_owned(),
            None => "its log cannot be read".to_owned(),
        };
        return Some(Obstacle::ChangeFailed { node: node.clone(), detail });
    }
    let limits = &view.wanted.remediation;
    let node = node.clone();
    if !limits.enabled {
        let cause = MemberLoss::Evidence(evidence);
        return Some(Obstacle::RemediationDisabled { node, cause });
    }
    let is_replacement = |what| matches!(what, LedgerReason::Replaced(_));
    let times = count_removals(view, &node, member, is_replacement);
    if times >= limits.max_replacements_per_day {
        return Some(Obstacle::TooManyReplacements { node, times, evidence });
    }
    let is_loss = matches!(evidence, Evidence::DataGone | Evidence::DataLost);
    if let Some(volumes) = recently_deleted_volumes(view).filter(|_| is_loss) {
        return Some(Obstacle::VolumesDeleted { node, volumes });
    }
    let other = other_damaged_node(view, &node).filter(|_| evidence == Evidence::DataDamaged)?;
    Some(Obstacle::DamageTwice { node, other: other.clone() })
}

/// The names of volumes that were deleted while members used them, if there were several within
/// [`COMMON_CAUSE_WINDOW_MS`]. Whoever deletes them will probably delete more, so each member that
/// is replaced because of it could be another copy of the data lost.
fn recently_deleted_volumes(view: &ClusterView<'_>) -> Option<Vec<String>> {
    let is_recent = |at: &Timestamp| !view.has_elapsed(*at, COMMON_CAUSE_WINDOW_MS);
    let volumes = view.observed.record.deleted_volumes.iter().filter(|(_, at)| is_recent(at));
    let names: Vec<_> = volumes.map(|(name, _)| name.clone()).collect();
    (names.len() > 1).then_some(names)
}

/// Another node whose log was found damaged within [`COMMON_CAUSE_WINDOW_MS`] of this node's.
fn other_damaged_node<'a>(view: &ClusterView<'a>, node: &NodeName) -> Option<&'a NodeName> {
    let found_at = |name: &NodeName| {
        let exit = view.observed.nodes.get(name)?.exit.as_ref()?;
        (exit.kind == ExitKind::DataDamaged).then_some(exit.at)
    };
    let here = found_at(node).unwrap_or(view.observed.now);
    let is_near = |at: Timestamp| here.since(at).max(at.since(here)) <= COMMON_CAUSE_WINDOW_MS;
    let replaced = recent_ledger_entries(view, node)
        .filter(|e| e.what == LedgerReason::Replaced(Evidence::DataDamaged) && is_near(e.at))
        .map(|e| &e.node);
    let present = view.members_with_nodes().filter(|(m, name, node)| {
        node_evidence(view, m, node) == Some(Evidence::DataDamaged)
            && is_near(found_at(name).unwrap_or(view.observed.now))
    });
    replaced.chain(present.map(|(_, name, _)| name)).find(|other| *other != node)
}

/// How many members of this node were removed in the last 24 hours for a reason that `counts`.
/// Removals before a person's last request to replace the node's member are not counted. Neither is
/// the present member, because its ledger entry is written before its removal succeeds.
pub(super) fn count_removals(
    view: &ClusterView<'_>,
    node: &NodeName,
    member: &Member,
    counts: impl Fn(LedgerReason) -> bool,
) -> u64 {
    let own = |e: &&LedgerEntry| e.node == *node && e.member != member.id && counts(e.what);
    recent_ledger_entries(view, node).filter(own).map(|_| 1).sum()
}

/// The ledger entries of the last 24 hours, but none from before a person's last request to replace
/// the member of `node`.
fn recent_ledger_entries<'a>(
    view: &ClusterView<'a>,
    node: &NodeName,
) -> impl Iterator<Item = &'a LedgerEntry> {
    let reset = view.observed.record.requests.get(node).map(|r| r.at);
    let now = view.observed.now;
    view.observed.record.ledger.iter().filter(move |e| {
        now.since(e.at) <= LEDGER_WINDOW_MS && reset.is_none_or(|reset| e.at >= reset)
    })
}
