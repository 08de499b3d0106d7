//! Proposes operations, through the leader if this member is not the leader, and waits until this
//! member has applied them.
//!
//! A proposal is sent again only if it was certainly not appended to the leader's log. If this is
//! unknown, this member waits for the result, until it applies an entry of a later term. A new
//! leader may still commit operations of earlier terms, but these come before its own first entry
//! in the log. So an operation that is not applied by then will never be applied.

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResponse;
use quorate_io::clock::Moment;

use crate::api_error::ApiError;
use crate::apply::{AUTH_FORMAT, Caller, Command, Operation};
use crate::log;
use crate::raft::adapter::types::{LogCommand, RaftTypes};
use crate::raft::member::methods;
use crate::raft::node::NodeInner;
use crate::raft::pending_proposals::{PendingProposal, ProposalResult};
use crate::transport::CallError;

/// What is known about a proposal after it was sent to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// The leader has applied it.
    Applied,
    /// It was not appended to the log, and will not be.
    NotAppended,
    /// It may have been appended, and may still be applied.
    Unknown,
}

impl ProposalOutcome {
    pub(crate) fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            ProposalOutcome::Applied => &[0],
            ProposalOutcome::NotAppended => &[1],
            ProposalOutcome::Unknown => &[2],
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> ProposalOutcome {
        match bytes {
            [0] => ProposalOutcome::Applied,
            [1] => ProposalOutcome::NotAppended,
            _ => ProposalOutcome::Unknown,
        }
    }
}

impl NodeInner {
    /// Proposes an operation of this member itself.
    pub(crate) async fn propose(&self, operation: &Operation) -> ProposalResult {
        self.propose_as(Some(&Caller::Member(self.own_id().0)), operation).await
    }

    /// Whether all members can read a command with a caller. Until then, authentication is disabled.
    pub(crate) fn may_encode_callers(&self) -> bool {
        self.shared.applied_state.read().state.format() >= AUTH_FORMAT
    }

    /// Proposes an operation and returns the result of applying it on this member.
    pub(crate) async fn propose_as(
        &self,
        caller: Option<&Caller>,
        operation: &Operation,
    ) -> ProposalResult {
        if self.is_stopping() {
            return Err(ApiError::Stopped);
        }
        let mut proposal =
            self.shared.pending_proposals.register().ok_or(ApiError::TooManyRequests)?;
        let caller = caller.filter(|_| self.may_encode_callers());
        let command = Command::with_caller(proposal.proposal_id(), caller, operation);
        // This is checked here, because openraft would stop the node if the log refused the entry.
        if command.as_bytes().len() > log::Entry::MAX_PAYLOAD_BYTES {
            return Err(ApiError::RequestTooLarge);
        }
        let started_at = self.shared.clock.monotonic();
        let result = tokio::time::timeout(
            self.request_time_limit(),
            self.propose_until_applied(&mut proposal, command),
        )
        .await;
        result.unwrap_or_else(|_| Err(self.timeout_error(started_at)))
    }

    async fn propose_until_applied(
        &self,
        proposal: &mut PendingProposal,
        command: Command,
    ) -> ProposalResult {
        loop {
            let term = self.latest_term();
            let outcome = tokio::select! {
                biased;
                result = proposal.result() => return result.unwrap_or(Err(ApiError::Stopped)),
                outcome = self.forward_to_leader(command.clone()) => outcome,
                () = self.wait_for_later_term(term) => ProposalOutcome::Unknown,
            };
            if outcome == ProposalOutcome::NotAppended {
                self.wait_before_retry().await;
                if self.is_stopping() {
                    return Err(ApiError::Stopped);
                }
                continue;
            }
            return tokio::select! {
                biased;
                result = proposal.result() => result.unwrap_or(Err(ApiError::Stopped)),
                // Raft's thread may have sent the result since it was polled above.
                () = self.wait_for_later_term(term) => {
                    proposal.try_result().unwrap_or(Err(ApiError::LeaderChanged))
                }
                _ = self.shared.exit.wait() => Err(ApiError::Stopped),
            };
        }
    }

    /// The latest term that this member knows.
    pub(crate) fn latest_term(&self) -> u64 {
        let applied = *self.shared.last_applied_term.borrow();
        applied.max(self.raft.server_metrics().borrow_watched().vote.leader_id.term)
    }

    /// Returns once this member has applied an entry of a later term.
    async fn wait_for_later_term(&self, term: u64) {
        let mut terms = self.shared.last_applied_term.subscribe();
        // This cannot fail: the sender lives as long as `self`.
        let _ = terms.wait_for(|it| *it > term).await;
    }

    /// Sends an operation to the leader, or appends it if this member is the leader.
    async fn forward_to_leader(&self, command: Command) -> ProposalOutcome {
        match self.leader() {
            Some(leader) if leader == self.own_id() => self.append_as_leader(command).await,
            Some(leader) => {
                let Some(peer) = self.network.peer(leader, None) else {
                    return ProposalOutcome::NotAppended;
                };
                let call =
                    peer.forward(methods::PROPOSE, command.as_bytes(), self.request_time_limit());
                // The box keeps the future of each proposal on the leader small.
                match Box::pin(call).await {
                    Ok(answer) => ProposalOutcome::decode(&answer),
                    Err(error) => outcome_of_failure(&error),
                }
            }
            None => ProposalOutcome::NotAppended,
        }
    }

    /// Appends an operation to the log if this member is the leader, and waits until it is applied.
    pub(crate) async fn append_as_leader(&self, command: Command) -> ProposalOutcome {
        // Here the command is dropped when its caller gives up, but not in openraft's queue.
        while self.is_disk_overdue() {
            // The box keeps this rare case from enlarging the future of every write.
            Box::pin(tokio::time::sleep(self.options.election_timeout / 2)).await;
        }
        let (responder, done) = ProgressResponder::complete_only();
        if self.raft.client_write_ff(LogCommand(command), Some(responder)).await.is_err() {
            return ProposalOutcome::NotAppended; // openraft has stopped
        }
        let done: Result<Result<ClientWriteResponse<RaftTypes>, ClientWriteError<RaftTypes>>, _> =
            done.await;
        match done {
            Ok(Ok(_)) => ProposalOutcome::Applied,
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => ProposalOutcome::NotAppended,
            Ok(Err(_)) | Err(_) => ProposalOutcome::Unknown,
        }
    }

    /// The error for a request that has timed out since `started_at`, with the probable reason
    /// (etcd's `parseProposeCtxErr`).
    pub(crate) fn timeout_error(&self, started_at: Moment) -> ApiError {
        let is_leader_new = self.leader_since.lock().map(|at| {
            let max_election_time = 2 * self.options.election_timeout;
            started_at < at
                && at.since(started_at) < max_election_time + self.options.request_timeout()
        });
        if is_leader_new == Some(true) {
            return ApiError::TimeoutLeaderFail;
        }
        let activity = self.network.peers.activity();
        let connected =
            |member| activity.connected_since(member).is_some_and(|since| since <= started_at);
        match self.leader() {
            Some(leader) if leader != self.own_id() && !connected(leader) => {
                ApiError::TimeoutConnectionLost
            }
            Some(leader) if leader == self.own_id() => {
                let applied_state = self.shared.applied_state.read();
                let voters: Vec<_> =
                    applied_state.state.members().filter(|it| it.voter).map(|it| it.id).collect();
                drop(applied_state);
                let is_connected = |id: &&_| **id == self.own_id() || connected(**id);
                let count = voters.iter().filter(is_connected).count();
                if count < quorate_types::quorum(voters.len()) {
                    ApiError::TimeoutConnectionLost
                } else {
                    ApiError::Timeout
                }
            }
            _ => ApiError::Timeout,
        }
    }
}

/// What is known about a proposal if the call to the leader has failed.
pub(crate) fn outcome_of_failure(error: &CallError) -> ProposalOutcome {
    if error.may_have_been_executed() {
        ProposalOutcome::Unknown
    } else {
        ProposalOutcome::NotAppended
    }
}
