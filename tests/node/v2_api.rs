//! etcd's v2 API: it is off with `spec.auth` unless it has keys (safety 41), and its requests keep
//! etcd 3.6 from starting (safety 42).

use std::slice;
use std::time::Duration;

use quorate_client::Client;
use quorate_client::peer::PeerClient;
use quorate_cluster::{AVOIDS_V2_VARIABLES, EtcdVersion, ExitKind, V2Api};
use quorate_home::wal;
use quorate_node::upstream::v2_requests::{self, Peers};

use super::support::{Cluster, Engine, Node, Start, bare, eventually};

fn calls_v2(node: &Node, args: &[&str]) -> bool {
    let mut etcdctl = bare("etcdctl");
    etcdctl.env("ETCDCTL_API", "2").args(["--no-sync", "--endpoints", &node.client]).args(args);
    etcdctl.output().unwrap().status.success()
}

#[test]
fn the_v2_api_is_off_with_users_unless_it_has_keys_and_its_requests_need_a_snapshot() {
    let cluster = Cluster::running(Engine::Etcd, 1);
    let node = &cluster.nodes[0];
    let [variable, variable_of_0_5] = AVOIDS_V2_VARIABLES;
    let restart_with = |start: Start, name: &str| {
        node.stop();
        node.run(start.set(name, "true"));
        node.serves();
        (calls_v2(node, &["ls"]), node.state().unwrap().etcd.unwrap().v2_api)
    };
    let restart = |start: Start| restart_with(start, variable);
    let upgrade = || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(v2_requests::check_log(EtcdVersion(3, 6), &node.home))
    };
    let start = cluster.start(node);
    assert_eq!(node.state().unwrap().etcd.unwrap().v2_api, V2Api::OnByDefault);
    node.ask(&["put", "k", "v"]);
    upgrade().expect("what a member publishes of itself is no obstacle");
    eventually("a health check", || calls_v2(node, &["cluster-health"]).then_some(()));
    let refusal = upgrade().unwrap_err();
    assert!(refusal.kind == ExitKind::BadConfig && refusal.detail.contains("snapshotCount"));

    let with_snapshots = start.clone().set("ETCD_SNAPSHOT_COUNT", "1");
    assert_eq!(restart(with_snapshots.clone()), (false, V2Api::AsWanted));
    eventually("a snapshot after the health check", || upgrade().ok());
    assert_eq!(restart(start.clone().set("ETCD_ENABLE_V2", "true")), (true, V2Api::AsWanted));
    eventually("a key", || calls_v2(node, &["set", "k", "v"]).then_some(()));
    assert_eq!(restart(with_snapshots), (true, V2Api::KeptForKeys));
    eventually("the key is only in a snapshot", || {
        wal::summarize(&node.home.data_dir()).ok()?.filter(|it| it.last_v2_request.is_none())
    });
    assert_eq!(restart_with(start.clone(), variable_of_0_5), (true, V2Api::KeptForKeys));
    assert_eq!(restart(start.set("ETCD_ENABLE_V2", "false")), (false, V2Api::AsWanted));
}

#[test]
fn etcd_3_6_starts_only_once_no_other_member_serves_the_v2_api() {
    let cluster = Cluster::running(Engine::Etcd, 2);
    let (canary, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (peer_client, client) = (PeerClient::default(), Client::new(Duration::from_secs(5)));
    let peers =
        Peers { urls: slice::from_ref(&other.peer), peer_client: &peer_client, client: &client };
    let start = |version| runtime.block_on(v2_requests::check_peers(version, &canary.home, &peers));
    start(EtcdVersion(3, 5)).expect("3.5 has the v2 API");
    let refusal = start(EtcdVersion(3, 6)).unwrap_err();
    assert_eq!(refusal.kind, ExitKind::BadConfig);
    assert!(refusal.detail.contains(&format!("{} serves the v2 API", Cluster::founder(other))));

    other.stop();
    other.run(cluster.start(other).set("ETCD_ENABLE_V2", "false"));
    other.serves();
    start(EtcdVersion(3, 6)).expect("the canary's own API ends with its restart");

    // A member that cannot be asked is not taken for one that has the API off.
    other.stop();
    let nowhere = &Cluster::spare(Engine::Etcd).nodes[0].client.clone();
    other.run(cluster.start(other).set("ETCD_ADVERTISE_CLIENT_URLS", nowhere));
    other.serves();
    assert_eq!(start(EtcdVersion(3, 6)).unwrap_err().kind, ExitKind::NoPeers);
}

#[test]
fn the_embedded_engine_tells_a_v2_client_and_its_own_log_to_use_v3() {
    let cluster = Cluster::running(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    node.ask(&["user", "add", "root:secret"]);
    node.ask(&["auth", "enable"]);

    for _ in 0..3 {
        let mut etcdctl = bare("etcdctl");
        etcdctl.env("ETCDCTL_API", "2").args([
            "--no-sync",
            "--endpoints",
            &node.client,
            "get",
            "k",
        ]);
        let printed = String::from_utf8(etcdctl.output().unwrap().stderr).unwrap();
        assert!(printed.contains("only etcd's v3 API") && printed.contains("etcd3:"), "{printed}");
    }

    let warnings = || node.said().matches("a client has called etcd's v2 API").count();
    eventually("the warning", || (warnings() > 0).then_some(()));
    assert_eq!(warnings(), 1);
}
