//! Applies log entries to a state whose records are damaged, and tracks which keys are then not
//! known to be as they were in the cluster.
//!
//! An operation is *doubtful* if its outcome depends on something that is not known. It is applied
//! anyway, and every key that either outcome could have written becomes uncertain. From then on the
//! revisions may be counted differently, so a comparison with a later one is doubtful too.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::compare::CompareTarget;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, TxnRequest};

use super::moves::{MoveOperation, MoveStep};
use super::range::key_range;
use super::{ApplyError, Command, Operation, State};
use crate::mvcc::{Direction, KeyRange, KeyReader, RecordHead};

/// What is not known of a state; see [the module](self).
#[derive(Debug, Default)]
pub(crate) struct Doubts {
    /// The keys whose value in the state is a placeholder for a damaged one.
    pub(crate) lost: BTreeSet<Bytes>,
    /// The keys that may have another value or lease, may be deleted, or may exist.
    pub(crate) uncertain: BTreeSet<Bytes>,
    /// Whether any key that the state lacks may exist.
    pub(crate) has_unknown_keys: bool,
    /// By how much the cluster's revision may be above that of the state.
    pub(crate) uncounted_revisions: u64,
    /// The leases that may or may not be revoked.
    leases: BTreeSet<i64>,
    /// The revision after which the state's revisions and versions may differ from the cluster's.
    exact_until: Option<i64>,
}

/// What an operation may read and write, in any branch.
#[derive(Default)]
struct Footprint<'a> {
    comparisons: Vec<&'a Compare>,
    puts: Vec<&'a PutRequest>,
    deletions: Vec<&'a DeleteRangeRequest>,
    /// Whether it fails if some revision is compacted or yet to come.
    names_revision: bool,
    revoked: Option<i64>,
}

impl<'a> Footprint<'a> {
    fn of(operation: &'a Operation) -> Footprint<'a> {
        let mut footprint = Footprint::default();
        match operation {
            Operation::Put(it) => footprint.puts.push(it),
            Operation::DeleteRange(it) => footprint.deletions.push(it),
            Operation::Txn(it) => footprint.add_txn(it),
            Operation::LeaseRevoke(it) => footprint.revoked = Some(it.id),
            _ => {}
        }
        footprint
    }

    fn add_txn(&mut self, txn: &'a TxnRequest) {
        self.comparisons.extend(&txn.compare);
        for request in txn.success.iter().chain(&txn.failure).filter_map(|it| it.request.as_ref()) {
            match request {
                Request::RequestRange(it) => self.names_revision |= it.revision != 0,
                Request::RequestPut(it) => self.puts.push(it),
                Request::RequestDeleteRange(it) => self.deletions.push(it),
                Request::RequestTxn(it) => self.add_txn(it),
            }
        }
    }
}

/// Calls `test` for the existing keys of a range until it holds, and returns whether it did.
fn any_key(state: &State, range: &KeyRange, mut test: impl FnMut(RecordHead<'_>) -> bool) -> bool {
    let visit = |it| if test(it) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    state.kv.visit_keys(range, state.revision(), Direction::Ascending, visit).is_break()
}

impl Doubts {
    /// Notes the existing keys of a range as uncertain whose records `is_uncertain` selects.
    pub(crate) fn add_uncertain(
        &mut self,
        state: &State,
        range: &KeyRange,
        is_uncertain: impl Fn(&RecordHead<'_>) -> bool,
    ) {
        any_key(state, range, |it| {
            self.uncertain.extend(is_uncertain(&it).then(|| Bytes::copy_from_slice(it.key)));
            false
        });
    }

    /// Like [`State::apply`].
    pub(crate) fn apply(
        &mut self,
        state: &mut State,
        index: u64,
        term: u64,
        command: &Command,
    ) -> Result<(), ApplyError> {
        let (caller, operation) =
            command.decode().map_err(|source| ApplyError::Undecodable { index, source })?;
        if self.has_unknown_keys || !self.uncertain.is_empty() {
            self.exact_until.get_or_insert(state.revision());
        }
        let footprint = Footprint::of(&operation);
        let is_root = state.auth().check_root(caller.as_ref()).is_ok();
        let is_doubtful = self.is_doubtful(state, &footprint, is_root);
        if is_doubtful {
            self.exact_until.get_or_insert(state.revision());
            self.doubt_writes(state, &footprint);
        }
        self.uncounted_revisions += u64::from(self.exact_until.is_some());

        let applied = state.replay(index, term, command)?;
        // A standby refuses records that do not follow its revision, which may be the wrong one.
        if let Operation::Move(MoveOperation { step: Some(MoveStep::Append(batch)), .. }) =
            &operation
            && self.exact_until.is_some()
            && applied.result.is_err()
        {
            for record in batch.records().unwrap_or_default() {
                self.uncertain.insert(record.kv.key);
                self.uncounted_revisions += 1;
            }
        }
        for change in applied.changes.iter().filter(|_| !is_doubtful) {
            let key = change.key;
            let keeps_value = |it: &&PutRequest| it.ignore_value && it.key == key;
            if change.tombstone || !footprint.puts.iter().any(keeps_value) {
                self.lost.remove(key);
            }
            // An uncertain key may have had another lease than the revoked one.
            if footprint.revoked.is_none() {
                self.uncertain.remove(key);
            }
        }
        Ok(())
    }

    fn is_doubtful(&self, state: &State, footprint: &Footprint<'_>, is_root: bool) -> bool {
        // Other users need the right to all keys of a lease, which are not known then.
        let may_be_denied = !is_root && self.exact_until.is_some();
        let is_lease_doubtful = |id: i64| id != 0 && (may_be_denied || self.leases.contains(&id));
        let is_put_doubtful = |it: &&PutRequest| {
            let needs_key = it.ignore_value || it.ignore_lease;
            is_lease_doubtful(it.lease)
                || (needs_key && self.has_uncertain(state, &it.key, &Bytes::new()))
        };
        footprint.comparisons.iter().any(|it| self.is_comparison_doubtful(state, it))
            || footprint.puts.iter().any(is_put_doubtful)
            || footprint.revoked.is_some_and(is_lease_doubtful)
            || (footprint.names_revision && self.exact_until.is_some())
    }

    fn is_comparison_doubtful(&self, state: &State, comparison: &Compare) -> bool {
        let Compare { key, range_end, .. } = comparison;
        self.has_uncertain(state, key, range_end)
            || any_key(state, &key_range(key, range_end), |head| {
                if comparison.target() == CompareTarget::Value {
                    self.lost.contains(head.key)
                } else {
                    self.exact_until.is_some_and(|it| head.revision.main > it)
                }
            })
    }

    /// Whether the range of a request may have other keys than it has in the state.
    fn has_uncertain(&self, state: &State, key: &Bytes, range_end: &Bytes) -> bool {
        let range = key_range(key, range_end);
        let is_existing_key = || range_end.is_empty() && any_key(state, &range, |_| true);
        self.uncertain.range(key.clone()..).next().is_some_and(|it| range.contains(it))
            || (self.has_unknown_keys && !is_existing_key())
    }

    fn doubt_writes(&mut self, state: &State, footprint: &Footprint<'_>) {
        self.uncertain.extend(footprint.puts.iter().map(|it| Bytes::copy_from_slice(&it.key)));
        for it in &footprint.deletions {
            self.add_uncertain(state, &key_range(&it.key, &it.range_end), |_| true);
        }
        if let Some(id) = footprint.revoked {
            self.leases.insert(id);
            self.uncertain.extend(state.lease(id).into_iter().flat_map(|it| it.keys().cloned()));
        }
    }
}
