//! TLS on the ports of real nodes, with certificates that each test creates.

mod access;
mod certificates;
mod clusters;
mod connections;
mod discovery;
mod issuers;
mod lone_founder;
mod rotation;
mod settings;
mod upgrade;
mod users;

use std::error::Error;
use std::time::Duration;

use quorate_client::peer::PeerClient;
use quorate_io::tls::Tls;

use self::certificates::{Ca, Pair};
use crate::support::{Cluster, Engine, HOST, Node, Start, eventually};

/// A node listens on the first address, and connects to others from the second.
const NODE_HOSTS: &[&str] = &[HOST, "127.0.0.1"];
const TIMEOUT: Duration = Duration::from_secs(30);

/// Nodes with `https://` URLs. etcdctl gets these flags.
fn https_cluster(engine: Engine, count: usize, ctl_flags: &[String]) -> Cluster {
    let mut cluster = Cluster::of(engine, count);
    for node in &mut cluster.nodes {
        node.peer = node.peer.replace("http:", "https:");
        node.client = node.client.replace("http:", "https:");
        node.ctl_flags = ctl_flags.to_vec();
    }
    cluster
}

/// The flags of a client that trusts this CA and has a certificate from it.
fn client_flags(ca: &Ca) -> Vec<String> {
    let Pair { cert, key } = ca.issue("client", &["app.test"]);
    vec![format!("--cacert={}", ca.own.cert), format!("--cert={cert}"), format!("--key={key}")]
}

/// Uses the same files on the client port and on the peer port.
fn with_files(start: Start, ca_file: &str, pair: &Pair) -> Start {
    ["ETCD", "ETCD_PEER"].into_iter().fold(start, |start, prefix| {
        start
            .set(&format!("{prefix}_CERT_FILE"), &pair.cert)
            .set(&format!("{prefix}_KEY_FILE"), &pair.key)
            .set(&format!("{prefix}_TRUSTED_CA_FILE"), ca_file)
    })
}

/// One node that serves with a certificate of this CA, and with further settings.
fn lone_node(ca: &Ca, change: impl FnOnce(Start) -> Start) -> Cluster {
    let cluster = https_cluster(Engine::Embedded, 1, &client_flags(ca));
    let node = &cluster.nodes[0];
    node.run(change(with_files(cluster.start(node), &ca.own.cert, &ca.issue("node", NODE_HOSTS))));
    wait_for_log(node, "ready to serve client requests");
    cluster
}

/// The status of a GET, or the innermost cause of its failure.
async fn get(tls: &Tls, url: &str, path: &str) -> Result<u16, String> {
    let answer = PeerClient::new(tls.clone()).http_get(&format!("{url}{path}"), TIMEOUT).await;
    answer.map(|it| it.status).map_err(|error| {
        let causes = std::iter::successors(Some(&error as &dyn Error), |&it| it.source());
        causes.last().unwrap().to_string()
    })
}

#[track_caller]
fn wait_for_log(node: &Node, text: &str) {
    eventually(&format!("{text:?} is logged after\n{}", node.said()), || {
        assert!(!node.has_ended(), "{}", node.said());
        node.said().contains(text).then_some(())
    });
}

#[test]
fn a_node_reports_the_certificate_of_a_client_until_that_has_renewed_it() {
    let ca = Ca::new("ca");
    let cluster = lone_node(&ca, |it| it);
    let node = &cluster.nodes[0];
    let is_listed_with_days_left = |days: u32, is_listed: bool| {
        let now = std::time::UNIX_EPOCH + Duration::from_millis(quorate_io::clock::Clock.now().0);
        let Pair { cert, key } = ca.issue_with("ending", &[], |it| {
            it.not_before = (now - Duration::from_hours(24 * 300)).into();
            it.not_after = (now + Duration::from_hours(24) * days).into();
        });
        let flags = ["--cacert", &ca.own.cert, "--cert", &cert, "--key", &key, "get", "k"];
        assert!(Node::ctl_on(&node.client, &flags).status.success());
        eventually("the report to follow", || {
            let ending = node.state()?.tls?.ending_client_certificates;
            (ending.iter().any(|it| it.label.contains("ending")) == is_listed).then_some(())
        });
    };
    is_listed_with_days_left(20, true);
    is_listed_with_days_left(22, false);
}
