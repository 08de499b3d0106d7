//! Requests that have to succeed while no value can be read, because they need none.

use std::sync::atomic::Ordering;

use quorate_engine::apply::{Operation, OperationResponse};
use quorate_io::proto::etcdserverpb::compare::CompareTarget;
use quorate_io::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::apply::ops::Op;
use crate::apply::subject::{Answer, Subject};

#[test]
fn no_value_is_read_that_is_not_returned_and_a_large_one_not_while_an_entry_is_applied() {
    let mut it = Subject::new();
    let put = |key: &'static str| PutRequest {
        key: key.into(),
        value: vec![1; 200_000].into(),
        ..PutRequest::default()
    };
    for key in ["a", "b", "c"] {
        it.apply(&Operation::Put(put(key)));
    }
    it.reopen();
    it.disk.broken.store(true, Ordering::Relaxed);
    // This value is the only one in memory, and comes first in every descending order.
    it.apply(&Operation::Put(PutRequest { ignore_lease: true, ..put("c") })).result.unwrap();

    let (key, range_end) = (|| "a".into(), || "z".into());
    let targets =
        [CompareTarget::Version, CompareTarget::Create, CompareTarget::Mod, CompareTarget::Lease];
    for (sort, target) in
        [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod]
            .into_iter()
            .zip(targets)
    {
        for (keys_only, limit, min_mod_revision, expected) in
            [(true, 0, 0, 3), (false, 1, 0, 1), (false, 0, 5, 1)]
        {
            let range = RangeRequest {
                key: key(),
                range_end: range_end(),
                keys_only,
                limit,
                min_mod_revision,
                sort_target: sort.into(),
                sort_order: SortOrder::Descend.into(),
                ..RangeRequest::default()
            };
            let Ok(Answer::Range(found)) = it.ask(&Op::Range(range.clone())) else {
                panic!("{range:?}")
            };
            assert_eq!(
                (found.kvs.len(), found.count, &found.kvs[0].key[..]),
                (expected, 3, &b"c"[..])
            );

            let compare = vec![Compare {
                key: key(),
                range_end: range_end(),
                target: target.into(),
                ..Compare::default()
            }];
            let ops = [Request::RequestPut(put("z")), Request::RequestRange(range)]
                .map(|it| RequestOp { request: Some(it) });
            it.ask(&Op::Do(Operation::Txn(TxnRequest {
                compare,
                success: ops.to_vec(),
                failure: ops.to_vec(),
            })))
            .unwrap();
        }
    }
    let deletion = DeleteRangeRequest { key: key(), range_end: range_end(), prev_kv: true };
    assert!(matches!(
        it.apply(&Operation::DeleteRange(deletion)).result,
        Ok(OperationResponse::Large(..))
    ));
}
