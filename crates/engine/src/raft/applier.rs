//! Applies committed entries to the state, and reports their results to proposers, watches and the
//! lessor.
//!
//! Nearly all entries are applied on raft's thread, because handing them to another one and back
//! would take longer. One that is much work, or needs a value from the disk, is applied on another
//! thread (`state_lock.rs`), and raft continues meanwhile.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::storage::EntryResponder;
use quorate_io::clock::Moment;
use quorate_types::MemberId;

use super::adapter::types::{
    EmptyResponse, Entry, LogCommand, RaftTypes, StoredMembership, configured_members,
};
use super::applied_state::{AppliedState, RaftShared};
use super::exit::RaftExit;
use super::pending_proposals::ProposalResult;
use super::state_lock::StateWriter;
use crate::apply::{
    AppliedOperation, ApplyContext, ApplyError, Command, LeaseChange, Operation, OperationResponse,
    ProposalId, State, WorkLimit,
};
use crate::checkpoint::without_waiting;
use crate::limits::Limit;
use crate::mvcc::{RecordList, StoreView};
use crate::platform::{self, InjectedBug, threads};

/// An entry that takes longer than this for each unit of its work is taken to hang. It is about 50
/// times the usual time, so that a leader does not hand over for an entry that is slow everywhere.
const MAX_TIME_PER_WORK: Duration = Duration::from_micros(100);
/// No entry is expected to take more election timeouts than this.
const MAX_EXPECTED_TIMEOUTS: u32 = 30;

type CommittedEntry = EntryResponder<RaftTypes>;

/// What has to be reported about some applied entries once the state is unlocked.
#[derive(Default)]
struct Report {
    entries: Vec<CommittedEntry>,
    results: Vec<(ProposalId, ProposalResult)>,
    changes: RecordList,
    revision: i64,
    lease_changed: bool,
    has_gap: bool,
}

impl RaftShared {
    /// Applies and reports the first entries: as many as the limit allows, and one more if that needs
    /// another thread.
    pub(super) async fn apply_next_entries(
        self: &Arc<Self>,
        entries: &mut VecDeque<CommittedEntry>,
        limit: &mut WorkLimit,
    ) -> io::Result<()> {
        let writer = self.applied_state.writer().await;
        let (started_at, mut report) = (self.clock.monotonic(), Report::default());
        let needs_thread = self.apply_in_place(&writer, entries, limit, &mut report);
        let deliveries = report.changes.len() * self.change_listener.watch_count();
        if Limit::DeliveriesInPlace.is_exceeded_by(deliveries) {
            let shared = Arc::clone(self);
            let sent = threads::run_blocking(move || shared.send_report(report, started_at));
            sent.await.ok_or_else(panic_error)?;
        } else {
            self.send_report(report, started_at);
        }
        if let Some(entry) = entries.pop_front_if(|_| needs_thread) {
            self.apply_to_copy(writer, entry, limit.refused).await?;
        } else if entries.is_empty() {
            return Ok(());
        } else {
            drop(writer);
            tokio::task::yield_now().await;
        }
        *limit = WorkLimit::one_step();
        Ok(())
    }

    /// Applies the first entries, up to the limit. Returns whether the next one cannot be applied on
    /// this thread at all. So an error is always reported from the other thread.
    fn apply_in_place(
        &self,
        writer: &StateWriter,
        entries: &mut VecDeque<CommittedEntry>,
        limit: &mut WorkLimit,
        report: &mut Report,
    ) -> bool {
        let mut applied_state = writer.lock();
        without_waiting(|| {
            while let Some((entry, _)) = entries.front() {
                match applied_state.apply_entry(entry, self, limit, &|_| {}) {
                    Err(ApplyError::OverLimit) => {
                        return Limit::WorkPerStep.is_exceeded_by(limit.refused);
                    }
                    Err(_) => return true,
                    Ok(applied) => self.record(&applied_state.state, applied, report),
                }
                report.entries.extend(entries.pop_front());
            }
            false
        })
    }

    async fn apply_to_copy(
        self: &Arc<Self>,
        writer: StateWriter,
        entry: CommittedEntry,
        work: usize,
    ) -> io::Result<()> {
        let (applier, shared, started_at) =
            (Arc::clone(self), Arc::clone(self), self.clock.monotonic());
        let mut done = pin!(writer.change_copy(
            move |copy, writer| {
                let share_index = |index: &StoreView| {
                    let _former = writer.lock().state.kv.adopt_index(index);
                };
                (copy.apply_entry(&entry.0, &applier, &mut WorkLimit::none(), &share_index), entry)
            },
            move |applied_state, (applied, entry)| {
                let mut report = Report { entries: vec![entry], ..Report::default() };
                shared.record(&applied_state.state, applied?, &mut report);
                drop(applied_state);
                shared.send_report(report, started_at);
                Ok::<_, ApplyError>(())
            },
        ));
        let expected = MAX_TIME_PER_WORK.saturating_mul(u32::try_from(work).unwrap_or(u32::MAX));
        let expected = expected.min(MAX_EXPECTED_TIMEOUTS * self.election_timeout);
        let result = match tokio::time::timeout(expected, &mut done).await {
            Ok(result) => result,
            Err(_) => self.apply_wait.time(done).await,
        };
        let result = result.ok_or_else(panic_error)?;
        result.map_err(|error| {
            self.exit.report(RaftExit::from(&error));
            io::Error::other(error)
        })
    }

    /// Makes the changes that belong to an applied entry and are not part of the state. The state
    /// has to be locked, so that nobody sees the one without the other.
    fn record(&self, state: &State, applied: Option<AppliedOperation>, report: &mut Report) {
        report.revision = state.revision();
        let Some(AppliedOperation { proposal_id, result, changes, lease_change }) = applied else {
            return self.report_own_removal(state);
        };
        self.logins.on_applied(&result);
        if let Ok(OperationResponse::Moved { has_gap, resumes_leases }) = result {
            report.has_gap |= has_gap;
            self.moves_changed.send_replace(());
            let mut lessor = self.lessor.lock();
            if resumes_leases && lessor.is_active() {
                let leases = state.leases().map(|it| (it.id(), it.ttl()));
                lessor.start_tracking(leases, self.clock.monotonic(), self.election_timeout);
                report.lease_changed = true;
            }
        }
        report.results.push((proposal_id, result));
        report.changes.append(changes);
        report.lease_changed |= lease_change.is_some();
        match lease_change {
            Some(LeaseChange::Granted { id, ttl }) => {
                self.lessor.lock().add(id, ttl, self.clock.monotonic());
            }
            Some(LeaseChange::Revoked { id }) => self.lessor.lock().remove(id),
            None => {}
        }
    }

    fn send_report(&self, report: Report, started_at: Moment) {
        let Some(last) = report.entries.last().map(|it| it.0.log_id) else { return };
        let took = self.clock.monotonic().since(started_at);
        if took > self.slow_apply_threshold {
            let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            let (revision, changed_keys) = (report.revision, report.changes.len());
            tracing::warn!(revision, changed_keys, took_ms, "apply request took too long");
            self.counters.slow_applies.add_one();
        }
        self.report_next_to_apply(last.index + 1);
        if report.lease_changed {
            self.lessor_changed.notify_one();
        }
        if report.has_gap {
            self.change_listener.on_replaced();
        }
        if !report.changes.is_empty() {
            self.change_listener.on_applied(&report.changes, report.revision);
        }
        for (proposal_id, result) in report.results {
            self.pending_proposals.complete(proposal_id, result);
        }
        for responder in report.entries.into_iter().filter_map(|it| it.1) {
            responder.send(EmptyResponse);
        }
        // This comes last. A proposal that has no result yet fails when an entry of a later term is
        // applied, so all results must have been sent before.
        self.report_applied_term(*last.leader_id);
    }
}

fn panic_error() -> io::Error {
    io::Error::other("applying an entry has panicked")
}

impl AppliedState {
    /// Applies an entry, and returns the outcome if it has an operation. An error changes nothing.
    fn apply_entry(
        &mut self,
        entry: &Entry,
        shared: &RaftShared,
        work: &mut WorkLimit,
        share_index: &dyn Fn(&StoreView),
    ) -> Result<Option<AppliedOperation>, ApplyError> {
        let (index, term) = (entry.log_id.index, *entry.log_id.leader_id);
        match &entry.payload {
            EntryPayload::Blank => self.state.apply_blank(index, term)?,
            EntryPayload::Normal(LogCommand(command)) => {
                let reversed = platform::is_injected(InjectedBug::TxnOrderDiffers)
                    .then(|| reverse_txn_on_odd_members(command, shared.ids.member));
                let command = reversed.as_ref().unwrap_or(command);
                let response = shared.pending_proposals.budget_for(command.proposal_id());
                let context = ApplyContext { work, response, share_index };
                let applied = self.state.apply_within(index, term, command, context)?;
                // A put with `ignore_value` writes more than its command has.
                let bytes = command.as_bytes().len().max(applied.changes.value_bytes());
                shared.unwritten_bytes.fetch_add(bytes, Ordering::Relaxed);
                return Ok(Some(applied));
            }
            EntryPayload::Membership(membership) => {
                self.state.apply_membership(index, term, configured_members(membership))?;
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                self.is_membership_unsaved = true;
            }
        }
        Ok(None)
    }
}

/// Reverses the operations of a transaction on every member with an odd ID, which makes the
/// members' states differ: [`InjectedBug::TxnOrderDiffers`].
fn reverse_txn_on_odd_members(command: &Command, member: MemberId) -> Command {
    match command.operation() {
        Ok(Operation::Txn(mut txn)) if member.0 % 2 == 1 => {
            txn.success.reverse();
            Command::new(command.proposal_id(), &Operation::Txn(txn))
        }
        _ => command.clone(),
    }
}
