//! Finds the members that answer, but no longer store entries (safety 7).
//!
//! | Sign | Which members show it |
//! |---|---|
//! | It applies nothing while another member is ahead | An upstream etcd, and any engine whose applying hangs |
//! | Its status says that its disk has stalled | The embedded engine |
//! | It keeps naming a leader that no quorum confirms, while another voter has none | An upstream etcd, if the disks of most members hang |
//!
//! A member is compared with the others and not with a deadline, so it is no stall if the disks of
//! all members are slow together.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::Status;
use quorate_cluster::{
    Health, MemberId, MemberList, NodeName, Observed, ObservedNode, ReadResult, Role, Timestamp,
};

/// How long a member may apply nothing although another one is ahead.
pub const STALL_MS: u64 = 4_000;
/// A member that is further behind may be waiting for a snapshot. etcd keeps 5,000 entries for its
/// followers, and the embedded engine fewer if they are large.
const MAX_LAG_ENTRIES: u64 = 1_000;
/// A member whose raft loop runs gives its leader up within two election timeouts. The third is a margin.
const ELECTIONS_TO_GIVE_UP: u64 = 3;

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

/// Since when each voter has named a leader that no quorum confirms.
///
/// etcd answers a Status call while its raft loop waits for the disk, with the leader of that time. If
/// most members do so, nothing is committed and none gets ahead. They would look healthy, and the member
/// that works would not, so a person would repair the wrong one.
#[derive(Debug, Default)]
pub(crate) struct UnconfirmedLeaders(BTreeMap<NodeName, (RaftPosition, Timestamp)>);

/// The parts of a status that change when the member's raft loop gets on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct RaftPosition {
    leader: Option<MemberId>,
    term: u64,
    applied_index: u64,
}

impl UnconfirmedLeaders {
    /// Records one observation, and marks the voters as stalled that should have given their leader up.
    pub(crate) fn mark_stalled(
        &mut self,
        nodes: &mut BTreeMap<NodeName, ObservedNode>,
        members: &ReadResult<MemberList>,
        statuses: &BTreeMap<NodeName, Status>,
        election_timeout_ms: Option<u64>,
        now: Timestamp,
    ) {
        let elections_ms = election_timeout_ms.unwrap_or(0).saturating_mul(ELECTIONS_TO_GIVE_UP);
        let earlier = std::mem::take(&mut self.0);

        for name in voters_with_unconfirmed_leader(nodes, members) {
            let Some((node, status)) = nodes.get_mut(&name).zip(statuses.get(&name)) else {
                continue;
            };
            let Status { member, leader, raft_term: term, applied_index, .. } = *status;
            let position = RaftPosition { leader, term, applied_index };
            let unchanged = earlier.get(&name).filter(|(last, _)| *last == position);
            let since = unchanged.map_or(now, |(_, since)| *since);
            self.0.insert(name, (position, since));

            if now.since(since) >= STALL_MS.max(elections_ms) {
                node.health = Health::Stalled { member, may_need_snapshot: false };
                // Without a quorum, no member's time towards a replacement runs.
                node.unhealthy_since = Some(now);
            }
        }
    }
}

/// The voters that name a leader although no quorum answers, if another voter has noticed the loss.
/// Without such a witness, all members may just be busy with one large request.
fn voters_with_unconfirmed_leader(
    nodes: &BTreeMap<NodeName, ObservedNode>,
    members: &ReadResult<MemberList>,
) -> Vec<NodeName> {
    let voters = nodes
        .iter()
        .filter(|(_, node)| matches!(node.health, Health::Answers { role: Role::Voter, .. }));
    let (with_leader, witnesses): (Vec<_>, Vec<_>) =
        voters.partition(|(_, node)| node.health.has_leader());

    if witnesses.is_empty() || !matches!(members, ReadResult::Unknown(_)) {
        return Vec::new();
    }
    with_leader.into_iter().map(|(name, _)| name.clone()).collect()
}

/// Whether a voter counts as healthy although no quorum confirms its leader. Only a later observation
/// shows whether it has stalled, or is about to notice the loss.
pub fn has_unconfirmed_leader(seen: &Observed) -> bool {
    !voters_with_unconfirmed_leader(&seen.nodes, &seen.members).is_empty()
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
    use quorate_cluster::{CallRefusal, ClusterId, DataOwner, ObservedStore, RefusalKind};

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

    /// An outage in which etcd1 names the leader etcd2, and etcd3 has none.
    struct Outage {
        history: UnconfirmedLeaders,
        members: ReadResult<MemberList>,
        statuses: BTreeMap<NodeName, Status>,
        election_timeout_ms: Option<u64>,
    }

    impl Outage {
        fn new() -> Outage {
            let witness = Status { leader: None, ..status(3, 10) };
            Outage {
                history: UnconfirmedLeaders::default(),
                members: ReadResult::Unknown("no quorum confirms the member list".to_owned()),
                statuses: BTreeMap::from([
                    ("etcd1".into(), status(1, 10)),
                    ("etcd3".into(), witness),
                ]),
                election_timeout_ms: None,
            }
        }

        fn status_of(&mut self, node: &str) -> &mut Status {
            self.statuses.get_mut(&NodeName::from(node)).expect("the node answers")
        }

        /// Observes at this time, and returns the nodes that have stalled.
        fn stalled_at(&mut self, ms: u64) -> Vec<String> {
            let now = Timestamp(ms);
            let nodes = self.statuses.iter().map(|(name, status)| {
                let Status { cluster, member, role, leader, .. } = *status;
                let has_leader = leader.is_some();
                let health =
                    Health::Answers { member, role, has_leader, caught_up: true, progress_at: now };
                (
                    name.clone(),
                    ObservedNode::external(DataOwner { cluster, member, founding: None }, health),
                )
            });
            let mut nodes = nodes.collect();

            self.history.mark_stalled(
                &mut nodes,
                &self.members,
                &self.statuses,
                self.election_timeout_ms,
                now,
            );
            let stalled = nodes.iter().filter(|(_, node)| node.health.is_stalled());
            stalled.map(|(name, _)| name.to_string()).collect()
        }
    }

    #[test]
    fn a_voter_has_stalled_if_it_keeps_an_unconfirmed_leader_for_longer_than_an_election() {
        for (election_timeout_ms, limit_ms) in
            [(None, 4_000), (Some(100), 4_000), (Some(5_000), 15_000)]
        {
            let mut outage = Outage { election_timeout_ms, ..Outage::new() };
            assert!(outage.stalled_at(0).is_empty());
            assert!(outage.stalled_at(limit_ms - 1).is_empty(), "{election_timeout_ms:?}");
            assert_eq!(outage.stalled_at(limit_ms), ["etcd1"], "{election_timeout_ms:?}");
            assert_eq!(outage.stalled_at(600_000), ["etcd1"], "{election_timeout_ms:?}");

            outage.status_of("etcd1").applied_index += 1;
            assert!(outage.stalled_at(600_001).is_empty(), "its disk is back");
        }
    }

    #[test]
    fn an_unconfirmed_leader_is_no_stall_if_something_else_explains_it() {
        type Change = fn(&mut Outage);
        let explanations: [(&str, Change); 6] = [
            ("a new term", |outage| outage.status_of("etcd1").raft_term += 1),
            ("a new leader", |outage| outage.status_of("etcd1").leader = Some(MemberId(1))),
            ("all are busy", |outage| outage.status_of("etcd3").leader = Some(MemberId(2))),
            ("only a learner has noticed", |outage| outage.status_of("etcd3").role = Role::Learner),
            ("the read is refused", |outage| {
                let refusal = CallRefusal { kind: RefusalKind::NotRoot, answer: String::new() };
                outage.members = ReadResult::Refused(refusal);
            }),
            ("the witness was away in between", |outage| {
                let witness = outage.statuses.remove_entry(&NodeName::from("etcd3"));
                outage.stalled_at(1_000);
                outage.statuses.extend(witness);
            }),
        ];

        for (what, change) in explanations {
            let mut outage = Outage::new();
            outage.stalled_at(0);
            change(&mut outage);
            assert!(outage.stalled_at(STALL_MS).is_empty(), "{what}");
        }
    }
}
