//! A first member whose settings list only itself, after its data and its home were emptied (safety 12).

use quorate_cluster::ExitKind;
use quorate_testkit::files::delete_dir;

use super::support::{Cluster, Engine, Node, eventually};

const RECORD: &str = ".quorate-lone-founder.json";

/// Founds a cluster on the first node, and lets the others join it.
fn grown(founder: &Cluster, others: &[Node]) {
    let first = &founder.nodes[0];
    first.run(founder.start(first));
    first.serves();
    first.ask(&["put", "old", "value"]);
    let mut members = vec![first.named_peer()];
    for node in others {
        members.push(node.named_peer());
        let added = Cluster::add_learner(first, node);
        node.run(founder.start(node).set("ETCD_INITIAL_CLUSTER", members.join(",")).existing());
        Cluster::promote(first, added);
        node.serves();
    }
    eventually("the first member to stop guarding", || {
        (!first.home.data_dir().join(RECORD).exists()).then_some(())
    });
}

fn empty(node: &Node) {
    node.stop();
    delete_dir(node.home.dir());
}

#[test]
fn an_emptied_first_member_serves_nothing_and_joins_again_as_its_message_says() {
    let (founder, rest) = (Cluster::spare(Engine::Embedded), Cluster::of(Engine::Embedded, 2));
    let (first, second) = (&founder.nodes[0], &rest.nodes[0]);
    grown(&founder, &rest.nodes);
    empty(first);
    second.serves();
    let id = Cluster::founder(first);
    for _ in 0..2 {
        let ended = first.refuses(founder.start(first));
        ended.is(ExitKind::StaleData).says(format!("`etcdctl member remove {id}`"));
        assert!(!ended.printed.contains("ready to serve"), "{}", ended.printed);
    }

    Cluster::remove(second, id);
    Cluster::add(second, first, &[]);
    delete_dir(first.home.data_dir());
    let members: Vec<_> =
        founder.nodes.iter().chain(&rest.nodes).map(|it| it.named_peer()).collect();
    first.run(founder.start(first).set("ETCD_INITIAL_CLUSTER", members.join(",")).existing());
    first.serves();
    assert_eq!(first.ask(&["get", "old"]), "old\nvalue\n");
}

#[test]
fn a_founder_yields_to_peers_that_come_back_later_unless_it_is_trusted_or_forced() {
    let (founder, rest) = (Cluster::spare(Engine::Embedded), Cluster::of(Engine::Embedded, 1));
    let (first, former) = (&founder.nodes[0], &rest.nodes[0]);
    grown(&founder, &rest.nodes);
    let id = Cluster::founder(first);
    let start = founder.start(first);
    for overriding in
        [start.clone().arg("--trust-data", id), start.set("ETCD_FORCE_NEW_CLUSTER", "true")]
    {
        former.stop();
        empty(first);
        first.run(founder.start(first));
        first.serves();
        first.ask(&["put", "new", "value"]);
        former.run(founder.start(former).existing());
        eventually("the first member to end", || first.has_ended().then_some(()));
        first
            .refuses(founder.start(first))
            .is(ExitKind::StaleData)
            .says(format!("--trust-data={id}"));

        // The former member goes on calling.
        first.run(overriding);
        first.serves();
        assert!(!first.home.data_dir().join(RECORD).exists());
        assert_eq!(first.ask(&["get", "new"]), "new\nvalue\n");
    }
}

#[test]
fn a_member_that_the_founder_has_removed_learns_that_and_does_not_stop_it() {
    let (founder, rest) = (Cluster::spare(Engine::Embedded), Cluster::of(Engine::Embedded, 1));
    let (first, learner) = (&founder.nodes[0], &rest.nodes[0]);
    first.run(founder.start(first));
    first.serves();
    let added = Cluster::add_learner(first, learner);
    let members = format!("{},{}", first.named_peer(), learner.named_peer());
    let start = founder.start(learner).set("ETCD_INITIAL_CLUSTER", members).existing();
    learner.run(start.clone());
    learner.remembers(2);
    learner.stop();
    Cluster::remove(first, added);
    learner.refuses(start).is(ExitKind::Removed);
    first.ask(&["put", "key", "value"]);
    assert!(first.home.data_dir().join(RECORD).exists());
}
