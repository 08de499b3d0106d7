//! Writes that touch or read many keys.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{
    ApplyContext, Command, Operation, OperationResponse, ProposalId, ResponseBudget, State,
    WorkLimit,
};
use quorate_engine::mvcc::{HistoryLimits, KeyRange, StoreView};
use quorate_io::proto::etcdserverpb::range_request::SortTarget;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::apply::subject::Subject;

const KEYS: usize = 10_000;

fn txn(requests: impl IntoIterator<Item = Request>) -> Operation {
    let success = requests.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
    Operation::Txn(TxnRequest { success, ..TxnRequest::default() })
}

fn put(key: String) -> Request {
    Request::RequestPut(PutRequest { key: key.into(), value: "v".into(), ..PutRequest::default() })
}

fn list() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn deletion() -> Operation {
    Operation::DeleteRange(DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        prev_kv: true,
    })
}

fn filled() -> State {
    let mut subject = Subject::new();
    subject.apply(&txn((0..KEYS).map(|it| put(format!("k{it:05}")))));
    subject.reopen();
    subject.state
}

fn apply(
    state: &mut State,
    operation: &Operation,
    response: Option<&ResponseBudget>,
    share_index: &dyn Fn(&StoreView),
) -> Result<OperationResponse, ApiError> {
    let (index, revision) = (state.last_applied().unwrap().index + 1, state.revision());
    let context = ApplyContext { work: &mut WorkLimit::none(), response, share_index };
    let command = Command::new(ProposalId::default(), operation);
    let applied = state.apply_within(index, 1, &command, context).unwrap();
    assert_eq!(state.revision(), revision + 1, "the write is made in any case");
    applied.result
}

#[test]
fn responses_share_a_budget_and_one_beyond_it_is_given_up_without_undoing_its_write() {
    // A noted pair takes 16 bytes, so this holds one list but not two.
    let (mut state, budget) = (filled(), ResponseBudget::new(20 * KEYS));
    let mut write_and_read = |range, budget| {
        apply(
            &mut state,
            &txn([put("other".into()), Request::RequestRange(range)]),
            budget,
            &|_| {},
        )
    };
    let first = write_and_read(list(), Some(&budget)).unwrap();
    assert!(matches!(first, OperationResponse::Large(..)));
    assert_eq!(write_and_read(list(), Some(&budget)), Err(ApiError::WriteResponseTooLarge));
    drop(first);
    let sorted = RangeRequest { sort_target: SortTarget::Mod.into(), ..list() };
    assert_eq!(write_and_read(sorted.clone(), Some(&budget)), Err(ApiError::WriteResponseTooLarge));
    assert!(write_and_read(list(), Some(&budget)).is_ok());
    assert!(matches!(write_and_read(sorted, None), Ok(OperationResponse::Txn(_))));

    let nothing = ResponseBudget::new(0);
    assert!(write_and_read(RangeRequest { limit: 500, ..list() }, Some(&nothing)).is_ok());
    assert!(matches!(
        apply(&mut state, &deletion(), Some(&nothing), &|_| {}),
        Ok(OperationResponse::Large(..))
    ));
}

#[test]
fn readers_that_share_the_index_of_a_deletion_see_nothing_of_it() {
    let mut copy = filled();
    let read = |state: &State| {
        let limits = HistoryLimits { changes: 10, bytes: 1000, scanned_records: 10 };
        let history = state.kv.read_history(1, &KeyRange::One("k00000".into()), limits).unwrap();
        (state.range(&RangeRequest { limit: 10, ..list() }).unwrap(), history)
    };
    let (before, served, steps) = (read(&copy), RefCell::new(copy.clone()), Cell::new(0));
    let share_index = |index: &StoreView| {
        served.borrow_mut().kv.adopt_index(index);
        assert_eq!(read(&served.borrow()), before);
        steps.set(steps.get() + 1);
    };
    apply(&mut copy, &deletion(), None, &share_index).unwrap();
    assert_eq!((steps.get(), read(&copy).0.count), (2, 0));
}

#[test]
fn kept_values_count_as_work() {
    let mut subject = Subject::new();
    let (keys, value) = (["a", "b", "c", "d", "e"], Bytes::from(vec![0; 1_000_000]));
    let request = |key: &'static str| PutRequest { key: key.into(), ..PutRequest::default() };
    for key in keys {
        subject.apply(&Operation::Put(PutRequest { value: value.clone(), ..request(key) }));
    }
    let index = subject.state.last_applied().unwrap().index + 1;
    for (count, fits_one_step) in [(5, false), (4, true)] {
        let keep = |key| Request::RequestPut(PutRequest { ignore_value: true, ..request(key) });
        let puts = txn(keys.into_iter().take(count).map(keep));
        let context =
            ApplyContext { work: &mut WorkLimit::one_step(), response: None, share_index: &|_| {} };
        let command = Command::new(ProposalId::default(), &puts);
        let applied = subject.state.apply_within(index, 1, &command, context).ok();
        let copied = applied.map(|it| it.changes.value_bytes());
        assert_eq!(copied, fits_one_step.then_some(count * value.len()));
    }
}
