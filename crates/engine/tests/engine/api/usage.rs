//! `quoratepb.Usage`: the sums of prefixes, beside those of a snapshot, and the counters of clients.

use std::io::Cursor;

use prost::Message;
use quorate_engine::api::{ApiOptions, AuthOptions};
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::{NO_QUOTA, Operation, State};
use quorate_engine::mvcc::Cancellation;
use quorate_engine::replica::Replica;
use quorate_engine::snapshot_file::{FileError, read_usage};
use quorate_engine::usage::PrefixSums;
use quorate_io::proto::etcdserverpb as pb;
use quorate_io::proto::etcdserverpb::auth_client::AuthClient;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::quoratepb::usage_client::UsageClient;
use quorate_io::proto::quoratepb::{
    Amounts, ClientUsageRequest, KeyUsage, KeyUsageRequest, UsageRow,
};
use tonic::{Code, Request};

use crate::api::support::{Served, bytes, get, put};

fn names(rows: &[UsageRow]) -> Vec<String> {
    rows.iter().map(|it| it.name.escape_ascii().to_string()).collect()
}

/// A member without a leader and with `NOSPACE`. Returns it with its compacted revision.
async fn full_member() -> (Served, i64) {
    let served = Served::start_with(ApiOptions::default(), 4 << 20).await;
    let apply = |operation| drop(served.replica.apply(&operation).unwrap());
    let write = |key: &str, size| apply(Operation::Put(put(key, &"v".repeat(size))));
    // These are more keys than the sums keep.
    for n in 0..12_000 {
        write(&format!("/registry/events/{}/{n}", n % 100), 100);
    }
    write("/registry/leases/hot", 1000);
    let revision = served.replica.read(State::revision);
    apply(Operation::Compact(pb::CompactionRequest { revision, physical: false }));
    for n in 0..50 {
        write("/registry/leases/hot", 1000);
        write(&format!("/registry/pods/{}", n % 25), 10);
    }
    let (key, range_end) = (bytes("/registry/pods/"), bytes("/registry/pods0"));
    apply(Operation::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false }));
    write("/registry/events/0/large", 1 << 10);
    let mut kv = KvClient::new(served.channel().await);
    let mut large_puts = 0;
    while kv.put(put("/other", &"v".repeat(1 << 20))).await.is_ok() {
        large_puts += 1;
        assert!(large_puts < 2);
    }
    assert_eq!(kv.put(put("k", "")).await.unwrap_err().message(), ApiError::NoSpace.to_string());
    served.replica.change_raft_status(|it| it.leader = None);
    served.replica.refuse_quorum_calls(Some(ApiError::NoLeader));
    (served, revision)
}

#[tokio::test]
async fn a_full_member_and_its_snapshot_name_the_same_leak_and_hot_key() {
    let (served, compacted) = full_member().await;
    let applied = served.replica.raft_status().applied;
    let client = UsageClient::new(served.channel().await);
    let keys = async |prefix: &str, writes_after| {
        let request = KeyUsageRequest {
            prefix: bytes(prefix),
            writes_after,
            max_rows: 5,
            ..KeyUsageRequest::default()
        };
        client.clone().keys(request).await.map(tonic::Response::into_inner)
    };
    let all = keys("", compacted).await.unwrap();
    let (revision, in_use) = served.replica.read(|it| (it.revision(), it.kv.bytes_in_use()));
    let total = all.total.unwrap();
    assert_eq!((all.revision, all.compacted), (revision, compacted));
    assert_eq!((total.keys, total.live_bytes + total.history_bytes), (12_003, in_use));

    let registry = keys("/registry/", compacted).await.unwrap();
    assert_eq!(
        names(&registry.rows),
        ["/registry/events/", "/registry/leases/", "/registry/pods/"]
    );
    assert_eq!(names(&all.rows)[0], "/registry/events/");
    let hot = Amounts {
        keys: 1,
        live_bytes: 1084,
        history_bytes: 50 * 1084,
        writes: 50,
        written_bytes: 50 * 1084,
    };
    assert_eq!(names(&all.most_written)[0], "/registry/leases/hot");
    assert_eq!([all.most_written[0].amounts, registry.rows[1].amounts], [Some(hot); 2]);
    let pods = registry.rows[2].amounts.unwrap();
    assert_eq!((pods.keys, pods.live_bytes, pods.writes), (0, 0, 75));
    let deeper = keys("/registry/events/0/", 0).await.unwrap();
    assert_eq!(
        (names(&deeper.rows)[0].as_str(), deeper.rows.len()),
        ("/registry/events/0/large", 5)
    );
    assert_eq!((deeper.other.unwrap().keys, deeper.most_written.len()), (116, 0));
    assert_eq!(keys(&"k".repeat(1025), 0).await.unwrap_err().code(), Code::InvalidArgument);
    assert_eq!(served.replica.raft_status().applied, applied);

    let mut maintenance = MaintenanceClient::new(served.channel().await);
    let mut stream = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut file = Vec::new();
    while let Some(piece) = stream.message().await.unwrap() {
        file.extend_from_slice(&piece.blob);
    }
    let read = |file: &[u8], prefix: &str| {
        read_usage(&mut Cursor::new(file), PrefixSums::new(prefix.as_bytes()), true, &mut |pass| {
            assert!(pass <= 2);
        })
    };
    for (prefix, usage) in [("", all), ("/registry/", registry)] {
        let KeyUsage { total, rows, other, most_written, .. } =
            read(&file, prefix).unwrap().1.report(5);
        assert_eq!((total, rows, other), (usage.total, usage.rows, usage.other));
        assert_eq!(most_written[0], usage.most_written[0]);
    }
    assert!(matches!(read(&file[..file.len() / 2], ""), Err(FileError::Damaged(_))));

    let (cancellation, mut visited) = (Cancellation::default(), 0);
    let view = served.replica.read(|it| it.kv.detach(cancellation.clone()));
    let walk = view.visit_amounts(&bytes(""), 0, &mut |_, _| {
        visited += 1;
        cancellation.cancel();
    });
    assert!(walk.is_err() && visited == 1);
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// Enables authentication, and returns the tokens of root and of alice, who has no role.
async fn protect(served: &Served) -> [String; 2] {
    let mut auth = AuthClient::new(served.channel().await);
    let password = || "secret".to_owned();
    for name in ["root", "alice"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: password(),
            ..Default::default()
        };
        auth.user_add(user).await.unwrap();
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let mut log_in = async |name: &str| {
        let login = pb::AuthenticateRequest { name: name.into(), password: password() };
        auth.authenticate(login).await.unwrap().into_inner().token
    };
    [log_in("root").await, log_in("alice").await]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_count_for_their_user_after_their_connections_end_and_only_root_sees_them() {
    let auth = AuthOptions { bcrypt_cost: 4, ..AuthOptions::default() };
    let served = Served::start_with(ApiOptions { auth, ..ApiOptions::default() }, NO_QUOTA).await;
    let mut usage = UsageClient::new(served.channel().await);
    let json = served.http("POST", "/v3/kv/put", Some(r#"{"key":"aw==","value":"dg=="}"#)).await;
    assert_eq!(json.status, 200);
    let first = usage.clients(ClientUsageRequest {}).await.unwrap().into_inner();
    let [gateway] = &first.clients[..] else { panic!("{first:?}") };
    assert_eq!((gateway.address.as_str(), gateway.user.as_str()), ("127.0.0.1", ""));
    assert_eq!((gateway.calls, gateway.received_bytes), (2, put("k", "v").encoded_len() as u64));
    assert!(gateway.sent_bytes > 0);

    let [root, alice] = protect(&served).await;
    let (mut received, mut sent) = (0, 0);
    // The second value makes a response that is sent in pieces.
    for size in [10, 1 << 20] {
        let (mut kv, write) = (KvClient::new(served.channel().await), put("k", &"v".repeat(size)));
        received += write.encoded_len() + get("k").encoded_len();
        sent += kv.put(with_token(&root, write)).await.unwrap().into_inner().encoded_len();
        let denied = kv.range(with_token(&alice, get("k"))).await.unwrap_err();
        assert_eq!(denied.code(), Code::PermissionDenied);
        sent += kv.range(with_token(&root, get("k"))).await.unwrap().into_inner().encoded_len();
    }
    let second =
        usage.clients(with_token(&root, ClientUsageRequest {})).await.unwrap().into_inner();
    let [anonymous, of_alice, of_root] = &second.clients[..] else { panic!("{second:?}") };
    assert!(second.uptime_micros > first.uptime_micros);
    assert_eq!((anonymous.since_micros, anonymous.calls), (gateway.since_micros, 8));
    assert_eq!((of_alice.user.as_str(), of_alice.calls, of_alice.sent_bytes), ("alice", 2, 0));
    assert_eq!((of_root.user.as_str(), of_root.calls), ("root", 5));
    assert_eq!((of_root.received_bytes, of_root.sent_bytes), (received as u64, sent as u64));

    let (keys, clients) = (KeyUsageRequest::default, ClientUsageRequest {});
    assert_eq!(usage.keys(with_token(&root, keys())).await.unwrap().into_inner().rows.len(), 1);
    for (refusal, error) in [
        (usage.keys(keys()).await.unwrap_err(), ApiError::UserEmpty),
        (usage.clients(clients).await.unwrap_err(), ApiError::UserEmpty),
        (usage.keys(with_token(&alice, keys())).await.unwrap_err(), ApiError::PermissionDenied),
        (usage.clients(with_token(&alice, clients)).await.unwrap_err(), ApiError::PermissionDenied),
    ] {
        assert_eq!(refusal.message(), error.to_string());
    }
}
