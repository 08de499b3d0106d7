//! Commits an empty log entry when an upstream etcd cannot finish its start without one.
//!
//! A starting etcd of version 3.6 or later proposes an entry with its name and client URLs, and
//! serves clients only after that entry is committed. An etcd refuses all proposals while more than
//! 5,000 committed entries are not applied. It does not count the entries that came with a snapshot
//! as applied (etcd's `etcdserver/server.go`, `applySnapshot` and `setAppliedIndex`;
//! `v3_server.go`, `processInternalRaftRequestOnce`). So an etcd that got its whole state from a
//! snapshot refuses its own proposal, and repeats it as fast as it can, until it applies another
//! entry. In a cluster without writes that never happens.
//!
//! Any new entry ends this, so an entry that changes nothing is committed.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::task::JoinHandle;

use crate::peers::PEER_TIMEOUT;
use crate::tls::NodeTls;

/// The task that commits an empty entry; `None` if none was needed so far.
#[derive(Debug, Default)]
pub(super) struct EmptyEntryTask(Option<JoinHandle<()>>);

impl EmptyEntryTask {
    /// Starts to commit an empty entry in the cluster of these peers, unless that is already under
    /// way.
    pub(super) fn start(&mut self, peers: Vec<String>, tls: &NodeTls) {
        if self.0.as_ref().is_none_or(JoinHandle::is_finished) {
            self.0 = Some(tokio::spawn(commit_empty_entry(peers, tls.clone())));
        }
    }
}

/// Finds the client URLs through these peers, and commits an empty entry there.
async fn commit_empty_entry(peers: Vec<String>, tls: NodeTls) {
    let peer_client = tls.peer_client();
    let asked = peers.iter().map(|url| peer_client.members(url, PEER_TIMEOUT));
    let lists = join_all(asked).await.into_iter().flatten();
    let endpoints: BTreeSet<_> =
        lists.flat_map(|it| it.members).flat_map(|it| it.client_urls).collect();
    let endpoints: Vec<_> = endpoints.into_iter().collect();
    match tls.client(PEER_TIMEOUT).commit_empty_entry(&endpoints).await {
        Ok(()) => tracing::info!(
            "the engine waits for an entry after its snapshot; the cluster was given an empty one"
        ),
        // This is repeated as long as etcd refuses its own proposal.
        Err(error) => tracing::warn!(%error, "the engine waits for an entry after its snapshot"),
    }
}
