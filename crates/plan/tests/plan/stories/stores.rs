//! What people are told of alarms and of the quota.

use quorate_cluster::{Alarm, MemberId, ObservedStore};
use quorate_plan::{Step, StoreProblem, Suspect, next_step};

use super::paper::{Paper, name};

/// The problem of a healthy cluster with this quota in its spec, in which one member has this store.
fn problem_of(quota: Option<u64>, store: ObservedStore) -> Option<StoreProblem> {
    let mut paper = Paper::well(3);
    paper.wanted.options.quota_backend_bytes = quota;
    paper.wanted.upkeep.disarms_no_space = false;
    paper.seen.stores = [(name(1), ObservedStore::default()), (name(3), store)].into();
    assert_eq!(next_step(&paper.wanted, &paper.seen), Step::Done);
    StoreProblem::find(&paper.wanted, &paper.seen)
}

#[test]
fn the_quota_is_the_one_that_a_member_reports_or_else_that_of_the_spec() {
    for (of_spec, quota_bytes, bytes_in_use, is_nearly_full) in [
        (Some(1000), None, 800, false),
        (Some(1000), None, 801, true),
        (Some(9000), Some(1000), 801, true),
        (Some(0), None, 1 << 30, false),
        (None, None, 2 << 30, true),
        (None, Some(u64::MAX), 2 << 30, false),
    ] {
        let store = ObservedStore { bytes_in_use, quota_bytes, ..ObservedStore::default() };
        let expected = is_nearly_full.then_some(StoreProblem::QuotaNearlyFull);
        assert_eq!(problem_of(of_spec, store.clone()), expected, "{of_spec:?}, {store:?}");
    }
}

#[test]
fn nobody_is_told_to_just_disarm_while_a_member_may_be_corrupt() {
    for (ids, suspect) in [
        (vec![Some(9), Some(2), None], Suspect::Node(name(2))),
        (vec![Some(9), None], Suspect::Unknown),
        (vec![Some(9)], Suspect::Unlisted(vec![MemberId(9)])),
    ] {
        let corrupt = ids.into_iter().map(|id| Alarm::Corrupt(id.map(MemberId)));
        let alarms = corrupt.chain([Alarm::NoSpace]).collect();
        let store = ObservedStore { alarms, ..ObservedStore::default() };
        assert_eq!(problem_of(None, store), Some(StoreProblem::Corrupt(suspect)));
    }
}
