//! Entries that take long to apply, because they are large or their values are on the disk.

use std::fs::File;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use quorate_engine::apply::{Operation, OperationResponse, State};
use quorate_engine::raft::RaftOptions;
use quorate_engine::replica::Replica;
use quorate_io::proto::etcdserverpb::request_op::Request;
use quorate_io::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest,
};
use rustix::fs::{Advice, fadvise};
use tempfile::tempdir;

use crate::raft::support::*;

/// Deleting this many is more work than raft's thread does itself.
const KEYS: usize = 5000;

fn put(key: String, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// Has `proposer` commit a large deletion, which `member` applies until the result is dropped.
async fn block_applying(member: &Member, proposer: &Member) -> mpsc::Sender<()> {
    let op = |n| RequestOp { request: Some(Request::RequestPut(put(format!("k/{n}"), "v"))) };
    let txn = TxnRequest { success: (0..KEYS).map(op).collect(), ..TxnRequest::default() };
    member.propose(Operation::Txn(txn)).await.unwrap();
    let (heard, (release, released)) = (Arc::clone(&member.heard), mpsc::channel::<()>());
    let (report_blocked, blocked) = mpsc::channel();
    std::thread::spawn(move || {
        let _listener = heard.0.lock();
        report_blocked.send(()).unwrap();
        let _ = released.recv();
    });
    blocked.recv().unwrap();
    let all = DeleteRangeRequest { key: "k/".into(), range_end: "k0".into(), prev_kv: false };
    proposer.propose(Operation::DeleteRange(all)).await.unwrap();
    release
}

#[tokio::test]
async fn a_leader_keeps_committing_while_it_applies_an_entry() {
    // The leader holds writes back once an entry has hung for 10 s, and real syncs can take that long.
    let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempdir()).unwrap();
    // With this timeout, the leader does not give way before the end of the test.
    let patient = RaftOptions { election_timeout: Duration::from_secs(30), ..options() };
    let members = cluster(root.path(), 3, &patient).await;
    let position = leader(&members).await;
    let (leads, follows) = (&members[position], &members[(position + 1) % 3]);
    let term = leads.raft_status().term;
    let release = block_applying(leads, follows).await;
    // By default, openraft has room for 1,024 commits that wait to be applied.
    for _ in 0..1100 {
        follows.put("after", "v").await.unwrap();
    }
    assert_eq!((leads.local("after"), follows.raft_status().term), (None, term));
    drop(release);
    agree(&members.iter().collect::<Vec<_>>()).await;
}

#[tokio::test]
async fn a_leader_renews_leases_while_it_applies_an_entry_and_gives_way_if_that_hangs() {
    let root = tempdir().unwrap();
    let members = cluster(root.path(), 3, &options()).await;
    let position = leader(&members).await;
    let (leads, follows) = (&members[position], &members[(position + 1) % 3]);
    for id in [1, 2] {
        leads.propose(Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })).await.unwrap();
    }
    let term = leads.raft_status().term;

    let release = block_applying(leads, follows).await;
    follows.propose(Operation::LeaseRevoke(LeaseRevokeRequest { id: 2 })).await.unwrap();

    let renew =
        async |on: &Member, id| on.on(move |it| async move { it.renew_lease(id).await }).await;
    assert_eq!((renew(leads, 1).await, renew(follows, 1).await), (Ok(60), Ok(60)));
    assert!(leads.state(|it| it.lease(2).is_some()), "the leader has not applied the revocation");
    assert_eq!(leads.raft_status().term, term);
    // Only the next leader can answer this.
    assert_ne!(renew(follows, 2).await, Ok(60));
    until("the leader has given way", || leads.raft_status().is_disk_stalled).await;
    assert_ne!(follows.raft_status().leader, Some(leads.id()));
    assert_eq!((renew(follows, 1).await, renew(follows, 2).await), (Ok(60), Ok(0)));

    drop(release);
    put_somewhere(&[follows], "after", "v").await;
    agree(&members.iter().collect::<Vec<_>>()).await;
    assert_eq!(leads.state(|it| it.kv.key_count()), 1);
}

#[tokio::test]
async fn an_entry_whose_value_is_not_in_the_page_cache_is_applied_once() {
    let root = tempdir().unwrap();
    let member = cluster(root.path(), 1, &options()).await.remove(0);
    member.put("key", "old").await.unwrap();
    let seat = member.shutdown().await;
    let member = seat.start();
    member.ready().await;
    let mut dirs = vec![seat.dir.join("store")];
    while let Some(dir) = dirs.pop() {
        for path in std::fs::read_dir(dir).unwrap().map(|it| it.unwrap().path()) {
            if path.is_dir() {
                dirs.push(path);
            } else if path.extension().is_some_and(|it| it == "records") {
                fadvise(File::open(path).unwrap(), 0, None, Advice::DontNeed).unwrap();
            }
        }
    }
    let request = PutRequest { prev_kv: true, ..put("key".to_owned(), "new") };
    let Ok(OperationResponse::Put(response)) = member.propose(Operation::Put(request)).await else {
        panic!("the put has failed");
    };
    assert_eq!(response.prev_kv.unwrap().value, "old");
    let counts = member.state(State::operation_counts);
    assert_eq!((member.state(State::revision), counts.puts, counts.ranges), (3, 1, 1));
    // A miss is no failure of the store.
    let exit = member.on(|it| async move {
        tokio::time::timeout(Duration::from_millis(100), it.wait_exit()).await
    });
    assert!(exit.await.is_err());
    member.shutdown().await;
}
