//! What is tested: a state behind the checks that a service makes, on a disk that it can be
//! opened from again.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{
    self, AppliedOperation, Command, LeaseChange, NO_QUOTA, Operation, OperationCounts,
    OperationResponse, ProposalId, ReadOnlyTxn, ReadRequest, ResponseEncoder, State, check,
};
use quorate_engine::mvcc::{Record, RecordRef, RecordSource, Revision, StoreError};
use quorate_io::proto::etcdserverpb::RangeResponse;
use quorate_io::proto::etcdserverpb::response_op::Response;

use crate::apply::ops::{MAX_TXN_OPS, Op};

/// An answer of either kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To a read.
    Range(RangeResponse),
    /// To anything else.
    Done(OperationResponse),
}

/// A checkpoint as it should be.
#[derive(Default)]
pub struct Disk {
    records: Mutex<BTreeMap<Revision, Record>>,
    metadata: Mutex<BTreeMap<Bytes, Bytes>>,
    /// Nothing can be read while this is set.
    pub broken: AtomicBool,
}

impl Disk {
    fn works(&self) -> Result<(), StoreError> {
        if self.broken.load(Ordering::Relaxed) {
            return Err(StoreError::Io("it is broken".to_owned()));
        }
        Ok(())
    }
}

impl RecordSource for Disk {
    fn get(&self, at: Revision) -> Result<Option<Record>, StoreError> {
        self.works()?;
        Ok(self.records.lock().get(&at).cloned())
    }

    fn scan(
        &self,
        from: Revision,
        to: i64,
        see: &mut dyn FnMut(RecordRef<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.works()?;
        let to = Revision { main: to, sub: i64::MAX };
        let records = self.records.lock();
        for record in records.range((Bound::Included(from), Bound::Included(to))) {
            if see(record.1.borrowed()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// The response as a client decodes it.
fn complete<T: Message + Default>(
    (message, unread): apply::Answer<T>,
    kind: fn(T) -> Response,
) -> T {
    let Some(unread) = unread else { return message };
    let (mut encoder, mut bytes) = (ResponseEncoder::new(kind(message), *unread), Vec::new());
    while encoder.remaining_bytes() > 0 {
        bytes.extend_from_slice(&encoder.next_chunk(50_000).unwrap());
    }
    T::decode(&bytes[..]).unwrap()
}

/// A state.
pub struct Subject {
    pub state: State,
    pub disk: Arc<Disk>,
    index: u64,
    /// What the last operation did beside its answer.
    pub changes: Vec<Record>,
    pub lease: Option<LeaseChange>,
}

impl Subject {
    pub fn new() -> Subject {
        Subject::with_quota(NO_QUOTA)
    }

    pub fn with_quota(quota: u64) -> Subject {
        let disk = Arc::new(Disk::default());
        let state = State::new(disk.clone(), quota);
        Subject { state, disk, index: 0, changes: Vec::new(), lease: None }
    }

    /// Does what a service and the log do.
    pub fn ask(&mut self, op: &Op) -> Result<Answer, ApiError> {
        self.changes.clear();
        self.lease = None;
        match op {
            Op::Range(it) => {
                check::check_range(it)?;
                let answer =
                    it.answer(&self.state.kv, usize::MAX, &mut OperationCounts::default())?;
                Ok(Answer::Range(complete(answer, Response::ResponseRange)))
            }
            Op::Do(operation) => {
                let mut operation = operation.clone();
                match &mut operation {
                    Operation::Put(it) => check::check_put(it)?,
                    Operation::DeleteRange(it) => check::check_delete_range(it)?,
                    Operation::Txn(it) => check::check_txn(it, MAX_TXN_OPS)?,
                    Operation::LeaseGrant(it) => check::check_lease_grant(it, 2)?,
                    _ => {}
                }
                if let Operation::Txn(it) = &operation
                    && ReadOnlyTxn::of(it).is_some()
                {
                    let answer =
                        it.answer(&self.state.kv, usize::MAX, &mut OperationCounts::default())?;
                    return Ok(Answer::Done(OperationResponse::Txn(complete(
                        answer,
                        Response::ResponseTxn,
                    ))));
                }
                let applied = self.apply(&operation);
                self.changes = applied.changes.to_records();
                self.lease = applied.lease_change;
                Ok(Answer::Done(match applied.result?.into_answer() {
                    (OperationResponse::Txn(it), unread) => {
                        OperationResponse::Txn(complete((it, unread), Response::ResponseTxn))
                    }
                    (OperationResponse::DeleteRange(it), unread) => OperationResponse::DeleteRange(
                        complete((it, unread), Response::ResponseDeleteRange),
                    ),
                    (other, _) => other,
                }))
            }
        }
    }

    /// Has the next entry of the log applied.
    pub fn apply(&mut self, operation: &Operation) -> AppliedOperation {
        self.index += 1;
        let proposal_id = ProposalId { proposer: 1, serial: self.index };
        let command = Command::new(proposal_id, operation);
        let replayed = self.state.clone().replay(self.index, 1, &command).expect("applies");
        let applied = self.state.apply(self.index, 1, &command).expect("applies");
        assert_eq!(applied.proposal_id, proposal_id);
        // A member that makes no response has to come to the same result.
        assert_eq!(replayed.changes, applied.changes);
        assert_eq!(
            applied.changes.size() as u64,
            applied.changes.iter().map(|it| it.size()).sum::<u64>()
        );
        assert_eq!(replayed.result.as_ref().err(), applied.result.as_ref().err());
        applied
    }

    /// Writes what is new.
    pub fn checkpoint(&mut self, sweep: usize) {
        let progress = self.state.take_checkpoint_delta(sweep);
        let last = progress.records.iter().last().map(|it| it.revision.main);
        let mut records = self.disk.records.lock();
        records.extend(progress.records.to_records().into_iter().map(|it| (it.revision, it)));
        for it in progress.removed {
            records.remove(&it);
        }
        drop(records);
        let mut metadata = self.disk.metadata.lock();
        for (name, blob) in progress.metadata {
            match blob {
                Some(blob) => metadata.insert(name, blob),
                None => metadata.remove(&name),
            };
        }
        drop(metadata);
        if let Some(last) = last {
            self.state.kv.mark_written(last, 0);
        }
    }

    /// Dies after a checkpoint and comes back.
    pub fn reopen(&mut self) {
        self.checkpoint(usize::MAX);
        let metadata = self.disk.metadata.lock().clone();
        let state = State::open(self.disk.clone(), metadata, self.state.quota()).expect("opens");
        assert_eq!(state.metadata(), self.state.metadata());
        self.state = state;
    }
}
