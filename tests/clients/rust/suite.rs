//! The crate `etcd-client`, on the cluster that etcdctl's variables name.

#![cfg(test)]

use std::time::Duration;
use std::{env, fs};

use etcd_client::*;

type Result<T = ()> = std::result::Result<T, Error>;

async fn connect_to(url: &str, user: &str) -> Result<Client> {
    let mut options = ConnectOptions::new().with_require_leader(true);
    if url.starts_with("https:") {
        let read = |variable| fs::read(env::var(variable).unwrap()).unwrap();
        let tls = TlsOptions::new()
            .ca_certificate(Certificate::from_pem(read("ETCDCTL_CACERT")))
            .identity(Identity::from_pem(read("ETCDCTL_CERT"), read("ETCDCTL_KEY")));
        options = options.with_tls(tls);
    }
    if let Some((name, password)) = user.split_once(':') {
        options = options.with_user(name, password);
    }
    Client::connect([url], Some(options)).await
}

fn first_url() -> String {
    env::var("ETCDCTL_ENDPOINTS").unwrap().split(',').next().unwrap().to_owned()
}

fn root_user() -> String {
    env::var("ETCDCTL_USER").unwrap_or_default()
}

async fn connect() -> Result<Client> {
    connect_to(&first_url(), &root_user()).await
}

#[track_caller]
fn assert_fails<T>(result: Result<T>, text: &str) {
    let error = result.err().expect("an error").to_string();
    assert!(error.contains(text), "{error}");
}

#[tokio::test]
async fn keys_are_written_watched_and_compacted() -> Result {
    let mut client = connect().await?;
    let options = WatchOptions::new().with_prefix().with_watch_id(7);
    let mut watch = client.watch("k/", Some(options)).await?;
    assert!(watch.message().await?.unwrap().created());
    let revision = client.put("k/a", "1", None).await?.header().unwrap().revision();
    assert_eq!(watch.message().await?.unwrap().events()[0].kv().unwrap().value(), b"1");
    watch.request_progress().await?;
    assert_eq!(watch.message().await?.unwrap().header().unwrap().revision(), revision);
    watch.cancel(7).await?;
    assert!(watch.message().await?.unwrap().canceled());

    let swap = Txn::new()
        .when([Compare::value("k/a", CompareOp::Equal, "1")])
        .and_then([TxnOp::put("k/a", "2", None), TxnOp::put("k/b", "3", None)]);
    assert!(client.txn(swap.clone()).await?.succeeded());
    assert!(!client.txn(swap).await?.succeeded());
    let page = client.get("k/", Some(GetOptions::new().with_prefix().with_limit(1))).await?;
    assert_eq!((page.kvs()[0].value_str()?, page.count(), page.more()), ("2", 2, true));
    assert_eq!(client.delete("k/", Some(DeleteOptions::new().with_prefix())).await?.deleted(), 2);
    client.compact(revision + 1, None).await?;
    let past = GetOptions::new().with_revision(revision);
    assert_fails(client.get("k/a", Some(past)).await, "has been compacted");
    Ok(())
}

#[tokio::test]
async fn a_lock_is_held_as_long_as_its_lease() -> Result {
    let mut client = connect().await?;
    let lease = client.lease_grant(600, None).await?.id();
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert_eq!(renewals.message().await?.unwrap().ttl(), 600);
    assert!(client.leases().await?.leases().iter().any(|it| it.id() == lease));
    let lock = client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
    let with_keys = LeaseTimeToLiveOptions::new().with_keys();
    assert_eq!(client.lease_time_to_live(lease, Some(with_keys)).await?.keys(), [lock.key()]);

    let mut other = connect().await?;
    let options = LockOptions::new().with_lease(other.lease_grant(600, None).await?.id());
    let waiter = tokio::spawn(async move { other.lock("lock", Some(options)).await });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiter.is_finished());
    client.lease_revoke(lease).await?;
    let lock = waiter.await.unwrap()?;
    client.unlock(lock.key()).await?;
    assert_eq!(client.get(lock.key(), None).await?.count(), 0);
    Ok(())
}

#[tokio::test]
async fn a_leader_is_elected_and_observed() -> Result {
    let mut client = connect().await?;
    let lease = client.lease_grant(600, None).await?.id();
    let leader = client.campaign("chair", "first", lease).await?.take_leader().unwrap();
    let mut observed = client.observe("chair").await?;
    assert_eq!(observed.message().await?.unwrap().kv().unwrap().value(), b"first");
    client.proclaim("news", Some(ProclaimOptions::new().with_leader(leader.clone()))).await?;
    assert_eq!(observed.message().await?.unwrap().kv().unwrap().value(), b"news");
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    assert_fails(client.leader("chair").await, "no leader");
    Ok(())
}

#[tokio::test]
async fn the_cluster_is_maintained() -> Result {
    let mut client = connect().await?;
    assert!(client.alarm(AlarmAction::Get, AlarmType::None, None).await?.alarms().is_empty());
    let hash = client.hash_kv(0).await?.hash();
    client.defragment().await?;
    assert_eq!(client.hash_kv(0).await?.hash(), hash);
    assert_ne!(client.hash().await?.hash(), 0);
    let (mut snapshot, mut bytes) = (client.snapshot().await?, 0);
    while let Some(chunk) = snapshot.message().await? {
        bytes += chunk.blob().len();
    }
    assert_eq!(bytes % 512, 32, "whole pages and a checksum");

    let (list, leader_id) = (client.member_list().await?, client.status().await?.leader());
    let leader = list.members().iter().find(|it| it.id() == leader_id).unwrap();
    let follower = list.members().iter().find(|it| it.id() != leader_id).unwrap();
    let mut client = connect_to(&leader.client_urls()[0], &root_user()).await?;
    client.member_update(follower.id(), follower.peer_urls()).await?;
    assert_fails(client.member_add(["no URL"], None).await, "URLs are invalid");
    assert_fails(client.member_promote(follower.id()).await, "can only promote a learner");
    client.move_leader(follower.id()).await?;
    assert_eq!(client.status().await?.leader(), follower.id());
    Ok(())
}

/// Each change of users or roles makes JWTs invalid, so each gets a new connection.
#[tokio::test]
async fn a_user_has_the_rights_of_its_role() -> Result {
    let permission = Permission::read_write("app");
    connect().await?.role_add("app").await?;
    connect().await?.role_grant_permission("app", permission.clone()).await?;
    connect().await?.user_add("alice", "first", None).await?;
    connect().await?.user_change_password("alice", "second").await?;
    connect().await?.user_grant_role("alice", "app").await?;
    assert_eq!(connect().await?.user_get("alice").await?.roles(), ["app"]);
    assert_eq!(connect().await?.role_get("app").await?.permissions(), [permission]);
    if !root_user().is_empty() {
        assert_fails(connect_to(&first_url(), "alice:first").await, "authentication failed");
        let mut alice = connect_to(&first_url(), "alice:second").await?;
        alice.put("app", "1", None).await?;
        assert_fails(alice.get("other", None).await, "permission denied");
    }
    connect().await?.role_revoke_permission("app", "app", None).await?;
    connect().await?.user_revoke_role("alice", "app").await?;
    connect().await?.user_delete("alice").await?;
    connect().await?.role_delete("app").await?;
    assert!(connect().await?.user_list().await?.users().iter().all(|it| it == "root"));
    assert!(connect().await?.role_list().await?.roles().iter().all(|it| it == "root"));
    Ok(())
}
