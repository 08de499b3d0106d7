//! The peer URL that a member is to have, and how the member list gets it (safety 20).

use quorate_cluster::{Member, NodeName, Role};

use super::obstacle::Obstacle;
use super::rule_outcome::RuleOutcome;
use super::step::{RemoveReason, Step};
use super::view::ClusterView;

/// The peer URL that a member is to have: the one in the spec, or, if its node is no longer there,
/// the one that the node was last started with. That one can differ from the list if the URL was
/// being changed.
pub(super) fn target_url<'a>(view: &ClusterView<'a>, member: &Member) -> Option<&'a String> {
    let wanted = view.wanted_node(member).map(|w| &w.peer_url);
    wanted.or_else(|| view.observed_node(member)?.peer_url.as_ref())
}

/// Whether the list has the member at its target URL and no other.
pub(super) fn has_target_url(view: &ClusterView<'_>, member: &Member) -> bool {
    target_url(view, member).is_none_or(|url| member.peer_urls.iter().eq([url]))
}

/// Puts the target URL of a member into the list, without regard to the quorum. This is for a
/// learner, and for a stopped member that is about to be started at that URL. `None` if the list
/// has the URL already.
///
/// A learner is removed instead, and is then added again with the new URL. After an update, etcd
/// before 3.5.31 and 3.6.12 would list it as a voter, although raft does not count it.
pub(super) fn correct_listed_peer_url(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
) -> Option<RuleOutcome> {
    let url = target_url(view, member).filter(|_| !has_target_url(view, member))?;
    Some(match view.member_at_url(url, Some(member.id)) {
        Some(other) => RuleOutcome::Hold(blocked_by_taken_address(name, url, other)),
        None if member.role == Role::Learner => RuleOutcome::Act(Step::Remove {
            member: member.id,
            node: Some(name.clone()),
            why: RemoveReason::LearnerMoves,
        }),
        None => RuleOutcome::Act(put_target_url_into_list(view, member, name)),
    })
}

/// Puts the target URL of a member into the list.
pub(super) fn put_target_url_into_list(
    view: &ClusterView<'_>,
    member: &Member,
    name: &NodeName,
) -> Step {
    let peer_urls = target_url(view, member).cloned().into_iter().collect();
    Step::UpdatePeerUrls { member: member.id, node: name.clone(), peer_urls }
}

/// Blocked because another member has the peer URL that a node is to have.
pub(super) fn blocked_by_taken_address(name: &NodeName, url: &str, other: &Member) -> Step {
    Step::Blocked {
        why: Obstacle::AddressTaken {
            node: name.clone(),
            peer_url: url.to_owned(),
            holder: other.id,
        },
    }
}
