//! Linearizable reads: determines the index up to which a member must have applied the log before
//! it may answer a read.
//!
//! The leader asks a quorum to confirm that it is still the leader (Raft thesis §6.4). One such
//! round serves all reads that were waiting when it began; later ones wait for the next round.
//!
//! openraft can confirm the leadership, too, but its messages wait in the queue of openraft's core:
//! once on each follower, and twice on the leader. This took most of the time of a single client's
//! read. The round here does not use openraft. It is correct for three reasons:
//!
//! - **The index is high enough.** It is the leader's commit index, and no member applies an entry
//!   that this leader has committed before that index covers it (`adapter/commit_index.rs`). What
//!   earlier leaders have committed comes before this leader's first entry, and it determines a read
//!   index only after it has applied that one. So the index covers all that any client has seen.
//! - **No other leader was elected before the read.** A later leader would have needed the votes of
//!   a quorum, and each voter writes its vote to its log before it sends it. After the read has
//!   begun, a quorum confirms that its logs contain no vote of a later term. Any two quorums have a
//!   member in common, so there was no later leader before the read.
//! - **The quorum is the right one.** It is a quorum of the applied membership, and also of the
//!   latest membership in the log if that is another one. A further change of the membership is
//!   made only once the previous one is committed, and quorums of two memberships that differ by
//!   one change have a member in common.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use quorate_io::clock::Moment;
use quorate_types::{MemberId, quorum};
use tokio::sync::{Notify, oneshot};

use crate::api_error::ApiError;
use crate::platform;
use crate::platform::locks::Mutex;
use crate::raft::adapter::codec;
use crate::raft::adapter::codec::Malformed;
use crate::raft::member::methods;
use crate::raft::node::NodeInner;

/// How many reads may wait for a round at a time.
const MAX_WAITING_READS: usize = 50_000;
/// The pause after a failed attempt to get a read index.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How long a round waits for the voters that confirmed the last one, before it also asks the rest.
/// Asking all of them at once would double the messages of each round.
const HEDGE_DELAY: Duration = Duration::from_millis(3);

/// The reads that wait for the next round.
#[derive(Debug, Default)]
pub(crate) struct ReadBarrier {
    waiting: Mutex<Vec<WaitingRead>>,
    read_added: Notify,
    /// The voters that confirmed the leadership in the last round.
    last_quorum: Mutex<Vec<u64>>,
    /// When the last successful round began. No later leader had been elected by then.
    confirmed_at: Mutex<Option<Moment>>,
}

#[derive(Debug)]
struct WaitingRead {
    index: oneshot::Sender<u64>,
    /// Whether another member has requested the index. Only the leader may answer it.
    is_remote: bool,
}

impl ReadBarrier {
    /// Waits for the next round and returns its read index.
    pub(crate) async fn read_index(&self, is_remote: bool) -> Result<u64, ApiError> {
        let (sender, index) = oneshot::channel();
        {
            let mut waiting = self.waiting.lock();
            if waiting.len() >= MAX_WAITING_READS {
                return Err(ApiError::TooManyRequests);
            }
            waiting.push(WaitingRead { index: sender, is_remote });
        }
        self.read_added.notify_one();
        index.await.map_err(|_| ApiError::LeaderChanged)
    }
}

impl NodeInner {
    /// Serves the waiting reads in rounds, for as long as the node runs.
    pub(crate) async fn serve_waiting_reads(self: Arc<Self>) {
        loop {
            let mut reads = std::mem::take(&mut *self.read_barrier.waiting.lock());
            // Removes the reads that have timed out.
            reads.retain(|it| !it.index.is_closed());
            if reads.is_empty() {
                self.read_barrier.read_added.notified().await;
                continue;
            }
            let leader = self.leader();
            if leader != Some(self.own_id()) {
                // Only the leader may answer these reads. They are dropped, which makes
                // [`ReadBarrier::read_index`] return an error.
                reads.retain(|it| !it.is_remote);
            }
            if let Some(index) = self.obtain_read_index(leader).await {
                for read in reads {
                    let _ = read.index.send(index); // the read may have timed out
                }
            } else {
                self.read_barrier.waiting.lock().append(&mut reads);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Gets a read index from the leader, or determines it if this member is the leader. `None` if
    /// this failed.
    async fn obtain_read_index(&self, leader: Option<MemberId>) -> Option<u64> {
        let leader = leader?;
        if leader == self.own_id() {
            return self.determine_read_index().await;
        }
        let answer = self.ask_leader(leader, methods::READ_INDEX, b"").await?;
        let mut answer = codec::Decoder(answer);
        let index = answer.u64().ok()?;
        self.commit_progress.set_overdue(answer.u8().is_ok_and(|it| it == 1));
        Some(index)
    }

    /// As the leader, determines the index up to which any member may have applied the log when
    /// this was called. `None` if this member is not the leader, or could not confirm that it was.
    async fn determine_read_index(&self) -> Option<u64> {
        let term = self.leader_term()?;
        let mut last_applied_term = self.shared.last_applied_term.subscribe();
        let own_term_applied = last_applied_term.wait_for(|it| *it >= term);
        tokio::time::timeout(self.options.election_timeout, own_term_applied).await.ok()?.ok()?;
        let mut index = self.network.commit_index.get();
        if platform::is_injected(platform::InjectedBug::ReadIndexBehindState) {
            index = index.max(self.shared.next_to_apply.borrow().saturating_sub(1));
        }
        (platform::is_injected(platform::InjectedBug::LeadershipNotConfirmed)
            || self.confirm_leadership(term).await)
            .then_some(index)
    }

    /// Asks the other voters for the term in which they voted last. Returns true once a quorum has
    /// not voted in a later term than `term`.
    async fn confirm_leadership(&self, term: u64) -> bool {
        let started_at = self.shared.clock.monotonic();
        let voters = self.voter_sets();
        let (own, mut confirmed_by) = (self.own_id().0, Vec::new());
        let is_quorum = |confirmed_by: &[u64]| {
            let is_quorum_of = |set: &BTreeSet<u64>| {
                confirmed_by.iter().filter(|id| set.contains(id)).count() >= quorum(set.len())
            };
            voters.iter().all(is_quorum_of)
        };
        if self.last_voted_term().is_ok_and(|it| it <= term) {
            confirmed_by.push(own);
        }
        let mut others: Vec<_> = voters.iter().flatten().filter(|id| **id != own).collect();
        others.sort_unstable();
        others.dedup();
        let last_quorum = std::mem::take(&mut *self.read_barrier.last_quorum.lock());
        let may_suffice = is_quorum(&last_quorum);
        let ask = |&id: &u64| {
            let is_delayed = may_suffice && !last_quorum.contains(&id);
            async move {
                if is_delayed {
                    tokio::time::sleep(HEDGE_DELAY).await;
                }
                (id, self.last_voted_term_of(MemberId(id)).await)
            }
        };
        let mut answers: FuturesUnordered<_> = others.into_iter().map(ask).collect();
        while !is_quorum(&confirmed_by) {
            match answers.next().await {
                Some((id, Some(voted_term))) if voted_term <= term => confirmed_by.push(id),
                Some(_) => {}
                None => return false,
            }
        }
        *self.read_barrier.last_quorum.lock() = confirmed_by;
        *self.read_barrier.confirmed_at.lock() = Some(started_at);
        true
    }

    /// Whether no later leader had been elected `max_age` before this call. A quorum is asked only
    /// if the last round is older than that.
    pub(crate) async fn was_leader_within(&self, max_age: Duration) -> bool {
        let confirmed_at = *self.read_barrier.confirmed_at.lock();
        confirmed_at.is_some_and(|at| self.shared.clock.monotonic().since(at) < max_age)
            || self.read_barrier.read_index(true).await.is_ok()
    }

    /// The sets of voters that have to confirm the leadership: a quorum of each set is needed.
    /// There is more than one set while the membership is changing.
    fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        let mut all = {
            let applied_state = self.shared.applied_state.read();
            applied_state.membership.membership().get_joint_config().clone()
        };
        let server_metrics = self.raft.server_metrics();
        let server_metrics = server_metrics.borrow_watched();
        for latest in server_metrics.membership_config.membership().get_joint_config() {
            if !all.contains(latest) {
                all.push(latest.clone());
            }
        }
        all
    }

    /// The term in which another member has voted last.
    async fn last_voted_term_of(&self, id: MemberId) -> Option<u64> {
        let network = &self.network;
        let peer = network.peers.get(id).or_else(|| network.peer(id, None))?;
        let answer =
            peer.call(methods::LAST_VOTED_TERM, b"", self.options.election_timeout).await.ok()?;
        codec::Decoder(answer).u64().ok()
    }

    /// The term in which this member has voted last. It is read from the log, so it is at least as
    /// late as every vote that this member has sent.
    pub(crate) fn last_voted_term(&self) -> Result<u64, Malformed> {
        let vote = self.log.last_vote().map(codec::decode_vote).transpose()?;
        Ok(vote.map_or(0, |it| it.leader_id.term))
    }

    /// The current term if this member is its leader.
    fn leader_term(&self) -> Option<u64> {
        let server_metrics = self.raft.server_metrics();
        let it = server_metrics.borrow_watched();
        let is_leader = it.state == ServerState::Leader && it.current_leader == Some(it.id);
        is_leader.then_some(it.vote.leader_id.term)
    }

    /// Answers another member's request for a read index. The time limit is the same as that of the
    /// caller. The caller sends a new request after it, so the old one must not wait any longer.
    pub(crate) async fn answer_read_index(&self) -> Result<Bytes, ApiError> {
        if !self.is_leader() {
            return Err(ApiError::NotLeader);
        }
        let index =
            tokio::time::timeout(self.leader_call_time_limit(), self.read_barrier.read_index(true))
                .await;
        let index = index.unwrap_or(Err(ApiError::Timeout))?;
        let mut encoder = codec::Encoder::default();
        encoder.u64(index);
        encoder.u8(self.commit_progress.is_overdue().into());
        Ok(encoder.0.freeze())
    }

    /// Returns once this member has applied everything that any member had applied before the call.
    pub(crate) async fn read_barrier(&self) -> Result<(), ApiError> {
        if self.is_stopping() {
            return Err(ApiError::Stopped);
        }
        let started_at = self.shared.clock.monotonic();
        let time_limit = self.request_time_limit();
        let index = tokio::time::timeout(time_limit, self.read_barrier.read_index(false)).await;
        let index = index.unwrap_or_else(|_| Err(self.timeout_error(started_at)))?;
        let remaining = time_limit.saturating_sub(self.shared.clock.monotonic().since(started_at));
        let applied = tokio::time::timeout(remaining, self.shared.wait_applied(index)).await;
        applied.map_err(|_| ApiError::TimeoutWaitAppliedIndex)
    }
}
