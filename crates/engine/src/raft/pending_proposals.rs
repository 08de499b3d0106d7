//! The proposals of this member that are not applied here yet.
//!
//! Each proposal has an ID that is part of its log entry. When this member applies the entry, the
//! ID tells which caller gets the result, no matter which member was the leader.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

use crate::api_error::ApiError;
use crate::apply::{OperationResponse, ProposalId, ResponseBudget};
use crate::platform::locks::Mutex;

/// The result of applying an operation.
pub(super) type ProposalResult = Result<OperationResponse, ApiError>;

/// How many proposals of this member may wait at a time. Further ones are refused, because they
/// would only make all of them wait longer.
const MAX_PENDING_PROPOSALS: usize = 20_000;

/// All proposals of this member that wait for their result.
#[derive(Debug)]
pub(super) struct PendingProposals {
    proposer: u64,
    serial: AtomicU64,
    response_budget: ResponseBudget,
    senders: Mutex<HashMap<u64, oneshot::Sender<ProposalResult>>>,
}

/// One proposal that waits for its result. If it is dropped, the result is discarded.
#[derive(Debug)]
pub(super) struct PendingProposal {
    all: Arc<PendingProposals>,
    serial: u64,
    result: oneshot::Receiver<ProposalResult>,
}

impl PendingProposals {
    /// `proposer` must be a random number. Otherwise the log entries of an earlier process of this
    /// member could be mistaken for proposals of this process.
    pub(super) fn new(proposer: u64, response_bytes: usize) -> Arc<PendingProposals> {
        Arc::new(PendingProposals {
            proposer,
            serial: AtomicU64::new(0),
            response_budget: ResponseBudget::new(response_bytes),
            senders: Mutex::default(),
        })
    }

    /// Registers a proposal under a new ID; `None` if [`MAX_PENDING_PROPOSALS`] are waiting.
    pub(super) fn register(self: &Arc<Self>) -> Option<PendingProposal> {
        let mut senders = self.senders.lock();
        if senders.len() >= MAX_PENDING_PROPOSALS {
            return None;
        }
        let serial = self.serial.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, result) = oneshot::channel();
        senders.insert(serial, sender);
        Some(PendingProposal { all: Arc::clone(self), serial, result })
    }

    /// The memory for the response to a proposal; `None` unless a caller in this process waits for it.
    pub(super) fn budget_for(&self, id: ProposalId) -> Option<&ResponseBudget> {
        let is_awaited =
            id.proposer == self.proposer && self.senders.lock().contains_key(&id.serial);
        is_awaited.then_some(&self.response_budget)
    }

    /// Called with the result of each operation that this member has applied. If a caller of this
    /// member waits for it, the caller gets it.
    pub(super) fn complete(&self, proposal_id: ProposalId, result: ProposalResult) {
        if proposal_id.proposer != self.proposer {
            return;
        }
        let sender = self.senders.lock().remove(&proposal_id.serial);
        if let Some(sender) = sender {
            let _ = sender.send(result); // the caller may have stopped waiting
        }
    }
}

impl PendingProposal {
    pub(super) fn proposal_id(&self) -> ProposalId {
        ProposalId { proposer: self.all.proposer, serial: self.serial }
    }

    /// The result, if it has arrived.
    pub(super) fn try_result(&mut self) -> Option<ProposalResult> {
        self.result.try_recv().ok()
    }

    /// Waits for the result; `None` if the node has stopped. If the returned future is dropped
    /// early, a later call still gets the result.
    pub(super) async fn result(&mut self) -> Option<ProposalResult> {
        (&mut self.result).await.ok()
    }
}

impl Drop for PendingProposal {
    fn drop(&mut self) {
        self.all.senders.lock().remove(&self.serial);
    }
}
