//! What is kept of a state, what it is opened from, and what stops it.

use std::sync::Arc;

use bytes::Bytes;
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{
    ApplyError, CheckpointDelta, Command, ConfiguredMember, LeaseChange, MemberAttributes,
    NO_QUOTA, OpenStateError, Operation, OperationResponse, ProposalId, State,
    decode_snapshot_metadata,
};
use quorate_engine::checkpoint::{Batch, Checkpoint, DiskCheckpoint};
use quorate_io::proto::etcdserverpb::{
    AlarmRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
};
use quorate_types::{Incarnation, MemberId};

use crate::apply::ops::{Op, corners};
use crate::apply::subject::Subject;

fn seat(id: u64, voter: bool, wants_vote: bool) -> ConfiguredMember {
    let peer_urls = vec![format!("http://127.0.0.{id}:2380")];
    ConfiguredMember { id: MemberId(id), peer_urls, voter, wants_vote }
}

fn publish(member: u64, incarnation: u64) -> Operation {
    let client_urls = vec![format!("http://127.0.0.{member}:2379")];
    Operation::Publish(MemberAttributes {
        member,
        name: format!("m{member}"),
        client_urls,
        incarnation,
    })
}

fn command(operation: &Operation) -> Command {
    Command::new(ProposalId::default(), operation)
}

/// A state that has something of everything.
fn rich() -> Subject {
    let mut it = Subject::new();
    for id in [1, 2, -3] {
        it.apply(&Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })).result.unwrap();
    }
    for (key, lease) in [("z", 1), ("a", 1), ("m", 2), ("n", 0)] {
        let put = PutRequest { key: key.into(), lease, ..PutRequest::default() };
        it.apply(&Operation::Put(put)).result.unwrap();
    }
    let nospace = AlarmRequest { action: 1, member_id: 1, alarm: 1 };
    it.apply(&Operation::Alarm(nospace)).result.unwrap();
    it
}

#[test]
fn a_snapshots_head_opens_as_the_same_state() {
    let mut it = rich();
    it.checkpoint(usize::MAX);
    let index = it.state.last_applied().unwrap().index;
    it.state
        .apply_membership(index + 1, 3, vec![seat(1, true, false), seat(2, false, true)])
        .unwrap();
    it.state.apply(index + 2, 3, &command(&publish(1, 77))).unwrap();
    it.state.apply_membership(index + 3, 3, vec![seat(1, true, false)]).unwrap();
    it.state.apply_blank(index + 4, 4).unwrap();

    let head = it.state.encode_snapshot_metadata();
    let opened =
        State::open(it.disk.clone(), decode_snapshot_metadata(head.clone()).unwrap(), NO_QUOTA);
    let opened = opened.unwrap();
    assert_eq!(opened.metadata(), it.state.metadata());
    assert_eq!(opened.last_applied(), it.state.last_applied());
    assert!(opened.leases().eq(it.state.leases()));
    assert!(opened.members().eq(it.state.members()));
    assert!(opened.is_removed(MemberId(2)) && !opened.is_removed(MemberId(1)));
    let keys: Vec<_> = opened.lease(1).unwrap().keys().cloned().collect();
    assert_eq!(keys, ["a", "z"]);

    let cut = decode_snapshot_metadata(head.slice(..head.len() - 1));
    assert!(matches!(cut, Err(OpenStateError::Damaged { .. })), "{cut:?}");
}

/// A state, and the real thing to keep it in.
fn write(state: &mut State, checkpoint: &DiskCheckpoint) {
    let CheckpointDelta { records, removed, metadata, applied } = state.take_checkpoint_delta(10);
    let applied = applied.map_or(0, |it| it.index);
    let last = records.iter().last().map_or(0, |it| it.revision.main);
    checkpoint.write(&Batch { puts: records, removes: removed, metadata, applied }).unwrap();
    state.kv.mark_written(last, 0);
}

#[test]
fn a_state_kept_on_disk_is_the_same_after_each_restart() {
    let home = tempfile::tempdir().unwrap();
    let mut checkpoint = Arc::new(DiskCheckpoint::create(home.path()).unwrap());
    let mut state = State::new(checkpoint.clone(), NO_QUOTA);
    let mut other = Subject::new();
    let lease = Operation::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 });
    let put = |key, lease| {
        let key = Bytes::from_static(key);
        Operation::Put(PutRequest { key, lease, ..PutRequest::default() })
    };
    let mut log = vec![lease, put(b"a:b", 1), put(b"\0", 0), put(b"\xff", 1), put(b"x", 1)];
    log.extend(corners().into_iter().filter_map(|it| match it {
        Op::Do(it) => Some(it),
        Op::Range(_) => None,
    }));
    for (index, operation) in (1..).zip(&log) {
        state.apply(index, 1, &command(operation)).unwrap();
        other.apply(operation);
        if index % 3 == 0 {
            write(&mut state, &checkpoint);
        }
        if index % 7 == 0 {
            write(&mut state, &checkpoint);
            checkpoint.flush().unwrap();
            drop((state, checkpoint));
            checkpoint = Arc::new(DiskCheckpoint::open(home.path()).unwrap());
            let metadata = checkpoint.all_metadata(b"").unwrap();
            state = State::open(checkpoint.clone(), metadata, NO_QUOTA).unwrap();
        }
        assert_eq!(state.metadata(), other.state.metadata(), "entry {index}");
        assert_eq!(state.kv.hash(0), other.state.kv.hash(0), "entry {index}");
        assert_eq!(state.kv.bytes_in_use(), other.state.kv.bytes_in_use(), "entry {index}");
        assert!(state.leases().eq(other.state.leases()), "entry {index}");
    }
}

#[test]
fn a_checkpoint_is_told_only_what_changed() {
    let mut it = rich();
    let names = |it: &mut Subject| {
        let metadata = it.state.take_checkpoint_delta(10).metadata.into_iter();
        metadata
            .map(|(name, blob)| (name.escape_ascii().to_string(), blob.is_some()))
            .collect::<Vec<_>>()
    };
    assert_eq!(names(&mut it).len(), 6);
    assert_eq!(names(&mut it), [("apply/state".to_owned(), true)]);
    it.apply(&Operation::LeaseRevoke(LeaseRevokeRequest { id: -3 })).result.unwrap();
    let gone = "apply/lease/".to_owned() + &"\\xff".repeat(7) + "\\xfd";
    assert_eq!(names(&mut it), [("apply/state".to_owned(), true), (gone, false)]);
}

#[test]
fn what_was_kept_and_cannot_be_understood_is_said() {
    let mut it = rich();
    it.checkpoint(usize::MAX);
    let metadata = it.state.metadata();
    let open =
        |metadata: Vec<(Bytes, Bytes)>| State::open(it.disk.clone(), metadata, NO_QUOTA).err();

    assert!(open(metadata.clone()).is_none());
    let other = (Bytes::from("raft/vote"), Bytes::from("\u{ff}"));
    assert!(open([metadata.clone(), vec![other]].concat()).is_none(), "others' blobs are theirs");
    for n in 0..metadata.len() {
        let mut broken = metadata.clone();
        broken[n].1 = Bytes::from_static(b"\xff\xff\xff");
        let name = broken[n].0.escape_ascii().to_string();
        let error = open(broken).expect("broken");
        assert!(
            matches!(&error, OpenStateError::Damaged { name: it, .. } if *it == name),
            "{error}"
        );
    }
    assert!(
        matches!(open(metadata[1..].to_vec()), Some(OpenStateError::Damaged { .. })),
        "no state"
    );
    let mut short = metadata.clone();
    short[3].0 = Bytes::from_static(b"apply/lease/1");
    assert!(matches!(open(short), Some(OpenStateError::Damaged { .. })), "no ID");
    let mut newer = metadata.clone();
    newer[0].1 = Bytes::from_static(&[8, 4]);
    assert!(matches!(open(newer), Some(OpenStateError::Newer { found: 4 })));
}

#[test]
fn an_entry_out_of_order_or_unreadable_stops_it_and_changes_nothing() {
    let mut it = rich();
    let before = it.state.metadata();
    let last = it.state.last_applied().unwrap().index;
    let put = command(&Operation::Put(PutRequest { key: "k".into(), ..PutRequest::default() }));
    for index in [last, last + 2, 0] {
        let error = it.state.apply(index, 1, &put).unwrap_err();
        assert!(
            matches!(error, ApplyError::OutOfOrder { applied, .. } if applied == last),
            "{error}"
        );
        assert!(it.state.apply_blank(index, 1).is_err());
        assert!(it.state.apply_membership(index, 1, Vec::new()).is_err());
    }
    for garbage in [&[99; 17][..], &[1; 40]] {
        let garbage = Command::from_bytes(Bytes::from_static(garbage)).unwrap();
        let error = it.state.apply(last + 1, 1, &garbage).unwrap_err();
        assert!(matches!(error, ApplyError::Undecodable { .. }), "{error}");
    }
    assert_eq!(it.state.metadata(), before);
    it.state.apply(last + 1, 1, &put).unwrap();
}

#[test]
fn a_voter_to_be_is_shown_unstarted_and_a_strangers_word_is_not_taken() {
    let mut state = Subject::new().state;
    state.apply_membership(0, 1, vec![seat(1, true, false)]).unwrap();
    let both = vec![seat(2, false, true), seat(1, true, false), seat(3, false, false)];
    state.apply_membership(1, 1, both).unwrap();
    let say = |state: &mut State, it: Operation| {
        let next = state.last_applied().unwrap().index + 1;
        state.apply(next, 1, &command(&it)).unwrap().result
    };
    for id in [1, 2, 3] {
        assert_eq!(say(&mut state, publish(id, id * 10)), Ok(OperationResponse::Published));
    }
    assert_eq!(say(&mut state, publish(4, 1)), Err(ApiError::MemberNotFound));
    assert_eq!(say(&mut state, publish(2, 21)), Err(ApiError::MemberExists), "other data, same ID");
    assert_eq!(state.member(MemberId(2)).unwrap().incarnation, Some(Incarnation(20)));

    let list = state.member_list();
    let shown: Vec<_> = list.iter().map(|it| (it.id, it.name.as_str(), it.is_learner)).collect();
    assert_eq!(shown, [(1, "m1", false), (2, "", false), (3, "m3", true)]);
    assert!(list[1].client_urls.is_empty());

    let promoted = vec![seat(1, true, false), seat(2, true, true)];
    let next = state.last_applied().unwrap().index + 1;
    state.apply_membership(next, 2, promoted).unwrap();
    let list = state.member_list();
    assert_eq!((list.len(), list[1].name.as_str()), (2, "m2"));
    assert!(state.removed_ids().eq([MemberId(3)]));
    assert_eq!(say(&mut state, publish(3, 30)), Err(ApiError::MemberNotFound));
}

#[test]
fn an_ended_lease_takes_its_keys_along_in_one_revision() {
    let mut it = rich();
    let nospace_off = AlarmRequest { action: 2, member_id: 1, alarm: 1 };
    it.apply(&Operation::Alarm(nospace_off)).result.unwrap();
    // Bound to another lease meanwhile: not this one's any more.
    let moved = PutRequest { key: "z".into(), lease: 2, ..PutRequest::default() };
    it.apply(&Operation::Put(moved)).result.unwrap();
    let kept = PutRequest { key: "z".into(), ignore_lease: true, ..PutRequest::default() };
    it.apply(&Operation::Put(kept)).result.unwrap();
    let before = it.state.revision();
    let ended = it.apply(&Operation::LeaseRevoke(LeaseRevokeRequest { id: 2 }));
    let Ok(OperationResponse::LeaseRevoke(answer)) = ended.result else { panic!("{ended:?}") };
    assert_eq!(answer.header.unwrap().revision, before + 1);
    assert_eq!(ended.lease_change, Some(LeaseChange::Revoked { id: 2 }));
    let keys: Vec<_> = ended.changes.to_records().into_iter().map(|it| it.kv.key).collect();
    assert_eq!(keys, ["m", "z"]);
    assert!(ended.changes.iter().all(|it| it.tombstone));
    assert_eq!(it.state.lease(1).unwrap().keys().collect::<Vec<_>>(), ["a"]);
    // A lease without keys moves no revision.
    let ended = it.apply(&Operation::LeaseRevoke(LeaseRevokeRequest { id: -3 }));
    assert!(ended.result.is_ok() && ended.changes.is_empty());
    assert_eq!(it.state.revision(), before + 1);
}

#[test]
fn a_store_that_fails_stops_it_before_anything_of_the_entry_is_done() {
    use std::sync::atomic::Ordering;

    use quorate_io::proto::etcdserverpb::request_op::Request;
    use quorate_io::proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};

    let mut it = rich();
    let nospace_off = AlarmRequest { action: 2, member_id: 1, alarm: 1 };
    it.apply(&Operation::Alarm(nospace_off)).result.unwrap();
    it.checkpoint(usize::MAX);
    let before = it.state.metadata();
    let next = it.state.last_applied().unwrap().index + 1;

    let new = PutRequest { key: "new".into(), ..PutRequest::default() };
    let old = PutRequest { key: "a".into(), prev_kv: true, lease: 2, ..PutRequest::default() };
    let read = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let puts = [new, old.clone()].map(|it| RequestOp { request: Some(Request::RequestPut(it)) });
    let txn = Operation::Txn(TxnRequest { success: puts.into(), ..TxnRequest::default() });
    it.disk.broken.store(true, Ordering::Relaxed);
    for operation in [Operation::Put(old), txn.clone()] {
        let error = it.state.apply(next, 1, &command(&operation)).unwrap_err();
        assert!(matches!(error, ApplyError::Store { index, .. } if index == next), "{error}");
    }
    assert_eq!(it.state.range(&read), Err(ApiError::StorageFailed));
    let failed = State::open(it.disk.clone(), before.clone(), NO_QUOTA);
    assert!(matches!(failed, Err(OpenStateError::Store(_))));

    it.disk.broken.store(false, Ordering::Relaxed);
    assert_eq!(it.state.metadata(), before);
    assert_eq!(it.state.lease(1).unwrap().keys().collect::<Vec<_>>(), ["a", "z"]);
    let applied = it.state.apply(next, 1, &command(&txn)).unwrap();
    assert_eq!(applied.changes.len(), 2);
    assert_eq!(it.state.lease(2).unwrap().keys().collect::<Vec<_>>(), ["a", "m"]);
}
