//! What a leader does so that the cluster keeps serving if only some of its links work.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use quorate_types::{MemberId, quorum};
use tokio::task::JoinSet;

use crate::platform;
use crate::platform::InjectedBug;
use crate::raft::member::methods;
use crate::raft::node::NodeInner;

impl NodeInner {
    /// Pauses the heartbeats while this member is a leader that cannot reach a quorum. The followers
    /// that it still reaches would otherwise refuse their votes to every other candidate.
    ///
    /// etcd's leader steps down instead (Raft thesis §6.2), which openraft does not offer. Its
    /// `quorum_loss_probe_interval` pauses as soon as acknowledgements are late, and so would depose
    /// a leader whose followers are only slow. A ping waits for no disk.
    pub(crate) async fn pause_heartbeats_without_quorum(self: Arc<Self>) {
        if platform::is_injected(InjectedBug::QuorumNotChecked) {
            return;
        }
        let mut status = self.raft_status.subscribe();
        loop {
            // A leader that no quorum has acknowledged for an election timeout reports no leader.
            let lacks_quorum = status.borrow_and_update().leader.is_none() && self.is_leader();
            tokio::select! {
                biased;
                _ = status.changed() => {}
                () = self.pause_until_quorum_answers(), if lacks_quorum => {}
            }
            self.raft.runtime_config().heartbeat(true);
            tokio::time::sleep(self.options.heartbeat_interval).await;
        }
    }

    async fn pause_until_quorum_answers(&self) {
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let pings: FuturesUnordered<_> =
            membership.voter_ids().map(|id| self.ping_until_answered(MemberId(id))).collect();
        let needed = quorum(pings.len());
        let mut answered = pings.take(needed).count();
        if tokio::time::timeout(self.options.election_timeout, &mut answered).await.is_err() {
            tracing::warn!(
                "no quorum is reachable; heartbeats pause, so that another member can lead"
            );
            self.raft.runtime_config().heartbeat(false);
            answered.await;
        }
    }

    async fn ping_until_answered(&self, id: MemberId) {
        while id != self.own_id() {
            if let Some(peer) = self.network.peer(id, self.member_info(id).as_ref())
                && peer.call(methods::PING, b"", self.request_time_limit()).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(self.options.heartbeat_interval).await;
        }
    }

    /// While this member is the leader, keeps a reverse connection to each other member, so that
    /// whoever gets its heartbeats can also forward requests to it. The connections outlast the
    /// leadership, because closing them would leave the outcome of those requests unknown.
    pub(crate) async fn offer_reverse_connections(self: Arc<Self>) {
        let mut server_metrics = self.raft.server_metrics();
        let (mut tasks, mut offered_to) = (JoinSet::new(), BTreeSet::from([self.own_id()]));
        loop {
            if self.is_leader() && !self.is_stopping() {
                let membership = server_metrics.borrow_watched().membership_config.clone();
                for id in membership.nodes().map(|(id, _)| MemberId(*id)) {
                    if offered_to.insert(id) {
                        tasks.spawn(Arc::clone(&self).serve_reverse_connection(id));
                    }
                }
            }
            tokio::select! {
                biased;
                changed = server_metrics.changed() => if changed.is_err() {
                    return; // openraft has stopped
                },
                Some(Ok(id)) = tasks.join_next() => {
                    offered_to.remove(&id);
                }
            }
        }
    }

    /// Returns `id` when it is time for the next connection.
    async fn serve_reverse_connection(self: Arc<Self>, id: MemberId) -> MemberId {
        if let Some(peer) = self.network.peer(id, self.member_info(id).as_ref()) {
            let reason = peer.serve_reverse(&*self, self.stopping.subscribe()).await;
            tracing::debug!(member = %id, ?reason, "no reverse connection");
        }
        tokio::time::sleep(self.options.election_timeout).await;
        id
    }
}
