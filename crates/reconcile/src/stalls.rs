//! Finds the members that answer, but no longer store entries (safety 7).
//!
//! | Sign | Which members show it |
//! |---|---|
//! | It applies nothing while another member is ahead | An upstream etcd, and any engine whose applying hangs |
//! | Its status says that its disk has stalled | The embedded engine |
//!
//! A member is compared with the others and not with a deadline, so disks that are slow together
//! are no stall.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Status;
use quorate_cluster::{Health, MemberId, NodeName, Observed, Role, Timestamp};

/// How long a member may apply nothing although another one is ahead.
pub const STALL_MS: u64 = 4_000;
/// A member that is further behind may be waiting for a snapshot. etcd keeps 5,000 entries for its
/// followers, and the embedded engine fewer if they are large.
const MAX_LAG_ENTRIES: u64 = 1_000;

/// What is remembered of the members that run. If it is lost, a stall is found again.
#[derive(Debug, Default)]
pub(crate) struct StallHistory(BTreeMap<NodeName, Progress>);

#[derive(Clone, Copy, Debug)]
struct Progress {
    member: MemberId,
    applied_index: u64,
    /// Since when another member has been ahead of that index.
    behind_since: Option<Timestamp>,
    /// Whether it was away or far behind, and has applied nothing since.
    may_need_snapshot: bool,
}

impl StallHistory {
    /// Records the answers of one observation. Returns the health of the node if it has stalled.
    pub(crate) fn assess(
        &mut self,
        node: &NodeName,
        status: Option<&Status>,
        all: &BTreeMap<NodeName, Status>,
        now: Timestamp,
    ) -> Option<Health> {
        let Some(status) = status.filter(|it| it.leader.is_some() || it.is_disk_stalled()) else {
            self.0.get_mut(node)?.may_need_snapshot = true;
            return None;
        };
        let (member, applied_index) = (status.member, status.applied_index);
        let peers = all.values().filter(|it| it.cluster == status.cluster);
        let lag = peers.map(|it| it.applied_index.saturating_sub(applied_index)).max().unwrap_or(0);
        let last = self.0.get(node).copied().filter(|it| it.member == member);
        let mut progress = last.unwrap_or(Progress {
            member,
            applied_index,
            behind_since: None,
            may_need_snapshot: true,
        });
        let has_applied = progress.applied_index != applied_index;
        if has_applied || progress.behind_since.is_none() {
            progress.applied_index = applied_index;
            progress.behind_since = (lag > 0).then_some(now);
            progress.may_need_snapshot =
                lag > MAX_LAG_ENTRIES || lag > 0 && !has_applied && progress.may_need_snapshot;
        }
        self.0.insert(node.clone(), progress);
        if status.is_disk_stalled() {
            return Some(Health::Stalled { member, may_need_snapshot: false });
        }
        let Progress { may_need_snapshot, behind_since, .. } = progress;
        // A learner usually begins with a snapshot, and has a limit of its own for that (safety 18).
        let is_joining = status.role == Role::Learner && lag > applied_index / 10;
        (now.since(behind_since?) >= STALL_MS && !is_joining)
            .then_some(Health::Stalled { member, may_need_snapshot })
    }

    /// Forgets a node whose engine does not run, or is paused on purpose.
    pub(crate) fn forget(&mut self, node: &NodeName) {
        self.0.remove(node);
    }
}

/// The nodes that count as healthy although another one is ahead, each with its applied index. Only
/// a later observation shows whether they have stalled, or were asked a moment too early.
pub fn lagging_nodes(seen: &Observed) -> BTreeSet<(NodeName, u64)> {
    let highest_index = seen.stores.values().map(|it| it.applied_index).max().unwrap_or(0);
    let votes = |node: &NodeName| {
        let health = seen.nodes.get(node).map(|it| it.health);
        matches!(health, Some(Health::Answers { role: Role::Voter, .. }))
    };
    let lagging = seen.stores.iter().filter(|it| it.1.applied_index < highest_index && votes(it.0));
    lagging.map(|(node, it)| (node.clone(), it.applied_index)).collect()
}

#[cfg(test)]
mod tests {
    use quorate_cluster::{ClusterId, ObservedStore};

    use super::*;

    fn status(id: u64, applied_index: u64) -> Status {
        Status {
            cluster: ClusterId(1),
            member: MemberId(id),
            leader: Some(MemberId(2)),
            role: Role::Voter,
            version: String::new(),
            release: None,
            db_size: 0,
            raft_term: 1,
            raft_index: 100_000,
            applied_index,
            revision: 1,
            errors: Vec::new(),
            store: ObservedStore::default(),
        }
    }

    #[test]
    fn a_member_has_stalled_if_it_applies_nothing_while_another_one_is_ahead() {
        let (mut history, node) = (StallHistory::default(), NodeName::from("etcd1"));
        let (works, stalled, may_need_snapshot) = (None, Some(false), Some(true));
        for (second, what, own, other, expected) in [
            (0, "an idle cluster", Some(10), 10, works),
            (60, "all are slow together", Some(10), 10, works),
            (61, "asked a moment too early", Some(11), 12, works),
            (70, "slow, but it gets on", Some(12), 50, works),
            (73, "a hiccup", Some(12), 60, works),
            (74, "its disk hangs", Some(12), 70, stalled),
            (200, "however far the others get", Some(12), 9_000, stalled),
            (201, "its disk is back", Some(9_000), 9_000, works),
            (202, "it is cut off", None, 9_010, works),
            (300, "it is back", Some(9_000), 9_100, works),
            (304, "the log may not reach back that far", Some(9_000), 9_200, may_need_snapshot),
            (305, "it gets on, far behind", Some(9_001), 20_000, works),
            (309, "that far behind", Some(9_001), 20_000, may_need_snapshot),
        ] {
            let all = BTreeMap::from([(NodeName::from("etcd2"), status(2, other))]);
            let own = own.map(|it| status(1, it));
            let health = history.assess(&node, own.as_ref(), &all, Timestamp(second * 1000));
            let member = MemberId(1);
            let expected = expected.map(|it| Health::Stalled { member, may_need_snapshot: it });
            assert_eq!(health, expected, "{what}");
        }
    }
}
