//! Clients that wait for locks and leaderships. `gateway.rs` compares the calls that do not wait.

use quorate_io::proto::etcdserverpb::lease_client::LeaseClient;
use quorate_io::proto::etcdserverpb::{LeaseGrantRequest, RangeRequest};
use quorate_io::proto::v3electionpb::election_client::ElectionClient;
use quorate_io::proto::v3electionpb::{
    CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_io::proto::v3lockpb::lock_client::LockClient;
use quorate_io::proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Engine, Member};
use tokio::time::timeout;

use crate::differential::watches::PATIENCE;

async fn member_with_leases(engine: Engine) -> Member {
    let member = Member::started(engine).await;
    for id in 1..=5 {
        let request = LeaseGrantRequest { id, ttl: 900 };
        LeaseClient::new(member.channel()).lease_grant(request).await.unwrap();
    }
    member
}

pub async fn wait_for_queue_length(member: &Member, length: i64) {
    let queue =
        RangeRequest { key: "q/".into(), range_end: "q0".into(), ..RangeRequest::default() };
    let count = async || member.kv().range(queue.clone()).await.unwrap().into_inner().count;
    member.wait_until(async || count().await == length).await;
}

async fn pass_a_lock_on(engine: Engine) {
    let member = &member_with_leases(engine).await;
    let mut calls = Vec::new();
    // The leases descend, so that the order of the keys differs from that of the calls.
    for lease in (1..=5).rev() {
        let mut client = LockClient::new(member.channel());
        let request = LockRequest { name: "q".into(), lease };
        calls.push(tokio::spawn(async move {
            client.lock(request).await.map(|it| it.into_inner().key)
        }));
        wait_for_queue_length(member, 6 - lease).await;
    }
    let [owner, cancelled, expired, next, last] = calls.try_into().unwrap();
    let key = owner.await.unwrap().unwrap();
    cancelled.abort();
    member.run(Etcd, &["lease", "revoke", "3"]);
    wait_for_queue_length(member, 3).await;
    assert!(!next.is_finished());

    LockClient::new(member.channel()).unlock(UnlockRequest { key }).await.unwrap();
    assert_eq!(next.await.unwrap().unwrap(), "q/2");
    // etcd 3.4 grants the lock to this client too, although its lease is gone.
    if engine == Embedded {
        assert_eq!(expired.await.unwrap().unwrap_err().message(), "mutex: session is expired");
    }
    assert!(!last.is_finished());
    member.run(Etcd, &["lease", "revoke", "2"]);
    assert_eq!(last.await.unwrap().unwrap(), "q/1");

    let without_lease = LockRequest { name: "other".into(), lease: 0 };
    let key = LockClient::new(member.channel()).lock(without_lease).await.unwrap().into_inner().key;
    let lease = str::from_utf8(&key).unwrap().strip_prefix("other/").unwrap();
    assert!(member.run(Etcd, &["lease", "timetolive", lease]).contains("TTL(60s)"));
}

#[tokio::test]
async fn a_lock_passes_to_those_who_still_wait_in_the_order_of_their_calls() {
    for engine in [Etcd, Embedded] {
        timeout(PATIENCE, pass_a_lock_on(engine)).await.unwrap();
    }
}

async fn observe_two_leaders(member: &Member) {
    let mut client = ElectionClient::new(member.channel());
    let campaign = |lease, value: &'static str| {
        let mut client = ElectionClient::new(member.channel());
        let request = CampaignRequest { name: "q".into(), lease, value: value.into() };
        tokio::spawn(async move { client.campaign(request).await.unwrap().into_inner().leader })
    };
    let first = campaign(2, "first").await.unwrap();
    let second = campaign(1, "second");
    wait_for_queue_length(member, 2).await;
    let mut observed =
        client.observe(LeaderRequest { name: "q".into() }).await.unwrap().into_inner();
    let mut next_value = async || observed.message().await.unwrap().unwrap().kv.unwrap().value;
    assert_eq!(next_value().await, "first");
    client.proclaim(ProclaimRequest { leader: first.clone(), value: "news".into() }).await.unwrap();
    assert_eq!(next_value().await, "news");
    assert!(!second.is_finished());
    client.resign(ResignRequest { leader: first }).await.unwrap();
    assert_eq!(next_value().await, "second");
    client.resign(ResignRequest { leader: second.await.unwrap() }).await.unwrap();
    campaign(3, "after a vacancy").await.unwrap();
    assert_eq!(next_value().await, "after a vacancy");
}

#[tokio::test]
async fn an_observer_sees_each_leader_and_each_of_its_values() {
    for engine in [Etcd, Embedded] {
        timeout(PATIENCE, observe_two_leaders(&member_with_leases(engine).await)).await.unwrap();
    }
}
