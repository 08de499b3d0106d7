//! A running raft node: its parts, and how it is stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use quorate_io::clock::Moment;
use quorate_types::{Incarnation, MemberId};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};

use super::adapter::network::PeerNetwork;
use super::adapter::state_machine::Raft;
use super::applied_state::RaftShared;
use super::config::RaftOptions;
use super::exit::RaftExit;
use super::member::commit_progress::CommitProgress;
use super::member::election::ElectionTimer;
use super::member::read_barrier::ReadBarrier;
use super::snapshot::checkpointer::Checkpointer;
use super::snapshot::incoming::SnapshotReceiver;
use super::store_hash::StoreHashes;
use crate::log::Log;
use crate::platform::locks::Mutex;
use crate::replica::RaftStatus;
use crate::transport::RefusalKind;

/// A member that has called this one, which does not know it.
#[derive(Clone, Copy, Debug)]
pub struct UnknownCaller {
    /// Its ID.
    pub id: MemberId,
    /// The member that it expects at this address.
    pub to: MemberId,
    /// Whether its cluster has another ID. Such a caller is reported only if it expects this member, or
    /// knows that the member which it expects has had data.
    pub is_of_other_cluster: bool,
    /// Whether it wants to send entries, as only a leader does.
    pub is_leader: bool,
}

/// A running raft node. Clones refer to the same node. When the last clone is dropped, the node
/// stops at once, as if its process had been killed; use [`RaftNode::shutdown`] for an orderly
/// stop.
#[derive(Clone)]
pub struct RaftNode {
    pub(super) inner: Arc<NodeInner>,
    pub(super) tasks: Arc<NodeTasks>,
}

/// The parts of a running raft node.
pub(super) struct NodeInner {
    pub(super) shared: Arc<RaftShared>,
    pub(super) checkpointer: Arc<Checkpointer>,
    pub(super) network: PeerNetwork,
    pub(super) raft: Raft,
    pub(super) log: Log,
    pub(super) snapshot_receiver: SnapshotReceiver,
    pub(super) store_hashes: StoreHashes,
    pub(super) options: RaftOptions,
    pub(super) raft_status: watch::Sender<RaftStatus>,
    pub(super) read_barrier: ReadBarrier,
    pub(super) commit_progress: CommitProgress,
    pub(super) election_timer: Arc<ElectionTimer>,
    /// Allows only one membership change at a time.
    pub(super) membership_change_lock: tokio::sync::Mutex<()>,
    /// Which member last sent a message as the leader, and when.
    pub(super) last_leader_message: Mutex<Option<(MemberId, Moment)>>,
    /// Notified if a leader sends a message while `raft_status` names none.
    pub(super) leader_returned: tokio::sync::Notify,
    /// Since when the current leader is known; `None` while there is none.
    pub(super) leader_since: Mutex<Option<Moment>>,
    /// The incarnation (the random ID of its data) with which each member first connected. It
    /// counts until the member has published its incarnation.
    pub(super) unpublished_incarnations: Mutex<BTreeMap<MemberId, Incarnation>>,
    /// The last member that has connected although it is not in the membership.
    pub(super) unknown_caller: watch::Sender<Option<UnknownCaller>>,
    /// Whether [`RaftNode::wait_ready`] has succeeded. Until then, the calls of clients wait.
    pub(super) is_ready: AtomicBool,
    /// Whether [`RaftNode::shutdown`] was called. No further requests or peer connections are
    /// accepted then.
    pub(super) stopping: watch::Sender<bool>,
}

/// The background tasks of a node, which are aborted when the node is dropped.
#[derive(Debug, Default)]
pub(super) struct NodeTasks {
    handles: Mutex<Vec<AbortHandle>>,
    peer_server: Mutex<Option<JoinHandle<()>>>,
}

impl NodeTasks {
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handles.lock().push(tokio::spawn(task).abort_handle());
    }

    pub(super) fn spawn_peer_server(&self, task: impl Future<Output = ()> + Send + 'static) {
        *self.peer_server.lock() = Some(tokio::spawn(task));
    }

    fn stop(&self) {
        self.handles.lock().drain(..).for_each(|it| it.abort());
        self.peer_server.lock().iter().for_each(JoinHandle::abort);
    }
}

impl Drop for NodeTasks {
    fn drop(&mut self) {
        self.stop();
    }
}

impl NodeInner {
    /// The ID of this member.
    pub(super) fn own_id(&self) -> MemberId {
        self.shared.ids.member
    }

    /// The leader of the current term as far as raft knows, even if it has stopped responding.
    pub(super) fn leader(&self) -> Option<MemberId> {
        self.raft.server_metrics().borrow_watched().current_leader.map(MemberId)
    }

    /// Reports the leader that has just confirmed a read barrier. Its first heartbeat may come later,
    /// and until then a restarted follower would refuse clients that require a leader.
    fn record_confirmed_leader(&self) {
        let Some(leader) = self.leader() else { return };
        let now = self.shared.clock.monotonic();
        *self.last_leader_message.lock() = Some((leader, now));
        self.raft_status.send_if_modified(|it| {
            let is_new = it.leader.replace(leader) != Some(leader);
            if is_new {
                *self.leader_since.lock() = Some(now);
            }
            is_new
        });
    }

    /// Whether this member is the leader, as far as raft knows.
    pub(super) fn is_leader(&self) -> bool {
        self.leader() == Some(self.own_id())
    }

    /// Waits until the leader or the term changes, for 20 ms at most, before a failed request is
    /// sent again.
    pub(super) async fn wait_before_retry(&self) {
        let mut changes = self.raft_status.subscribe();
        let _ = tokio::time::timeout(Duration::from_millis(20), changes.changed()).await;
    }

    /// The time limit of a request. It is a little shorter than the limit in the API's services, so
    /// that the client gets the error from here, which tells why the request timed out.
    pub(super) fn request_time_limit(&self) -> Duration {
        self.options.request_timeout().saturating_sub(Duration::from_millis(50))
    }

    /// The time limit of [`NodeInner::ask_leader`]. The answer can take three round trips: that of
    /// the call, the rest of the read barrier's current round, and its next round.
    pub(super) fn leader_call_time_limit(&self) -> Duration {
        3 * self.options.election_timeout
    }

    /// Makes a call to the leader that can safely be repeated. `None` if it fails, and as soon as
    /// that member is no longer the leader.
    pub(super) async fn ask_leader(
        &self,
        leader: MemberId,
        method: u8,
        body: &[u8],
    ) -> Option<Bytes> {
        let peer = self.network.peer(leader, None)?;
        let mut server_metrics = self.raft.server_metrics();
        let replaced = async {
            while self.leader() == Some(leader) && server_metrics.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            answer = peer.forward(method, body, self.leader_call_time_limit()) => answer.ok(),
            () = replaced => None,
        }
    }

    /// Whether a message from this member arrived within the last election timeout. Always true for
    /// this member itself.
    pub(super) fn is_responsive(&self, member: MemberId) -> bool {
        let activity = self.network.peers.activity();
        member == self.own_id()
            || activity
                .last_received(member)
                .is_some_and(|at| activity.now().since(at) <= self.options.election_timeout)
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.stopping.borrow() || self.shared.exit.reason().is_some()
    }
}

impl RaftNode {
    /// Waits until the node stops by itself, and returns the reason.
    pub async fn wait_exit(&self) -> RaftExit {
        self.inner.shared.exit.wait().await
    }

    /// Returns once this member can serve clients: it has applied everything that the cluster had
    /// committed when it started, its name is published, and it knows the leader.
    ///
    /// # Errors
    ///
    /// The reason why the node has stopped by itself.
    pub async fn wait_ready(&self) -> Result<(), RaftExit> {
        let ready = async {
            // A successful read barrier means that everything committed before it is applied.
            while self.inner.read_barrier().await.is_err() {
                self.inner.wait_before_retry().await;
            }
            // The log does not say how old the tokens in it are, so they may have expired.
            self.inner.shared.logins.forget_tokens();
            self.inner.record_confirmed_leader();
            self.inner.wait_published().await;
            self.inner.is_ready.store(true, Ordering::Release);
        };
        tokio::select! {
            biased;
            () = ready => Ok(()),
            end = self.wait_exit() => Err(end),
        }
    }

    /// Notifies when [`State::moves`](crate::apply::State::moves) may have changed.
    pub fn move_changes(&self) -> watch::Receiver<()> {
        self.inner.shared.moves_changed.subscribe()
    }

    /// Whether each other member is a voter that answers this leader and has nearly all of its log.
    pub fn are_all_members_in_step(&self) -> bool {
        let members: Vec<_> = self
            .inner
            .shared
            .applied_state
            .read()
            .state
            .members()
            .map(|it| (it.id, it.voter))
            .collect();
        members.into_iter().all(|(id, is_voter)| {
            is_voter && (id == self.inner.own_id() || self.inner.can_lead(id))
        })
    }

    /// Whether this member leads, and another one is silent or lacks some of its log.
    pub fn is_follower_behind(&self, id: MemberId) -> bool {
        let (last_index, matched) = self.inner.replication_progress(id);
        let is_in_step = self.inner.is_responsive(id) && matched == Some(last_index);
        self.inner.is_leader() && id != self.inner.own_id() && !is_in_step
    }

    /// The last refusal by a peer, if its reason was that the peer belongs to another cluster.
    pub fn cluster_mismatch(&self) -> Option<String> {
        let (_, refusal) = self.inner.network.peers.last_refusal().borrow().clone()?;
        (refusal.kind == RefusalKind::ClusterIdMismatch).then_some(refusal.detail)
    }

    /// The last member that has connected although it is not in the membership. That is
    /// usual while this member lags, and cannot happen to one that has always been the only voter.
    pub fn unknown_callers(&self) -> watch::Receiver<Option<UnknownCaller>> {
        self.inner.unknown_caller.subscribe()
    }

    /// The index of the first entry that the log still contains.
    pub fn first_log_index(&self) -> u64 {
        self.inner.log.bounds().first
    }

    /// Stops the node in order: transfers the leadership, closes the peer port, and writes the
    /// pending data to disk.
    ///
    /// # Errors
    ///
    /// The reason why the pending data could not be written. No acknowledged write is lost, because
    /// a quorum has it on disk.
    pub async fn shutdown(&self) -> Result<(), RaftExit> {
        let inner = &self.inner;
        // The leadership is transferred before the peer port closes, because the next leader may
        // need the vote of this member.
        inner.transfer_leadership_before_stop().await;
        inner.stopping.send_replace(true);
        let peer_server = self.tasks.peer_server.lock().take();
        if let Some(peer_server) = peer_server {
            // The peer server stops by itself once `stopping` is set.
            let _ = tokio::time::timeout(Duration::from_secs(1), peer_server).await;
        }
        inner.network.peers.close();
        let _ = inner.raft.shutdown().await; // an error means that it had stopped before
        let flushed = inner.checkpointer.flush().await.map_err(|it| RaftExit::from(&it));
        self.tasks.stop();
        let closed = inner.log.close().await.map_err(|it| RaftExit::from(&it));
        flushed.and(closed)
    }
}

#[cfg(feature = "simulation")]
impl RaftNode {
    /// Stops the node as if its process had been killed. The simulation has to detach the node from
    /// its disk and network first.
    pub fn kill(&self) {
        self.tasks.stop();
        self.inner.network.peers.close();
        let raft = self.inner.raft.clone();
        tokio::spawn(async move { raft.shutdown().await });
    }
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode").field("ids", &self.inner.shared.ids).finish_non_exhaustive()
    }
}
