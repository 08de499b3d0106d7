//! Sends the messages of a snapshot to a follower.
//!
//! The follower gets the records as they are stored, several chunks at a time.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::StorageError;
use openraft::errors::{ErrorSource, StreamingError, Unreachable};
use openraft::impls::BoxedErrorSource;
use tokio::sync::mpsc;

use super::codec;
use super::network::{PeerClient, to_rpc_error, to_unreachable_error};
use super::send_window::{self, SendWindow};
use super::types::{RaftTypes, Vote};
use crate::mvcc::StoreError;
use crate::raft::member::methods;
use crate::raft::snapshot::log_holds::LogHold;
use crate::raft::snapshot::outgoing::{
    self, OutgoingSnapshot, SnapshotBegin, SnapshotFinish, SnapshotSize,
};
use crate::transport::{CallError, Peer};

/// The time limit for a follower to accept a chunk of a snapshot, or its beginning. The follower may
/// have to write up to 32 MiB of earlier chunks first.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for a follower to check and install a complete snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);

type SendResult<T> = Result<T, StreamingError<RaftTypes>>;
type Chunks = mpsc::Receiver<Result<Bytes, StoreError>>;

/// One attempt to send a snapshot.
struct Transfer<'a> {
    client: &'a PeerClient,
    peer: Peer,
    snapshot: &'a OutgoingSnapshot,
}

impl PeerClient {
    /// Sends a snapshot, starting after the last record that the follower already has, and waits
    /// until the follower has installed it. Returns the follower's vote.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: &Arc<OutgoingSnapshot>,
    ) -> SendResult<Vote> {
        let transfer = Transfer { client: self, peer: self.peer()?, snapshot };
        transfer.announce().await?;

        let begin = SnapshotBegin { id: snapshot.id }.encode();
        let received = transfer.call(methods::SNAPSHOT_BEGIN, &begin, CHUNK_TIMEOUT).await?;
        let received = outgoing::decode_last_revision(received).map_err(to_unreachable_error)?;

        // The log is held only now, because openraft also tries this with a follower that is down.
        let hold = self.network.checkpointer.log_holds.hold(snapshot.id.index + 1);
        transfer.send_in_window(snapshot.chunks(received), &hold).await?;

        let hash = snapshot.hash().await.map_err(read_error)?;
        let finish = SnapshotFinish {
            vote,
            meta: snapshot.meta.clone(),
            state_metadata: snapshot.state_metadata.clone(),
            hash: hash.hash,
            revision: hash.revision,
        };
        let mut answer = Bytes::new();
        for piece in finish.encode(&snapshot.id) {
            answer = transfer.call(methods::SNAPSHOT_FINISH, &piece, INSTALL_TIMEOUT).await?;
        }

        transfer.record_progress(&hold);
        self.network.snapshot_cache.remove(snapshot.id);
        Ok(codec::decode_vote(answer).map_err(to_unreachable_error)?)
    }
}

impl Transfer<'_> {
    /// Has the follower check its room.
    async fn announce(&self) -> SendResult<()> {
        let OutgoingSnapshot { id, disk_bytes, .. } = *self.snapshot;
        let size = SnapshotSize { id, disk_bytes }.encode();
        self.call(methods::SNAPSHOT_SIZE, &size, CHUNK_TIMEOUT).await?;
        Ok(())
    }

    async fn send_in_window(&self, mut chunks: Chunks, hold: &LogHold) -> SendResult<()> {
        let (shared, peer) = (&self.client.network.shared, &self.peer);
        let exchange = peer.begin_exchange(send_window::MAX_MESSAGES, CHUNK_TIMEOUT).await;
        let (mut sender, mut answers) = exchange.map_err(|it| self.call_error(&it))?;
        let (mut window, mut is_sent) = (SendWindow::for_snapshot(shared.election_timeout), false);
        loop {
            let pause = window.pause(peer.round_trip(), shared.clock.monotonic());
            let next_chunk = async {
                send_window::wait(pause.unwrap_or_default()).await;
                chunks.recv().await
            };
            tokio::select! {
                biased;
                Some(answer) = answers.recv(CHUNK_TIMEOUT), if !window.is_empty() => {
                    answer.map_err(|it| self.call_error(&it))?;
                    window.record_answer(shared.clock.monotonic());
                    self.record_progress(hold);
                }
                chunk = next_chunk, if pause.is_some() && !is_sent => match chunk {
                    Some(chunk) => {
                        let chunk = chunk.map_err(read_error)?;
                        let sent = sender.send(methods::SNAPSHOT_STORED_CHUNK, &chunk).await;
                        sent.map_err(|it| self.call_error(&it))?;
                        window.record_sent(chunk.len(), peer.round_trip(), shared.clock.monotonic());
                    }
                    None => is_sent = true,
                },
                else => return Ok(()),
            }
        }
    }

    async fn call(&self, method: u8, body: &[u8], limit: Duration) -> SendResult<Bytes> {
        self.peer.call_bulk(method, body, limit).await.map_err(|it| self.call_error(&it))
    }

    fn call_error(&self, error: &CallError) -> StreamingError<RaftTypes> {
        if let CallError::Failed { failure, .. } = error
            && failure.code == methods::ERROR_SNAPSHOT_REFUSED
        {
            self.client.network.snapshot_cache.record_refusal(self.snapshot.id, self.client.target);
        }
        StreamingError::from(to_rpc_error(error))
    }

    fn record_progress(&self, hold: &LogHold) {
        let PeerClient { network, target, .. } = self.client;
        let now = network.shared.clock.monotonic();
        network.snapshot_cache.record_progress(self.snapshot.id, *target, now);
        network.checkpointer.log_holds.record_snapshot_progress(*target, hold.first(), now);
    }
}

fn read_error(error: StoreError) -> StreamingError<RaftTypes> {
    // A storage error would stop raft, but this one only needs a newer snapshot.
    if error == StoreError::ReadTooSlow {
        return StreamingError::Unreachable(Unreachable::new(&error));
    }
    let source = BoxedErrorSource::from_string(error);
    StreamingError::StorageError(StorageError::read_snapshot(None, source))
}
