//! Compares the stores of the members: at a start, at an interval, and after compactions.
//!
//! Source: etcd's server/etcdserver/corrupt.go. Here all three checks make the same comparison, in
//! which the hash of a quorum of the voters counts as the right one. etcd does that only after
//! compactions, and otherwise blames the follower, or the member that starts.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate_client::peer::PeerClient;
use quorate_cluster::{MemberId, quorum};
use quorate_engine::apply::Operation;
use quorate_engine::raft::{HashAnswer, HashPage, HashRequest, RaftNode};
use quorate_engine::replica::Replica;
use quorate_io::clock::{Clock, Moment};
use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_io::proto::etcdserverpb::{AlarmRequest, AlarmType, Member};
use tokio::time::sleep;

use crate::peers::PEER_TIMEOUT;
use crate::waiting::WaitReminder;

/// The pause between two requests for a hash that is not there yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Peers may take twice as long for their hash as this member, and this much longer.
const PEER_GRACE: Duration = Duration::from_secs(5);
/// The pause before an undecided initial check is repeated.
const INITIAL_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// As in etcd, an alarm has this ID if it is unknown which member is corrupt.
const UNKNOWN_MEMBER: MemberId = MemberId(0);

/// Which corruption checks run. As in etcd, none does by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptionChecks {
    /// The feature `InitialCorruptCheck`.
    pub at_start: bool,
    /// `--corrupt-check-time`; `None` for no periodic check.
    pub interval: Option<Duration>,
    /// The feature `CompactHashCheck`.
    pub after_compaction: bool,
    /// `--compact-hash-check-time`: how often the leader looks for a new compaction.
    pub compaction_interval: Duration,
}

impl Default for CorruptionChecks {
    fn default() -> Self {
        CorruptionChecks {
            at_start: false,
            interval: None,
            after_compaction: false,
            compaction_interval: Duration::from_mins(1),
        }
    }
}

struct MemberHash {
    member: MemberId,
    is_voter: bool,
    hash: Option<u32>,
}

/// The hashes of all members for one request.
struct Comparison(Vec<MemberHash>);

impl Comparison {
    /// The members that differ from a quorum of the voters. Learners do not count for the quorum,
    /// because a new one has a copy of the leader's store.
    fn corrupt_members(&self) -> Vec<MemberId> {
        let hashes = || self.0.iter().filter_map(|it| it.hash);
        if hashes().min() == hashes().max() {
            return Vec::new();
        }
        let voters = || self.0.iter().filter(|it| it.is_voter);
        let votes = |hash| voters().filter(|it| it.hash == Some(hash)).count();
        let Some(right) = hashes().find(|it| votes(*it) >= quorum(voters().count())) else {
            return vec![UNKNOWN_MEMBER];
        };
        let differing = self.0.iter().filter(|it| it.hash.is_some_and(|hash| hash != right));
        differing.map(|it| it.member).collect()
    }

    fn is_complete(&self) -> bool {
        self.0.iter().all(|it| it.hash.is_some())
    }

    fn describe(&self) -> String {
        let describe = |it: &MemberHash| match it.hash {
            Some(hash) => format!("{} has hash {hash}", it.member),
            None => format!("{} gave no hash", it.member),
        };
        self.0.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

/// Runs the checks of one member.
pub(super) struct CorruptionChecker {
    pub(super) node: RaftNode,
    pub(super) peers: PeerClient,
    pub(super) checks: CorruptionChecks,
}

impl CorruptionChecker {
    /// Returns whether this member may serve clients. If not, it has stopped the raft node.
    pub(super) async fn check_at_start(&self) -> bool {
        if !self.checks.at_start {
            return true;
        }
        let mut reminder = WaitReminder::new();
        loop {
            if let Some(comparison) = self.compare_and_confirm().await {
                let (corrupt, hashes) = (comparison.corrupt_members(), comparison.describe());
                if corrupt.is_empty() {
                    tracing::info!("the initial corruption check found no difference: {hashes}");
                    return true;
                }
                if corrupt.contains(&self.node.member_id()) {
                    self.node.report_damage(format!(
                        "found data inconsistency with peers ({hashes}); replace this member"
                    ));
                    return false;
                }
                if corrupt != [UNKNOWN_MEMBER] {
                    tracing::error!("another member differs from the quorum: {hashes}");
                    return true;
                }
                // Ending as damaged could get the intact member replaced.
                if reminder.is_due() {
                    tracing::error!(
                        "serves no clients, because the members differ and no quorum agrees \
                         ({hashes}); start the missing members, or turn the initial check off"
                    );
                }
            }
            sleep(INITIAL_RETRY_PAUSE).await;
        }
    }

    /// Runs the other two checks whenever this member is the leader, until the future is dropped.
    pub(super) async fn check_regularly(&self) {
        join(self.check_periodically(), self.check_after_compactions()).await;
    }

    async fn check_periodically(&self) {
        let Some(interval) = self.checks.interval else { return };
        loop {
            sleep(interval).await;
            if self.is_leader() {
                self.check_and_raise_alarms("periodic").await;
            }
        }
    }

    async fn check_after_compactions(&self) {
        if !self.checks.after_compaction {
            return;
        }
        let (mut last_compacted, mut is_checked, mut intervals) = (0, true, 0_u64);
        loop {
            sleep(self.checks.compaction_interval).await;
            let compacted = self.node.read(|it| it.kv.compacted());
            if compacted != last_compacted {
                (last_compacted, is_checked, intervals) = (compacted, false, 0);
            }
            if !is_checked && self.is_leader() {
                intervals += 1;
                // While a member gives no hash, the pause doubles, because a check reads all data.
                is_checked =
                    intervals.is_power_of_two() && self.check_and_raise_alarms("compaction").await;
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.node.raft_status().leader == Some(self.node.member_id())
    }

    /// Returns whether all members were compared, and the alarms for them are active.
    async fn check_and_raise_alarms(&self, kind: &str) -> bool {
        let Some(comparison) = self.compare_and_confirm().await else { return false };
        let (corrupt, hashes) = (comparison.corrupt_members(), comparison.describe());
        if corrupt.is_empty() {
            tracing::info!("the {kind} corruption check found no difference: {hashes}");
        }
        let active = self.node.read(|it| it.alarms(AlarmType::Corrupt));
        for member in corrupt {
            if active.iter().any(|it| it.member_id == member.0) {
                continue;
            }
            tracing::error!(%member, "the {kind} corruption check raises the CORRUPT alarm: {hashes}");
            let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
            let request = AlarmRequest { action, member_id: member.0, alarm };
            if let Err(error) = self.node.propose(Operation::Alarm(request)).await {
                tracing::warn!(%error, "the CORRUPT alarm could not be activated");
                return false;
            }
        }
        comparison.is_complete()
    }

    /// Repeats a comparison that finds a difference, because a single missed answer changes who is
    /// blamed. `None` if the second result is another one.
    async fn compare_and_confirm(&self) -> Option<Comparison> {
        let first = self.compare().await;
        let corrupt = first.corrupt_members();
        (corrupt.is_empty() || self.compare().await.corrupt_members() == corrupt).then_some(first)
    }

    /// All members hash at the same time, so that a compaction rarely comes in between.
    async fn compare(&self) -> Comparison {
        let (request, deadline) = (self.node.read(HashRequest::of), OnceLock::new());
        let own_id = self.node.member_id();
        let mut others = self.node.members();
        others.retain(|it| it.id != own_id.0);
        let own = async {
            let begun = Clock.monotonic();
            let hash = loop {
                match self.node.poll_hash(request) {
                    HashAnswer::Hash(hash) => break Some(hash),
                    HashAnswer::Unavailable => break None,
                    HashAnswer::Pending => sleep(POLL_INTERVAL).await,
                }
            };
            let now = Clock.monotonic();
            deadline.get_or_init(|| now.plus(now.since(begun) + PEER_GRACE));
            MemberHash { member: own_id, is_voter: !self.node.raft_status().is_learner, hash }
        };
        let asked = join_all(others.iter().map(|it| self.wait_for_peer(it, request, &deadline)));
        let (own, mut hashes) = join(own, asked).await;
        hashes.push(own);
        Comparison(hashes)
    }

    async fn wait_for_peer(
        &self,
        peer: &Member,
        request: HashRequest,
        deadline: &OnceLock<Moment>,
    ) -> MemberHash {
        let has_time = || deadline.get().is_none_or(|it| Clock.monotonic() < *it);
        let hash = loop {
            match self.ask_peer(peer, request).await {
                HashAnswer::Hash(hash) => break Some(hash),
                HashAnswer::Pending if has_time() => sleep(POLL_INTERVAL).await,
                _ => break None,
            }
        };
        MemberHash { member: MemberId(peer.id), is_voter: !peer.is_learner, hash }
    }

    async fn ask_peer(&self, peer: &Member, request: HashRequest) -> HashAnswer {
        for url in &peer.peer_urls {
            let url = format!("{}{}", url.trim_end_matches('/'), request.path());
            if let Ok(response) = self.peers.http_get(&url, PEER_TIMEOUT).await
                && let Ok(page) = serde_json::from_slice::<HashPage>(&response.body)
                && (page.cluster, page.member.0) == (self.node.cluster_id(), peer.id)
            {
                return page.answer;
            }
        }
        HashAnswer::Unavailable
    }
}
