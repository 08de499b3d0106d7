//! One member's disk hangs under clients that know all members, and nobody replaces it. Within five
//! seconds the clients have moved to the others, and the member can be observed all the time.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate_client::Client;
use quorate_testkit::chance::Chance;
use quorate_testkit::cluster::Cluster;
use quorate_testkit::disks::hanging_disk::HangingDisks;
use quorate_testkit::linearizability::check::check;
use quorate_testkit::linearizability::clients::{Clients, Habit};
use quorate_testkit::linearizability::truth::Truth;
use quorate_testkit::linearizability::watchers::{Watchers, compare, same_everywhere};
use quorate_testkit::process::Ran;
use quorate_testkit::wait::{SOON, eventually, now};
use quorate_testkit::wire;

const MAX_OUTAGE: Duration = Duration::from_secs(5);

#[test]
#[ignore = "takes five minutes"]
fn disks_that_hang_for_minutes_cost_clients_five_seconds() {
    hang_under_load(Cluster::follower, "data", Duration::from_secs(120));
    // After ten seconds the member also refuses the messages of raft.
    hang_under_load(Cluster::leader, ".", Duration::from_secs(120));
}

#[test]
#[ignore = "writes 400 MiB"]
fn a_leader_whose_checkpoint_hangs_serves_until_its_backlog_is_full_and_then_takes_no_more_memory()
{
    let (cluster, disks) = start();
    let node = cluster.leader();
    let mut others = cluster.endpoints();
    others.retain(|it| *it != cluster.spec.client_url(&node));
    let mut chance = Chance(1);
    let value: Vec<_> = (0..1 << 17).flat_map(|_| chance.below(u64::MAX).to_le_bytes()).collect();
    let write_mib = |count| {
        for _ in 0..count {
            eventually("a large write", SOON, || wire::put(&others, "large", &value));
        }
    };
    let hang = disks.hang_below(&node, "data/store");
    write_mib(20);
    std::thread::sleep(MAX_OUTAGE);
    assert_eq!(get(&cluster, &node, "/readyz").0, 200);
    write_mib(180);
    check_stalled(&cluster, &node);
    let before = cluster.engine(&node).resident_kib();
    write_mib(200);
    let growth_mib = cluster.engine(&node).resident_kib().saturating_sub(before) >> 10;
    assert!(growth_mib < 50, "the stalled member has taken {growth_mib} MiB more");
    drop(hang);
    cluster.healed();
    let revision = eventually("a quorum read", SOON, || wire::linear_revision(&others));
    let hash = |it: &str| eventually("a hash", SOON, || wire::hash_kv(it, revision));
    assert_eq!(hash(&cluster.spec.client_url(&node)), hash(&others[0]));
}

fn start() -> (Cluster, HangingDisks) {
    let mut cluster = Cluster::declared(3);
    cluster.spec.remediation = vec!["unhealthySeconds: 3600".to_owned()];
    cluster.write_spec();
    let disks = HangingDisks::new(&cluster.home);
    cluster.start_up(&disks.env());
    cluster.healed();
    (cluster, disks)
}

/// Hangs a directory in the home of the chosen node; "." includes its log lines. The cluster is a
/// new one, because a history is checked from its start.
fn hang_under_load(choose: fn(&Cluster) -> String, dir: &str, lasts: Duration) {
    let (cluster, disks) = &start();
    let node = &choose(cluster);
    let (endpoints, members, process) =
        (cluster.endpoints(), cluster.members(), cluster.engine(node));
    let clients = Clients::start(&endpoints, Habit { clients: 6, pause: 30, large: 0, seed: 1 });
    let watchers = Watchers::start(&endpoints);
    clients.goes_on(30);

    let hang = disks.hang_below(node, dir);
    let outage = time_until_last_failure(&endpoints, lasts);
    eprintln!("the disk of {node} hung for {lasts:?}; etcdctl last failed after {outage:?}");
    assert!(outage <= MAX_OUTAGE, "etcdctl still failed {outage:?} after the disk had hung");
    check_stalled(cluster, node);
    drop(hang);

    assert_eq!(cluster.healed(), members);
    assert_eq!(cluster.engine(node), process, "the member was restarted");
    assert_eq!(get(cluster, node, "/readyz").0, 200);
    let log = std::fs::read_to_string(cluster.home.node(node).join("log")).unwrap();
    assert!(
        log.contains("the disk has stalled") && log.contains("the disk keeps up again"),
        "{log}"
    );
    clients.goes_on(30);

    let operations = clients.stop();
    let revision = eventually("a quorum read", SOON, || wire::linear_revision(&endpoints));
    let events = same_everywhere(&endpoints, revision);
    let (truth, mut wrong) = Truth::of(&events, revision);
    compare(&watchers.stop(), &events, &mut wrong);
    let verdict = check(&operations, &truth);
    wrong.extend(verdict.violations);
    assert!(wrong.is_empty() && verdict.lost == 0, "{wrong:#?}");
}

/// Writes with etcdctl, which gets all endpoints, and returns when the last call failed.
fn time_until_last_failure(endpoints: &[String], lasts: Duration) -> Duration {
    let (begun, endpoints) = (now(), endpoints.join(","));
    let mut outage = Duration::ZERO;
    while begun.elapsed() < lasts {
        // This changes no key, so the history of the other clients explains every revision.
        let args = ["--endpoints", &endpoints, "--command-timeout=3s", "del", "absent"];
        if Ran::with_env("etcdctl", &args, &[("ETCDCTL_API", "3")]).code != Some(0) {
            outage = begun.elapsed();
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    outage
}

/// Checks what the kubelet, Prometheus and the reconciler see of a stalled member.
fn check_stalled(cluster: &Cluster, node: &str) {
    let (client, url) = (Client::new(Duration::from_secs(5)), cluster.spec.client_url(node));
    let status = eventually("the member to report its stall", SOON, || {
        let status = wire::block_on(client.status(&url)).map_err(|it| it.to_string())?;
        let is_stalled = status.errors.iter().any(|it| it.starts_with("the disk has stalled"));
        if is_stalled { Ok(status) } else { Err(format!("{status:?}")) }
    });
    assert!(status.leader.is_some_and(|it| it != status.member), "{status:?}");
    assert!(status.store.alarms.is_empty(), "{status:?}");
    assert_eq!(wire::block_on(client.local_members(&url)).unwrap().members.len(), 3);
    let stalled_first = [vec![url], cluster.endpoints()].concat();
    let list = wire::block_on(client.linearizable_members(&stalled_first)).unwrap();
    assert!(list.leader.is_some_and(|it| it != status.member), "{list:?}");
    for (path, code) in
        [("/livez", 200), ("/health?serializable=true", 200), ("/readyz", 503), ("/health", 503)]
    {
        assert_eq!(get(cluster, node, path).0, code, "{path}");
    }
    assert!(get(cluster, node, "/metrics").1.contains("\nquorate_disk_stalled 1\n"));
}

/// The status and the whole response of a page on the client port.
fn get(cluster: &Cluster, node: &str, path: &str) -> (u16, String) {
    let url = cluster.spec.client_url(node);
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
    stream.set_read_timeout(Some(MAX_OUTAGE)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response.split(' ').nth(1).unwrap().parse().unwrap(), response)
}
