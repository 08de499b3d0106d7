//! Notices that this member's disk has stalled while the others are a working quorum.
//!
//! Raft needs no help with that: the others commit without this member. But its clients do. It
//! answers its connections, so they stay, and their writes and reads time out.
//!
//! A long wait for the disk proves nothing by itself, because all disks may be as slow, and there
//! is then no better member to go to. So after an election timeout in one wait, this member has the
//! leader commit a few entries that change nothing. If that is quick, and the same wait still lasts,
//! the cluster works without this disk. A leader then hands over, and a follower is *stalled*
//! ([`RaftStatus::is_disk_stalled`](crate::replica::RaftStatus::is_disk_stalled)). So a member is
//! stalled only after another one has shown that it can serve. The probes are ordinary proposals.
//!
//! A read that hangs is such a wait, too. The probes read nothing, so a leader refuses them while its
//! own disk is in doubt. Otherwise all members would send their clients away if all reads hung.
//!
//! None of this uses openraft's core on a follower, because the core itself may wait for the disk.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::impls::ProgressResponder;
use quorate_io::clock::Moment;
use quorate_io::proto::etcdserverpb::AlarmRequest;
use quorate_types::MemberId;

use crate::apply::{Command, Operation, ProposalId};
use crate::platform::{self, InjectedBug};
use crate::raft::adapter::types::LogCommand;
use crate::raft::member::methods;
use crate::raft::member::propose::ProposalOutcome;
use crate::raft::node::NodeInner;
use crate::ticks;

/// How many probes in a row have to be quick. They are half an election timeout apart, so a disk
/// that returns a moment after the others is not taken for stalled.
const PROBES: u32 = 3;
/// A probe is quick if this member has already waited this many times as long for its disk.
const MIN_SPEED_RATIO: u32 = 3;
/// For how many election timeouts the disk has to keep up before clients are served again. It does
/// not grow with each stall, because disks that stall in turn would then all be on probation at once.
const PROBATION: u32 = 3;
/// The election timeouts between two handovers. If the checkpoints of all members hang, their logs
/// still commit, and each leader in turn takes itself for the slow one.
const HANDOVER_PAUSE: u32 = 10;
/// After this long in one wait, raft gets no more requests. They would queue up in memory for as
/// long as the disk hangs, and their senders give up after this time anyway.
const MAX_WAIT_WITH_REQUESTS: Duration = Duration::from_secs(10);

/// What is known about the present stall.
#[derive(Clone, Copy, Debug)]
struct Stall {
    /// The beginning of the last wait during which the others have committed, which identifies it.
    wait: Moment,
    /// When that wait was last seen to go on.
    seen_at: Moment,
}

impl NodeInner {
    /// Decides whether the disk is stalled, for as long as the node runs.
    pub(crate) async fn watch_for_stalls(self: Arc<Self>) {
        if platform::is_injected(InjectedBug::StallIgnored) {
            return;
        }
        let timeout = self.options.election_timeout;
        let mut last_handover = None;
        loop {
            let mut stall = None;
            while stall.is_none() {
                stall = self.check_disk(None, &mut last_handover).await;
            }
            self.raft_status.send_modify(|it| it.is_disk_stalled = true);
            tracing::error!(
                waited_ms = self.disk_wait().as_millis(),
                "the disk has stalled and the others are a working quorum; clients are sent away"
            );
            while let Some(last) = stall {
                stall = self.check_disk(stall, &mut last_handover).await;
                if stall.is_none() {
                    let is_over = self.age(last.seen_at) >= timeout * PROBATION
                        && self.can_serve_again().await;
                    stall = (!is_over).then_some(last);
                }
            }
            self.raft_status.send_modify(|it| it.is_disk_stalled = false);
            tracing::info!("the disk keeps up again; clients are served");
        }
    }

    /// Looks at the disk after a pause. Returns the stall if one is found, or if `known` goes on.
    async fn check_disk(
        &self,
        known: Option<Stall>,
        last_handover: &mut Option<Moment>,
    ) -> Option<Stall> {
        let timeout = self.options.election_timeout;
        ticks::every(timeout / 5).tick().await;
        let wait = self.disk_wait_start().filter(|it| self.age(*it) >= timeout)?;
        let is_known = known.is_some_and(|it| it.wait == wait);
        // A member whose log works can be elected although its checkpoint hangs.
        let needs_probes = !is_known || self.acting_leader() == Some(self.own_id());
        let is_confirmed = needs_probes && self.others_serve_during(wait, last_handover).await;
        (is_known || is_confirmed).then(|| Stall { wait, seen_at: self.shared.clock.monotonic() })
    }

    /// Whether another member leads and applies new entries while this wait lasts. Hands over the
    /// leadership if nothing else is missing for that.
    async fn others_serve_during(&self, wait: Moment, last_handover: &mut Option<Moment>) -> bool {
        let timeout = self.options.election_timeout;
        let mut leader = self.probe_during(wait).await;
        for _ in 1..PROBES {
            if leader.is_none() {
                return false;
            }
            tokio::time::sleep(timeout / 2).await;
            leader = self.probe_during(wait).await;
        }
        if leader == Some(self.own_id())
            && last_handover.is_none_or(|at| self.age(at) >= timeout * HANDOVER_PAUSE)
        {
            *last_handover = Some(self.shared.clock.monotonic());
            self.hand_over().await;
            // A new leader refuses entries until a quorum has answered its first message.
            for _ in 0..PROBES {
                leader = self.probe_during(wait).await;
                if leader.is_some() {
                    break;
                }
                tokio::time::sleep(self.options.heartbeat_interval).await;
            }
        }
        leader.is_some_and(|it| it != self.own_id())
    }

    /// Has an entry committed. Returns the leader if that was quick, and the wait has outlasted it.
    async fn probe_during(&self, wait: Moment) -> Option<MemberId> {
        let goes_on = || self.disk_wait_start() == Some(wait);
        let leader = self.acting_leader().filter(|_| goes_on())?;
        let limit = self.leader_call_time_limit().min(self.age(wait) / MIN_SPEED_RATIO);
        // This lists the alarms. No caller waits for the result, so the proposal ID is empty.
        let probe = Command::new(ProposalId::default(), &Operation::Alarm(AlarmRequest::default()));
        let commit = async {
            if leader == self.own_id() {
                // This member cannot apply the entry if its checkpoint or a read hangs.
                let (responder, committed, _applied) = ProgressResponder::new();
                self.raft.client_write_ff(LogCommand(probe), Some(responder)).await.ok()?;
                return committed.await.ok().map(drop);
            }
            let peer = self.network.peer(leader, None)?;
            let answer = peer.forward(methods::PROPOSE, probe.as_bytes(), limit).await.ok()?;
            (ProposalOutcome::decode(&answer) == ProposalOutcome::Applied).then_some(())
        };
        tokio::time::timeout(limit, commit).await.ok()??;
        goes_on().then_some(leader)
    }

    /// Transfers the leadership to the voter that has the most of the log, and waits for its first
    /// message.
    async fn hand_over(&self) {
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let others = membership.voter_ids().map(MemberId).filter(|it| *it != self.own_id());
        let responsive = others.filter(|it| self.is_responsive(*it));
        let Some(to) = responsive.max_by_key(|it| self.replication_progress(*it).1) else { return };
        tracing::warn!(member = %to, "the disk does not keep up; handing over the leadership");
        let transfer = async {
            let _ = self.raft.trigger().transfer_leader(to.0).await;
            while self.acting_leader().is_none_or(|it| it == self.own_id()) {
                self.wait_before_retry().await;
            }
        };
        // After a failed transfer the others elect a leader, because the heartbeats have ended.
        let _ = tokio::time::timeout(self.leader_call_time_limit(), transfer).await;
    }

    /// Whether clients have no reason to prefer another member: this one has applied what is
    /// committed, or the cluster has no leader.
    async fn can_serve_again(&self) -> bool {
        let barrier = tokio::time::timeout(self.leader_call_time_limit(), self.read_barrier());
        barrier.await == Ok(Ok(())) || self.acting_leader().is_none()
    }

    /// The member that acts as the leader now. openraft learns of it only once its vote is on disk.
    fn acting_leader(&self) -> Option<MemberId> {
        self.recently_heard_leader().or_else(|| self.raft_status.borrow().leader)
    }

    /// The member that has last sent a message as the leader, if that was within an election timeout.
    pub(crate) fn recently_heard_leader(&self) -> Option<MemberId> {
        let last_message = *self.last_leader_message.lock();
        last_message.filter(|it| self.age(it.1) <= self.options.election_timeout).map(|it| it.0)
    }

    /// Since when the log has been in one write, or applying has been held up. A slow
    /// checkpoint alone does not count, because no client waits for it until its backlog is full.
    fn raft_wait_start(&self) -> Option<Moment> {
        self.log.writing_since().into_iter().chain(self.shared.apply_wait.start()).min()
    }

    fn read_wait_start(&self) -> Option<Moment> {
        self.log.reading_since().into_iter().chain(self.checkpointer.reading_since()).min()
    }

    fn disk_wait_start(&self) -> Option<Moment> {
        self.raft_wait_start().into_iter().chain(self.read_wait_start()).min()
    }

    /// Whether a command is another member's probe, whose success would wrongly show that this one serves.
    pub(super) fn refuses_probe(&self, command: &Command) -> bool {
        let is_long = |wait| self.age(wait) >= self.options.election_timeout / 2;
        command.proposal_id() == ProposalId::default()
            && self.read_wait_start().is_some_and(is_long)
    }

    /// How long the present wait for the disk has lasted; zero if there is none.
    pub(crate) fn disk_wait(&self) -> Duration {
        self.disk_wait_start().map_or(Duration::ZERO, |it| self.age(it))
    }

    /// Whether requests have to be kept from raft, because the disk has hung for too long.
    pub(crate) fn is_disk_overdue(&self) -> bool {
        self.raft_wait_start().is_some_and(|it| self.age(it) >= MAX_WAIT_WITH_REQUESTS)
            && !platform::is_injected(InjectedBug::StallIgnored)
    }

    fn age(&self, moment: Moment) -> Duration {
        self.shared.clock.monotonic().since(moment)
    }
}
