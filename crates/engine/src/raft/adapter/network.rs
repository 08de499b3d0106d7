//! Sends openraft's messages to the other members, over the peer transport.
//!
//! A leader sends entries to its followers without waiting for its own disk. It reads them from its
//! log, which returns entries as soon as they are appended, while they are still being written to
//! disk. A follower answers only when it has them on disk.
//!
//! Log entries are sent on the transport's ordered lane, with several messages unanswered
//! (`send_window.rs`). Heartbeats are separate calls (`heartbeats.rs`).

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quorate_io::clock::Moment;
use quorate_types::MemberId;

use crate::raft::adapter::codec;
use crate::raft::adapter::codec::{AppendResponse, Malformed};
use crate::raft::adapter::commit_index::CommitIndex;
use crate::raft::adapter::heartbeats::Heartbeats;
use crate::raft::adapter::send_window::{self, SendWindow};
use crate::raft::adapter::state_machine::{Snapshot, SnapshotContent};
use crate::raft::adapter::types::{LogId, MemberInfo, RaftTypes, Vote};
use crate::raft::applied_state::RaftShared;
use crate::raft::member::acknowledgements::{Acknowledgement, Acknowledgements};
use crate::raft::member::election::ElectionTimer;
use crate::raft::member::methods;
use crate::raft::snapshot::cache::OutgoingSnapshotCache;
use crate::raft::snapshot::checkpointer::Checkpointer;
use crate::raft::snapshot::log_holds::LogHold;
use crate::transport::{AppendAnswers, AppendSender, CallError, Peer, PeerAddress, Peers};

/// The time limit of a vote request, and of the request to a successor to take over the leadership.
/// It is long because both are answered only once the other member has written to its disk. A new
/// campaign does not begin before the vote requests of the last one are answered or have timed out
/// (`election.rs`).
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of the call that notifies a member of lost entries.
const LOST_ENTRIES_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for the answer to a message with log entries. It is long because the follower's
/// disk may be slow; the transport notices a broken connection earlier.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

type RpcResult<T> = Result<T, RPCError<RaftTypes>>;

/// The connections to all other members, for openraft and for the other parts of this raft node.
#[derive(Clone, Debug)]
pub(crate) struct PeerNetwork {
    pub(crate) shared: Arc<RaftShared>,
    pub(crate) peers: Peers,
    pub(crate) checkpointer: Arc<Checkpointer>,
    pub(crate) snapshot_cache: Arc<OutgoingSnapshotCache>,
    pub(crate) acknowledgements: Arc<Acknowledgements>,
    pub(crate) commit_index: Arc<CommitIndex>,
    pub(crate) election_timer: Arc<ElectionTimer>,
}

/// Sends openraft's messages to one member.
#[derive(Debug)]
pub(crate) struct PeerClient {
    pub(super) network: PeerNetwork,
    pub(super) target: MemberId,
    /// The information about the member when openraft created this client. It is used only while
    /// the applied membership does not contain the member.
    initial_info: MemberInfo,
    /// Whether this client sends only heartbeats.
    is_for_heartbeats: bool,
    /// When the last heartbeat was sent.
    last_heartbeat: Option<Moment>,
    heartbeats: Heartbeats<(SentRange, Result<Bytes, CallError>)>,
}

impl PeerNetwork {
    /// The peer with this ID. Its URLs come from the applied membership, or from `info` if the
    /// applied membership does not contain the member. `None` if `info` is `None`, too.
    pub(crate) fn peer(&self, id: MemberId, info: Option<&MemberInfo>) -> Option<Peer> {
        let applied_state = self.shared.applied_state.read();
        let info = applied_state.membership.get_node(&id.0).or(info)?;
        let incarnation = applied_state.state.member(id).and_then(|it| it.incarnation);
        let address = PeerAddress { id, urls: info.peer_urls.clone(), incarnation };
        drop(applied_state);
        Some(self.peers.peer(&address))
    }

    /// Encodes a message with log entries or a heartbeat, and records the commit index that it
    /// announces.
    fn encode_append_request(&self, request: &AppendEntriesRequest<RaftTypes>) -> Bytes {
        if let Some(committed) = request.leader_commit {
            self.commit_index.raise_to(committed);
        }
        codec::encode_append_request(request).freeze()
    }

    fn client(&self, target: u64, info: &MemberInfo, is_for_heartbeats: bool) -> PeerClient {
        PeerClient {
            network: self.clone(),
            target: MemberId(target),
            initial_info: info.clone(),
            is_for_heartbeats,
            last_heartbeat: None,
            heartbeats: Heartbeats::new(),
        }
    }
}

impl RaftNetworkFactory<RaftTypes> for PeerNetwork {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &MemberInfo) -> PeerClient {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberInfo) -> PeerClient {
        self.client(target, node, true)
    }
}

/// Converts the error of a call to one of openraft. After `RPCError::Network`, openraft tries again
/// at once. After `RPCError::Unreachable`, it waits first.
pub(super) fn to_rpc_error(error: &CallError) -> RPCError<RaftTypes> {
    match error {
        CallError::Lost { .. } | CallError::Timeout { .. } | CallError::Busy { .. } => {
            RPCError::Network(NetworkError::new(error))
        }
        _ => RPCError::Unreachable(Unreachable::new(error)),
    }
}

pub(super) fn to_unreachable_error(error: Malformed) -> RPCError<RaftTypes> {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl PeerClient {
    pub(super) fn peer(&self) -> RpcResult<Peer> {
        let none = || RPCError::Unreachable(Unreachable::from_string("no address is known"));
        self.network.peer(self.target, Some(&self.initial_info)).ok_or_else(none)
    }

    async fn call(&self, method: u8, body: &[u8], timeout: Duration) -> RpcResult<Bytes> {
        self.peer()?.call(method, body, timeout).await.map_err(|it| to_rpc_error(&it))
    }

    /// Decodes the answer to log entries or a heartbeat, and records what it acknowledges. Fails if
    /// the follower has lost entries that it had acknowledged before.
    fn handle_append_response(
        &self,
        range: &SentRange,
        answer: Result<Bytes, CallError>,
    ) -> RpcResult<AppendResult<RaftTypes>> {
        let answer = answer.map_err(|it| to_rpc_error(&it))?;
        let acknowledgements = &self.network.acknowledgements;
        let acknowledgement = |id: LogId| Acknowledgement { vote: range.vote, index: id.index };
        match codec::decode_append_response(answer).map_err(to_unreachable_error)? {
            AppendResponse::Success => {
                if let Some(id) = range.last {
                    acknowledgements.record(self.target, acknowledgement(id));
                    // A heartbeat says nothing about how far the follower is behind.
                    if !self.is_for_heartbeats {
                        let now = self.network.shared.clock.monotonic();
                        let holds = &self.network.checkpointer.log_holds;
                        holds.record_log_progress(self.target, id.index + 1, range.committed, now);
                    }
                }
                Ok(Ok(range.last))
            }
            AppendResponse::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
            AppendResponse::Conflict(hint) => {
                // A follower cannot refuse entries that start at the beginning of the log.
                let impossible = || Malformed("a conflict before the first entry".to_owned());
                let log_id = range.prev.ok_or_else(impossible).map_err(to_unreachable_error)?;
                match acknowledgements.find_contradicted(self.target, &acknowledgement(log_id)) {
                    Some(lost) => Err(self.report_lost_entries(lost)),
                    None => Ok(Err(AppendError::Conflict { log_id, hint })),
                }
            }
        }
    }

    /// Decodes the answer to a vote request. If the voter refused because its log is longer, this
    /// member waits longer before its next campaign.
    fn handle_vote_response(
        &self,
        request: &VoteRequest<RaftTypes>,
        answer: Bytes,
    ) -> RpcResult<VoteResponse<RaftTypes>> {
        let answer = codec::decode_vote_response(answer).map_err(to_unreachable_error)?;
        if !answer.vote_granted && answer.last_log_id > request.last_log_id {
            self.network.election_timer.on_voter_with_longer_log();
        }
        Ok(answer)
    }

    /// Counts a heartbeat as late if more than two intervals have passed since the last one (etcd's
    /// `TimeoutDetector`). The leader had too much to do then, or its machine was suspended.
    fn count_late_heartbeat(&mut self, interval: Duration) {
        let now = self.network.shared.clock.monotonic();
        let last = self.last_heartbeat.replace(now);
        if last.is_some_and(|last| now.since(last) > 2 * interval) {
            self.network.shared.counters.late_heartbeats.add_one();
        }
    }

    /// Logs that a follower has lost acknowledged entries, and notifies the follower so that it
    /// stops. The returned error keeps openraft from sending it entries.
    fn report_lost_entries(&self, acknowledgement: Acknowledgement) -> RPCError<RaftTypes> {
        let lost =
            format!("it has lost what it acknowledged, up to entry {}", acknowledgement.index);
        let target = self.target;
        let connected_since = self.network.peers.activity().connected_since(target);
        let notice = self.network.acknowledgements.take_pending_notice(target, connected_since);
        if notice.needs_logging {
            tracing::error!(
                member = %target,
                lost,
                "a member has lost acknowledged entries and is sent no more"
            );
        }
        if notice.needs_notification {
            let acknowledgements = Arc::clone(&self.network.acknowledgements);
            let peer = self.peer();
            tokio::spawn(async move {
                let answer = match peer {
                    Ok(peer) => peer
                        .call(
                            methods::ACKNOWLEDGED_ENTRIES_LOST,
                            &acknowledgement.encode(),
                            LOST_ENTRIES_TIMEOUT,
                        )
                        .await
                        .ok(),
                    Err(_) => None,
                };
                if answer.is_none_or(|it| *it != *methods::LOSS_CONFIRMED) {
                    acknowledgements.mark_notice_unsent(target);
                }
            });
        }
        RPCError::Unreachable(Unreachable::from_string(lost))
    }
}

impl RaftNetworkV2<RaftTypes> for PeerClient {
    type SnapshotData = SnapshotContent;

    /// Sends a heartbeat. Log entries never come here, but go through [`AppendPipeline`].
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypes>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<RaftTypes>> {
        assert!(request.entries.is_empty(), "an earlier answer must not acknowledge entries");
        let (peer, range) = (self.peer()?, SentRange::of(&request));
        let body = self.network.encode_append_request(&request);
        // The answer takes a round trip, which can be longer than the interval of the heartbeats.
        let limit = 2 * self.network.shared.election_timeout;
        let heartbeat = async move { (range, peer.call(methods::APPEND, &body, limit).await) };
        let mut latest = None;
        for (range, answer) in self.heartbeats.exchange(heartbeat, option.hard_ttl()).await {
            match self.handle_append_response(&range, answer) {
                // openraft would take this for a conflict with the entry that `request` names.
                Ok(Err(AppendError::Conflict { .. })) if range.prev != request.prev_log_id => {}
                // openraft expects the entry that `request` names, which was acknowledged before.
                Ok(Ok(_)) => latest = Some(Ok(Ok(request.prev_log_id))),
                Err(_) if latest.is_some() => {}
                answer => latest = Some(answer),
            }
        }
        latest.unwrap_or_else(|| Err(Unreachable::from_string("no answer yet").into()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<RaftTypes>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<RaftTypes>> + OptionalSend + Unpin + 'static,
    {
        if self.is_for_heartbeats {
            self.count_late_heartbeat(option.hard_ttl());
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let peer = self.peer()?;
            let exchange = peer.begin_exchange(send_window::MAX_MESSAGES, APPEND_TIMEOUT).await;
            let exchange = exchange.map_err(|it| to_rpc_error(&it))?;
            let pipeline = AppendPipeline::new(self, peer, input, exchange);
            let stream = stream::unfold(Some(pipeline), |pipeline| async move {
                let mut pipeline = pipeline?;
                let result = pipeline.next().await?;
                // After an error, the pipeline is dropped, and `input` with it. openraft waits for
                // that before it sends further entries.
                let continues = matches!(&result, Ok(Ok(_)));
                Some((result, continues.then_some(pipeline)))
            });
            Ok(stream.boxed() as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftTypes>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<RaftTypes>> {
        let _pending_request = self.network.election_timer.begin_vote_request();
        let answer =
            self.call(methods::VOTE, &codec::encode_vote_request(&request), VOTE_TIMEOUT).await?;
        self.handle_vote_response(&request, answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<RaftTypes>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<RaftTypes>> {
        let withdrawals = self.network.election_timer.withdrawals();
        let answer = self
            .call(methods::PRE_VOTE, &codec::encode_vote_request(&request), VOTE_TIMEOUT)
            .await?;
        if self.network.election_timer.withdrawals() != withdrawals {
            return Err(Unreachable::from_string("the campaign was withdrawn").into());
        }
        self.handle_vote_response(&request, answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes>, StreamingError<RaftTypes>> {
        let SnapshotContent::Outgoing(snapshot) = snapshot.snapshot else {
            let what = "a snapshot that holds nothing to send";
            return Err(StreamingError::Unreachable(Unreachable::from_string(what)));
        };
        tracing::info!(member = %self.target, index = snapshot.id.index, "sending a snapshot");
        let sent = tokio::select! {
            biased;
            sent = self.send_snapshot(vote, &snapshot) => sent,
            closed = cancel => Err(StreamingError::Closed(closed)),
        };
        match &sent {
            Ok(_) => {
                let index = snapshot.id.index;
                tracing::info!(member = %self.target, index, "snapshot installed");
            }
            Err(error) => {
                tracing::warn!(member = %self.target, %error, "sending the snapshot failed");
            }
        }
        Ok(SnapshotResponse { vote: sent? })
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypes>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<RaftTypes>> {
        let answer = self
            .call(methods::TRANSFER_LEADER, &codec::encode_transfer_request(&request), VOTE_TIMEOUT)
            .await?;
        let mut answer = codec::Decoder(answer);
        let expected = request.last_log_id().copied();
        let mut read = || {
            Ok(match answer.u8()? {
                0 => Ok(()),
                1 => Err(TransferLeaderError::VoteChanged {
                    expected: *request.from_leader(),
                    actual: answer.vote()?,
                }),
                _ => Err(TransferLeaderError::LogNotFlushed { expected, actual: answer.log_id()? }),
            })
        };
        read().map_err(to_unreachable_error)
    }
}

/// Sends messages with log entries and receives their answers.
struct AppendPipeline<'a, S> {
    client: &'a PeerClient,
    peer: Peer,
    input: S,
    window: SendWindow,
    sender: AppendSender,
    answers: AppendAnswers,
    /// The entries in each unanswered message, oldest first.
    unanswered: VecDeque<SentRange>,
    /// Whether openraft has no further messages to send.
    is_last: bool,
    /// The entries that the follower has not acknowledged; `None` until some are sent.
    hold: Option<LogHold>,
}

/// The range of log entries in a message.
#[derive(Debug)]
struct SentRange {
    vote: Vote,
    /// The entry before the first one, which the follower must have already.
    prev: Option<LogId>,
    /// The last entry, or `prev` if the message contains none.
    last: Option<LogId>,
    /// The commit index that the message announces.
    committed: u64,
}

impl SentRange {
    fn of(request: &AppendEntriesRequest<RaftTypes>) -> SentRange {
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|it| it.log_id);
        let committed = request.leader_commit.map_or(0, |it| it.index);
        SentRange { vote: request.vote, prev, last: last.or(prev), committed }
    }
}

impl<'a, S: Stream<Item = AppendEntriesRequest<RaftTypes>> + Unpin> AppendPipeline<'a, S> {
    fn new(
        client: &'a PeerClient,
        peer: Peer,
        input: S,
        (sender, answers): (AppendSender, AppendAnswers),
    ) -> AppendPipeline<'a, S> {
        AppendPipeline {
            client,
            peer,
            input,
            window: SendWindow::for_entries(client.network.shared.election_timeout),
            sender,
            answers,
            unanswered: VecDeque::new(),
            is_last: false,
            hold: None,
        }
    }

    /// The next answer; `None` when all messages are sent and answered. Fails if the follower needs
    /// entries that are to be purged, because only an error makes openraft give them up.
    async fn next(&mut self) -> Option<RpcResult<AppendResult<RaftTypes>>> {
        let holds = &self.client.network.checkpointer.log_holds;
        if self.hold.as_ref().is_some_and(|it| !holds.is_kept(it.first())) {
            let what = "a follower is too far behind for the log, and needs a snapshot";
            tracing::warn!(member = %self.client.target, "{what}");
            return Some(Err(Unreachable::from_string(what).into()));
        }
        let answer = self.send_until_answered().await;
        if let (Some(hold), Some(Ok(Ok(Some(last))))) = (&self.hold, &answer) {
            hold.advance(last.index + 1);
        }
        answer
    }

    async fn send_until_answered(&mut self) -> Option<RpcResult<AppendResult<RaftTypes>>> {
        let clock = self.client.network.shared.clock;
        loop {
            let pause = self.window.pause(self.peer.round_trip(), clock.monotonic());
            let next_request = async {
                send_window::wait(pause.unwrap_or_default()).await;
                self.input.next().await
            };
            tokio::select! {
                biased;
                answer = self.answers.recv(APPEND_TIMEOUT), if !self.unanswered.is_empty() => {
                    self.window.record_answer(clock.monotonic());
                    let range = self.unanswered.pop_front()?;
                    return Some(self.client.handle_append_response(&range, answer?));
                }
                request = next_request, if pause.is_some() && !self.is_last => match request {
                    Some(request) => {
                        let range = SentRange::of(&request);
                        if let (None, Some(first)) = (&self.hold, request.entries.first()) {
                            let holds = &self.client.network.checkpointer.log_holds;
                            self.hold = Some(holds.hold(first.log_id.index));
                        }
                        let body = self.client.network.encode_append_request(&request);
                        if let Err(error) = self.sender.send(methods::APPEND, &body).await {
                            return Some(Err(to_rpc_error(&error)));
                        }
                        self.window.record_sent(body.len(), self.peer.round_trip(), clock.monotonic());
                        self.unanswered.push_back(range);
                    }
                    None => self.is_last = true,
                },
                else => return None,
            }
        }
    }
}
