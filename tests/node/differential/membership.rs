//! Changes of the member list that succeed, and gRPC's health check. `corners.rs` has the changes
//! that are refused.

use quorate_io::proto::etcdserverpb;
use quorate_io::proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_io::proto::etcdserverpb::{MemberAddRequest, MemberRemoveRequest, MemberUpdateRequest};
use quorate_io::proto::health::HealthCheckRequest;
use quorate_io::proto::health::health_client::HealthClient;
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Engine, Member, free_url};

use crate::differential::asks::Refusal;

/// The learner as each response shows it, without its ID.
async fn change_a_learner(engine: Engine, urls: &[String]) -> [Vec<etcdserverpb::Member>; 4] {
    let member = Member::started(engine).await;
    let mut client = ClusterClient::new(member.channel());
    let add = MemberAddRequest { peer_urls: urls[..1].to_vec(), is_learner: true };
    let added = client.member_add(add).await.unwrap().into_inner();
    let learner = added.member.unwrap();
    let id = learner.id;
    // etcd's raft can drop a change that follows another one directly.
    member.run(Etcd, &["put", "k", "v"]);
    let update = MemberUpdateRequest { id, peer_urls: urls.to_vec() };
    let mut updated = client.member_update(update).await.unwrap().into_inner().members;
    if engine == Etcd {
        // etcd 3.4 lists an updated learner as a voter.
        for listed in &mut updated {
            listed.is_learner = true;
        }
    }
    member.run(Etcd, &["put", "k", "v"]);
    let removed = client.member_remove(MemberRemoveRequest { id }).await.unwrap().into_inner();
    [vec![learner], added.members, updated, removed.members].map(|list| {
        let learners = list.into_iter().filter(|it| it.id == id);
        learners.map(|it| etcdserverpb::Member { id: 0, ..it }).collect()
    })
}

#[tokio::test]
async fn a_learner_is_added_updated_and_removed_as_in_etcd() {
    let urls = [free_url(), free_url()];
    assert_eq!(change_a_learner(Embedded, &urls).await, change_a_learner(Etcd, &urls).await);
}

#[tokio::test]
async fn health_checks_get_the_responses_of_a_real_etcd() {
    let (ours, etcd) = tokio::join!(Member::started(Embedded), Member::started(Etcd));
    for service in ["", "etcdserverpb.KV"] {
        let check = async |member: &Member| {
            let request = HealthCheckRequest { service: service.to_owned() };
            let response = HealthClient::new(member.channel()).check(request).await;
            response.map(|it| it.into_inner().status).map_err(Refusal::from)
        };
        assert_eq!(check(&ours).await, check(&etcd).await, "{service}");
    }
}
