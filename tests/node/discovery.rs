//! Discovery, with a DNS server that the test runs and with a real etcd as the discovery service.

use std::fs;
use std::sync::Arc;

use hickory_resolver::proto::op::{Message, OpCode, ResponseCode};
use hickory_resolver::proto::rr::rdata::SRV;
use hickory_resolver::proto::rr::{Name, RData, Record};
use parking_lot::Mutex;
use quorate_cluster::{ExitKind, founding_member_id};
use quorate_testkit::files::delete_dir;
use tokio::net::UdpSocket;
use tokio::runtime::Runtime;

use super::settings::refused;
use super::support::{Cluster, Engine, HOST, Node, Start, bare, eventually, free_port};

const PASSWORD: &str = "sesame";

#[derive(Default)]
struct Zone {
    /// The peer URLs for `_etcd-server-blue._tcp.cluster.test`.
    peers: Vec<String>,
    /// Whether queries for all other names fail.
    is_failing: bool,
}

/// The targets of the records are IP addresses, so that no node asks the machine's resolver.
async fn serve_dns(socket: UdpSocket, zone: Arc<Mutex<Zone>>) {
    let mut buffer = [0; 1500];
    while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
        let request = Message::from_vec(&buffer[..length]).unwrap();
        let name = request.queries[0].name().clone();
        let mut response = Message::response(request.metadata.id, OpCode::Query);
        response.queries = request.queries;
        if name.to_ascii() == "_etcd-server-blue._tcp.cluster.test." {
            for url in &zone.lock().peers {
                let port = url.rsplit(':').next().unwrap().parse().unwrap();
                let target = SRV::new(0, 0, port, Name::from_ascii(format!("{HOST}.")).unwrap());
                response.answers.push(Record::from_rdata(name.clone(), 60, RData::SRV(target)));
            }
        } else if zone.lock().is_failing {
            response.metadata.response_code = ResponseCode::ServFail;
        } else {
            response.metadata.response_code = ResponseCode::NXDomain;
        }
        socket.send_to(&response.to_vec().unwrap(), from).await.unwrap();
    }
}

fn without_members(cluster: &Cluster, node: &Node) -> Start {
    cluster.start(node).set("ETCD_INITIAL_CLUSTER", "")
}

fn wait_for_log(node: &Node, text: &str) {
    eventually(text, || {
        assert!(!node.has_ended(), "{}", node.said());
        node.said().contains(text).then_some(())
    });
}

#[test]
fn srv_records_found_one_cluster_and_are_not_needed_again() {
    let cluster = Cluster::of(Engine::Embedded, 4);
    let [first, second, third, unlisted] = &cluster.nodes[..] else { unreachable!() };
    let peers = [first, second, third].map(|it| it.peer.clone()).to_vec();
    let zone = Arc::new(Mutex::new(Zone { peers: peers.clone(), is_failing: true }));
    let server = Runtime::new().unwrap();
    let socket = server.block_on(UdpSocket::bind((HOST, 0))).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    server.spawn(serve_dns(socket, Arc::clone(&zone)));
    let start = |node| {
        let start = without_members(&cluster, node).set("QUORATE_DNS_SERVER", &address);
        start.arg("--discovery-srv", "cluster.test").arg("--discovery-srv-name", "blue")
    };
    first.run(start(first));
    wait_for_log(first, "the query for _etcd-server-ssl-blue._tcp.cluster.test failed");
    zone.lock().is_failing = false;
    second.run(start(second));
    third.run(start(third));
    cluster.nodes[..3].iter().for_each(Node::serves);
    first.ask(&["put", "k", "v"]);
    unlisted.refuses(start(unlisted)).is(ExitKind::NameNotInCluster).says(&first.peer);

    third.stop();
    delete_dir(third.home.data_dir());
    zone.lock().peers = vec![third.peer.clone()];
    third.refuses(start(third)).is(ExitKind::DataLost);
    zone.lock().peers = peers;
    fs::remove_dir_all(third.home.dir()).unwrap();
    third.refuses(start(third)).is(ExitKind::DataLost);
    Cluster::remove(first, Cluster::founder(third));
    Cluster::add(first, third, &[]);
    third.run(start(third).existing());
    third.serves();

    drop(server);
    for node in [first, third] {
        node.stop();
        node.run(start(node));
        node.serves();
        assert_eq!(node.ask(&["get", "k"]), "k\nv\n");
    }
}

#[test]
fn a_v3_service_with_a_password_founds_a_cluster_of_an_etcd_that_has_no_v3_discovery() {
    let services = Cluster::of(Engine::Etcd, 1);
    let service = &services.nodes[0];
    service.run(services.start(service).arg("--bcrypt-cost", 4));
    service.serves();
    service.ask(&["put", "/_etcd/registry/t1/_config/size", "2"]);
    let user = format!("root:{PASSWORD}");
    service.ask(&["user", "add", &user]);
    service.ask(&["auth", "enable"]);
    let cluster = Cluster::of(Engine::Etcd, 3);
    let [first, second, late] = &cluster.nodes[..] else { unreachable!() };
    let endpoints = format!("{HOST}:{},{}", free_port(), service.client);
    let start = |node| {
        let start = without_members(&cluster, node).arg("--discovery-endpoints", &endpoints);
        let start = start.arg("--discovery-token", "t1").arg("--discovery-user", "root");
        start.set("ETCD_DISCOVERY_PASSWORD", PASSWORD).set("QUORATE_LOG", "debug")
    };
    let wrong = start(first).set("ETCD_DISCOVERY_PASSWORD", "wrong");
    first.refuses(wrong).is(ExitKind::BadConfig).says("authentication failed");
    let unknown = start(first).arg("--discovery-token", "t2");
    first.refuses(unknown).is(ExitKind::BadConfig).says("put /_etcd/registry/t2/_config/size");

    // A node may be restarted while it waits.
    first.run(start(first));
    let key = format!("/_etcd/registry/t1/members/{}", founding_member_id([&*first.peer], "t1"));
    let registration = format!("{key}\nn1={}\n", first.peer);
    eventually(&key, || {
        (service.ask(&["--user", &user, "get", &key]) == registration).then_some(())
    });
    first.stop();
    second.refuses(start(second).set("ETCD_NAME", "n1")).says("its own name");
    second.run(start(second));
    first.run(start(first));
    first.serves();
    late.refuses(start(late)).is(ExitKind::AlreadyBootstrapped).says("cluster is full");

    let pid = eventually("an engine", || first.state()?.engine).pid;
    let mut grep = bare("grep");
    grep.args(["-rl", PASSWORD]).args(["cmdline", "environ"].map(|it| format!("/proc/{pid}/{it}")));
    grep.arg(first.home.dir());
    // grep exits with 2 if the running node removes a file meanwhile.
    let found = eventually("a whole search", || {
        grep.output().ok().filter(|it| it.status.code() != Some(2))
    });
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

#[test]
fn a_member_that_a_v2_service_knows_never_founds_again_after_losing_its_whole_disk() {
    let services = Cluster::of(Engine::Etcd, 1);
    let service = &services.nodes[0];
    service.run(services.start(service).set("ETCD_ENABLE_V2", "true"));
    service.serves();
    let cluster = Cluster::of(Engine::Embedded, 2);
    let [first, added] = &cluster.nodes[..] else { unreachable!() };
    let url = format!("{}/v2/keys/discovery/t1", service.client);
    let start = |node| without_members(&cluster, node).arg("--discovery", &url);
    first.refuses(start(first)).is(ExitKind::BadConfig).says("size key not found");
    let mut etcdctl = bare("etcdctl");
    etcdctl.env("ETCDCTL_API", "2").args(["--endpoints", &service.client]);
    let set = etcdctl.args(["set", "/discovery/t1/_config/size", "1"]).output().unwrap();
    assert!(set.status.success(), "{set:?}");

    first.run(start(first));
    first.serves();
    assert_eq!(first.state().unwrap().member, Some(founding_member_id([&*first.peer], &url)));
    Cluster::add(first, added, &[]);
    added.run(start(added).existing());
    added.serves();
    first.stop();
    fs::remove_dir_all(first.home.dir()).unwrap();
    first.refuses(start(first)).is(ExitKind::DataLost).says("previously registered");
}

#[test]
fn wrong_settings_are_refused_with_the_fix_and_without_the_password() {
    let endpoint = format!("--discovery-endpoints=http://{HOST}:{}", free_port());
    for (flags, text) in [
        ("--discovery-token=", "it needs discovery-token"),
        ("--initial-cluster=default=http://127.9.3.1:1", "combined with initial-cluster"),
        ("--discovery-cacert=ca.pem", "write https://"),
        ("--discovery-cert=own.pem", "it needs discovery-key"),
        ("--discovery-password=sesame", "it needs discovery-user"),
        ("--discovery-password open sesame", "is not a flag"),
        ("--discovery-user='root:sesame'", "quotes"),
        ("--discovery-endpoints=http://root:sesame@127.9.3.1:1", "use discovery-user"),
    ] {
        let mut args = vec![endpoint.as_str(), "--discovery-token=t"];
        args.extend(flags.split(' '));
        let error = refused(&args);
        assert!(error.contains(text) && !error.contains(PASSWORD), "{error}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    for (contents, text) in [
        ("ETCD_NAME=a\nDISCOVERY_PASSWORD=sesame", "write ETCD_DISCOVERY_PASSWORD"),
        ("discovery-config: {client: {auth: {password: [sesame]}}}", "is not text"),
        ("discovery-config: {client: {endpoints: ['127.9.3.1:1']}}", "it needs discovery-token"),
        ("discovery: http://127.9.3.1:1/t\ndiscovery-proxy: 127.9.3.1:1", "only reached directly"),
        ("discovery-config: {password: sesame}", "client.auth.password"),
    ] {
        fs::write(&file, contents).unwrap();
        let error = refused(&["--config-file", file.path().to_str().unwrap()]);
        assert!(error.contains(text) && !error.contains(PASSWORD), "{error}");
    }
}
