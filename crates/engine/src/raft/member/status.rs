//! Keeps the raft status of this node up to date, publishes the member's name and URLs, and notices
//! when the node has to stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_io::clock::Moment;
use quorate_types::{MemberId, quorum};

use crate::apply::{MemberAttributes, Operation};
use crate::raft::adapter::peer_logger::PeerLogger;
use crate::raft::exit::RaftExit;
use crate::raft::member::methods;
use crate::raft::node::NodeInner;
use crate::replica::RaftStatus;
use crate::ticks;
use crate::transport::RefusalKind;

/// How long a removed member keeps running after it has applied its removal. If it is the leader,
/// it still has to tell the other members and transfer the leadership (etcd's `stopWithDelay`).
/// Connections to removed members are closed after the same time.
const REMOVED_MEMBER_DELAY: Duration = Duration::from_secs(1);
/// How often to check whether the log has failed while nothing is written.
const LOG_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl NodeInner {
    /// Keeps `NodeInner::raft_status` up to date, and tracks the expiry of leases while this member
    /// is the leader.
    pub(crate) async fn track_raft_status(self: Arc<Self>) {
        let mut server_metrics = self.raft.server_metrics();
        let mut ticks = ticks::every(self.options.election_timeout / 5);
        // The first round must not wait for a tick.
        self.leader_returned.notify_one();
        let mut tracked_term = None;
        let mut quorum_acked = None;
        let mut quorum_acked_at = self.shared.clock.monotonic();
        let mut removed_since = BTreeMap::new();
        let mut peer_logger = PeerLogger::default();
        loop {
            tokio::select! {
                biased;
                changed = server_metrics.changed() => if changed.is_err() {
                    return; // openraft has stopped
                },
                () = self.leader_returned.notified() => {}
                _ = ticks.tick() => {}
            }
            let (leader, term, state, is_voter, is_only_voter) = {
                let it = server_metrics.borrow_watched();
                let is_voter = it.membership_config.voter_ids().any(|id| id == it.id);
                let is_only_voter = is_voter && it.membership_config.voter_ids().nth(1).is_none();
                let leader = it.current_leader.map(MemberId);
                (leader, it.vote.leader_id.term, it.state, is_voter, is_only_voter)
            };
            let is_leader = state == ServerState::Leader && leader == Some(self.own_id());
            let leader_term = is_leader.then_some(term);
            if leader_term != tracked_term {
                if is_leader {
                    self.shared.start_lessor();
                } else {
                    self.shared.stop_lessor();
                }
                tracked_term = leader_term;
                quorum_acked_at = self.shared.clock.monotonic();
            }
            let now = self.shared.clock.monotonic();
            let last_quorum_acked = self.raft.data_metrics().borrow_watched().last_quorum_acked;
            // A single voter is a quorum by itself, for which openraft does not update
            // `last_quorum_acked`.
            if last_quorum_acked != quorum_acked || is_only_voter {
                (quorum_acked, quorum_acked_at) = (last_quorum_acked, now);
                // A leader renews no lease before it has applied an entry of its term.
                let can_renew = *self.shared.last_applied_term.borrow() >= term;
                if can_renew && self.shared.lessor.lock().record_quorum(now) {
                    self.shared.lessor_changed.notify_one();
                }
            }
            let last_contact =
                if is_leader { Some(quorum_acked_at) } else { self.last_message_time(leader) };
            let is_recent =
                last_contact.is_some_and(|at| now.since(at) <= self.options.election_timeout);
            // A stalled member cannot persist a new term, so openraft still names the former leader.
            let is_disk_stalled = self.raft_status.borrow().is_disk_stalled;
            let heard = self.recently_heard_leader().filter(|_| is_disk_stalled);
            let leader = heard.or(leader.filter(|_| is_recent));
            let raft_status =
                RaftStatus { leader, term, is_learner: !is_voter, ..RaftStatus::default() };
            peer_logger.log_leader_change(self.own_id(), &raft_status);
            peer_logger.log_silent_members(
                self.silent_members(is_leader && is_recent),
                is_leader && is_recent,
            );
            self.raft_status.send_if_modified(|it| {
                let raft_status = RaftStatus { is_disk_stalled: it.is_disk_stalled, ..raft_status };
                let is_new = *it != raft_status;
                if it.leader != leader {
                    *self.leader_since.lock() = leader.map(|_| now);
                }
                *it = raft_status;
                is_new
            });
            self.check_commit_progress(is_leader, now);
            self.network.snapshot_cache.evict_unused(now);
            self.disconnect_removed_members(&mut removed_since, now);
        }
    }

    /// The members that have not sent this leader a message for an election timeout. Empty if this
    /// member is not the leader, or was elected less than an election timeout ago.
    fn silent_members(&self, is_leader: bool) -> BTreeSet<MemberId> {
        let leader_since = *self.leader_since.lock();
        let now = self.shared.clock.monotonic();
        if !is_leader
            || leader_since.is_none_or(|at| now.since(at) <= self.options.election_timeout)
        {
            return BTreeSet::new();
        }
        let server_metrics = self.raft.server_metrics();
        let server_metrics = server_metrics.borrow_watched();
        let all = server_metrics.membership_config.nodes().map(|(id, _)| MemberId(*id));
        all.filter(|id| !self.is_responsive(*id)).collect()
    }

    /// Closes the connections to removed members, but only after a delay. A removed member may have
    /// been the leader, and still has to answer requests that it got before.
    fn disconnect_removed_members(
        &self,
        removed_since: &mut BTreeMap<MemberId, Option<Moment>>,
        now: Moment,
    ) {
        let applied_state = self.shared.applied_state.read();
        for id in applied_state.state.removed_ids() {
            let since = removed_since.entry(id).or_insert(Some(now));
            if since.is_some_and(|it| now.since(it) >= REMOVED_MEMBER_DELAY) {
                *since = None; // the connections are closed only once
                self.network.peers.remove(id);
                self.unpublished_incarnations.lock().remove(&id);
            }
        }
    }

    /// When the last message from this leader arrived.
    pub(crate) fn last_message_time(&self, leader: Option<MemberId>) -> Option<Moment> {
        let last_message = *self.last_leader_message.lock();
        last_message.filter(|it| Some(it.0) == leader).map(|it| it.1)
    }

    /// The current status of this member.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        let mut raft_status = self.raft_status.borrow().clone();
        raft_status.applied = self.shared.next_to_apply.borrow().saturating_sub(1);
        raft_status.committed = self.commit_index().max(raft_status.applied);
        raft_status.is_commit_overdue = self.commit_progress.is_overdue();
        raft_status
    }

    /// Stops the node if openraft stops, the log fails or this member is removed.
    pub(crate) async fn watch_for_exit(self: Arc<Self>) {
        let mut removed = self.shared.is_removed.subscribe();
        let mut last_refusal = self.network.peers.last_refusal();
        let mut server_metrics = self.raft.server_metrics();
        let metrics = self.raft.metrics();
        let mut has_openraft_stopped = false;
        let mut data_refused_by = BTreeSet::new();
        let mut log_checks = ticks::every(LOG_CHECK_INTERVAL);
        loop {
            if let Some(failure) = self.log.failure() {
                if !self.is_stopping() {
                    self.shared.exit.report(RaftExit::from(&failure));
                }
                return;
            }
            let running = metrics.borrow_watched().running_state.clone();
            if let Err(error) = running {
                if !self.is_stopping() {
                    self.shared.exit.report(RaftExit::Fatal(format!("raft has stopped: {error}")));
                }
                return;
            }
            if has_openraft_stopped {
                // openraft reports a reason unless it panics. The node has to stop in that case,
                // too. Otherwise it would seem to be running, and others would wait for it.
                if !self.is_stopping() {
                    let why = "raft has stopped without giving a reason: it panicked".to_owned();
                    self.shared.exit.report(RaftExit::Fatal(why));
                }
                return;
            }
            let refusal = last_refusal.borrow_and_update().clone();
            if let Some((by, refusal)) = refusal {
                match refusal.kind {
                    // That member knows that the removal is committed. This member can no longer
                    // receive it through the log.
                    RefusalKind::Removed => self.shared.exit.report(RaftExit::Removed),
                    RefusalKind::WrongIncarnation if by != self.own_id() => {
                        data_refused_by.insert(by);
                        if self.is_data_stale(&data_refused_by) {
                            self.shared.exit.report(RaftExit::StaleData(refusal.detail));
                        }
                    }
                    _ => {}
                }
            }
            if *removed.borrow_and_update() {
                let leadership_transferred = async {
                    while self.is_leader() {
                        self.wait_before_retry().await;
                    }
                };
                let _ = tokio::time::timeout(REMOVED_MEMBER_DELAY, leadership_transferred).await;
                self.shared.exit.report(RaftExit::Removed);
                return;
            }
            tokio::select! {
                biased;
                _ = removed.changed() => {}
                _ = last_refusal.changed() => {}
                // This channel closes when openraft stops. The loop does not wait for changes of
                // `self.raft.metrics()`, because these come far more often.
                changed = server_metrics.changed() => has_openraft_stopped = changed.is_err(),
                // Makes the loop check whether the log has failed, even if nothing else happens.
                _ = log_checks.tick() => {}
            }
        }
    }

    /// Whether this member's data is stale, given that these peers know the member by other data.
    ///
    /// If the cluster has committed this incarnation, such a peer has the data of another cluster
    /// with the same IDs, as from an earlier founding. Only the side without a quorum ends then.
    fn is_data_stale(&self, refused_by: &BTreeSet<MemberId>) -> bool {
        let state = &self.shared.applied_state.read().state;
        let committed = state.member(self.own_id()).and_then(|it| it.incarnation);
        let voters = || state.members().filter(|it| it.voter);
        committed != Some(self.shared.ids.incarnation)
            || voters().filter(|it| refused_by.contains(&it.id)).count() >= quorum(voters().count())
    }

    /// Publishes this member's name, client URLs and incarnation to the cluster, unless they are
    /// published already.
    pub(crate) async fn publish_attributes(self: Arc<Self>, attributes: MemberAttributes) {
        let is_known = || {
            let applied_state = self.shared.applied_state.read();
            applied_state.state.member(self.own_id()).is_some_and(|it| {
                it.name == attributes.name
                    && it.client_urls == attributes.client_urls
                    && it.incarnation.is_some_and(|it| it.0 == attributes.incarnation)
            })
        };
        while !is_known() {
            let operation = Operation::Publish(attributes.clone());
            let is_member = self.shared.applied_state.read().state.member(self.own_id()).is_some();
            if self.leader().is_some()
                && is_member
                && let Err(error) = self.propose(&operation).await
            {
                tracing::debug!(%error, "the member could not publish itself");
            }
            if !is_known() {
                self.wait_before_retry().await;
            }
        }
        self.shared.is_published.send_replace(true);
    }

    /// Returns once the cluster has this member's current name, client URLs and incarnation.
    pub(crate) async fn wait_published(&self) {
        let mut is_published = self.shared.is_published.subscribe();
        // This cannot fail: the sender lives as long as `self`.
        let _ = is_published.wait_for(|it| *it).await;
    }

    /// Makes the first election faster after the whole cluster was started, when there is no leader
    /// and every member would first wait before it campaigns. The voter with the lowest ID
    /// campaigns as soon as it can reach a quorum. Its campaign begins with a pre-vote, so it does
    /// not disturb a leader if there is one.
    pub(crate) async fn campaign_early(self: Arc<Self>) {
        let voters: Vec<_> = {
            let server_metrics = self.raft.server_metrics();
            let server_metrics = server_metrics.borrow_watched();
            server_metrics.membership_config.voter_ids().map(MemberId).collect()
        };
        if voters.iter().min() != Some(&self.own_id()) {
            return;
        }
        let others: Vec<_> = voters.iter().copied().filter(|id| *id != self.own_id()).collect();
        let deadline = self.shared.clock.monotonic().plus(self.options.election_timeout);
        loop {
            let mut pings: FuturesUnordered<_> =
                others.iter().map(|id| self.answers_ping(*id)).collect();
            let mut reachable = 1;
            while reachable < quorum(voters.len())
                && let Some(answered) = pings.next().await
            {
                reachable += usize::from(answered);
            }
            drop(pings);
            if self.leader().is_some() || self.shared.clock.monotonic() >= deadline {
                return;
            }
            if reachable >= quorum(voters.len()) {
                let _ = self.raft.trigger().elect(voters.len() > 1).await;
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Whether another member answers, which may just be starting as well. The time limit is
    /// several heartbeat intervals, because a connection has to be established first, and the
    /// network may be slow.
    async fn answers_ping(&self, id: MemberId) -> bool {
        let Some(peer) = self.network.peer(id, self.member_info(id).as_ref()) else { return false };
        peer.retry_now();
        peer.call(methods::PING, b"", self.options.election_timeout * 2 / 5).await.is_ok()
    }

    /// The information about a member in the last membership of this member's log, whether
    /// committed or not.
    pub(crate) fn member_info(
        &self,
        id: MemberId,
    ) -> Option<crate::raft::adapter::types::MemberInfo> {
        self.raft.server_metrics().borrow_watched().membership_config.get_node(&id.0).cloned()
    }
}
