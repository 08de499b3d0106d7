//! Which callers of another cluster stop a lone member whose peers need certificates (safety 12).

use std::time::Duration;

use quorate_cluster::ExitKind;
use quorate_testkit::files::delete_dir;

use super::{Ca, NODE_HOSTS, client_flags, https_cluster, wait_for_log, with_files};
use crate::support::{Cluster, Engine, HOST, Node, Start, eventually, free_port};

const READY: &str = "ready to serve client requests";

/// Two clusters of one member each, and a function that makes their settings.
fn two_clusters(ca: &Ca) -> ([Cluster; 2], impl Fn(&Cluster) -> Start) {
    let mut clusters = [(); 2].map(|()| https_cluster(Engine::Embedded, 1, &client_flags(ca)));
    // At this address, the first member listens for callers before it first serves.
    clusters[0].nodes[0].peer = format!("https://{HOST}:{}", free_port());
    let pair = ca.issue("peer", NODE_HOSTS);
    let settings = move |cluster: &Cluster| {
        with_files(cluster.start(&cluster.nodes[0]), &ca.own.cert, &pair)
            .set("ETCD_PEER_CLIENT_CERT_AUTH", "true")
    };
    (clusters, settings)
}

fn serve(node: &Node, start: Start) {
    node.run(start);
    wait_for_log(node, READY);
}

#[test]
fn a_cluster_that_adds_its_address_by_mistake_does_not_stop_it() {
    let ca = Ca::new("ca");
    let ([own, other], settings) = two_clusters(&ca);
    let (lone, stranger) = (&own.nodes[0], &other.nodes[0]);
    serve(stranger, settings(&other));
    Cluster::add_learner(stranger, lone);

    // It is called while it listens before its first start, and again once it has data.
    serve(lone, settings(&own));
    lone.ask(&["put", "key", "value"]);
    lone.stop();
    serve(lone, settings(&own));
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(lone.ask(&["get", "key"]), "key\nvalue\n");
}

#[test]
fn an_emptied_member_that_had_joined_yields_even_after_it_has_served() {
    let ca = Ca::new("ca");
    let ([own, former], settings) = two_clusters(&ca);
    let (emptied, first) = (&own.nodes[0], &former.nodes[0]);
    serve(first, settings(&former));
    let id = Cluster::add_learner(first, emptied);
    let members = format!("{},joined={}", first.named_peer(), emptied.peer);
    let joining = settings(&own).set("ETCD_NAME", "joined").set("ETCD_INITIAL_CLUSTER", members);
    serve(emptied, joining.existing());
    Cluster::promote(first, id);

    first.stop();
    emptied.stop();
    delete_dir(emptied.home.dir());
    // After an upgrade by kubeadm, its settings list only itself.
    serve(emptied, settings(&own));

    first.run(settings(&former));
    eventually("the emptied member to end", || emptied.has_ended().then_some(()));
    emptied.refuses(settings(&own)).is(ExitKind::StaleData).says(format!("member remove {id}"));
}
