//! `spec.standby` and a founding from a snapshot file, under the agents of three hosts.

use quorate_client::Client;
use quorate_testkit::cluster::verify_at;
use quorate_testkit::etcdctl::etcdctl;
use quorate_testkit::member::Engine;
use quorate_testkit::wait::SOON;
use quorate_testkit::writer::Writer;
use quorate_testkit::{on_both_engines, on_embedded, wire};

use crate::apart::in_lab;
use crate::host::{Host, delete_dir_if_exists};
use crate::lab::{Lab, require, wait_for};
use crate::security::with_fields;

on_both_engines![
    #[ignore = "for `make torture`"]
    hosts_are_founded_from_a_snapshot_of_etcdctl,
];

on_embedded![
    #[ignore = "for `make torture`"]
    a_standby_on_hosts_is_repaired_promoted_and_handed_over,
];

/// Starts an upstream etcd on the fourth host.
pub(crate) fn start_source(lab: &Lab) -> &Host {
    let (source, url) = (&lab.hosts[3], lab.hosts[3].endpoint());
    source.power_on();
    source.shell(&format!(
        "etcd --data-dir /var/lib/etcd --listen-client-urls {url} --advertise-client-urls {url} >/var/lib/log 2>&1 &"
    ));
    wait_for("the source", || wire::put(&[source.endpoint()], "first", b"write"));
    source
}

/// Only Quorate's own client gets the answer of the standby, and not that of its source.
fn is_leader(host: &Host) -> bool {
    let status = wire::block_on(Client::new(SOON).status(&host.endpoint())).unwrap();
    status.leader == Some(status.member)
}

fn a_standby_on_hosts_is_repaired_promoted_and_handed_over(engine: Engine) {
    in_lab(engine, |lab| {
        let (source, hosts @ [first, second, third]) = (start_source(lab), lab.three());
        let standby = format!("standby: {{endpoints: ['{}'], clients: Relay}}", source.endpoint());
        for host in hosts {
            host.set_member_user("nobody");
            host.install(&with_fields(lab, &[&standby]));
        }
        first.reports("equal hashes", |it| it.code == Some(0) && it.mentions("hashes equal"));
        let follower = hosts.into_iter().find(|it| !is_leader(it)).unwrap();
        follower.shell(&format!("iptables -w -A OUTPUT -d {} -j REJECT", source.address()));
        first.reports("the failing relay", |it| {
            it.code == Some(3) && it.mentions("cannot reach the source")
        });
        follower.open_firewall();
        first.is_healthy();
        first.apply_with_losses(&lab.yaml());
        third.reports("the reverted spec", |it| it.mentions("RelayInUse"));
        let (writer, node) = (lab.writer(), second.node());
        delete_dir_if_exists(&second.data());
        wait_for("a new member", || {
            require(second.node().is_some() && second.node() != node, node)
        });
        second.reports("the repair", |it| it.mentions("RelayInUse"));
        first.quorate_on("apply", &with_fields(lab, &[&standby])).ok();
        second.is_healthy();
        // On a busy machine, a switch can take longer than its limit.
        wait_for("the promotion", || {
            let ran = third.quorate(&["promote", "-y"]);
            require(ran.code == Some(0), ran.text())
        });
        first.reports("the source", |it| {
            it.code == Some(3) && it.mentions("the former source still runs")
        });
        source.power_off();
        first.is_healthy();
        first.apply_with_losses(&lab.yaml());
        lab.verify(writer).none_failed();

        assert!(first.quorate(&["hand-over", "-y", "final.db"]).ok().contains("snapshot restore"));
        wait_for("the agent to notice", || {
            require(first.home().join("superseded.json").exists(), "it has not")
        });
        second.power_off();
        third.power_off();
        let recover = ["recover", "-y", "--from", "etcd1", "--lost", "etcd2,etcd3"];
        let refused = first.quorate(&recover);
        assert!(
            refused.code == Some(2) && refused.stderr.contains("handed over"),
            "{}",
            refused.text()
        );
    });
}

fn hosts_are_founded_from_a_snapshot_of_etcdctl(engine: Engine) {
    in_lab(engine, |lab| {
        let source = [start_source(lab).endpoint()];
        let writer = Writer::start(&source, 100);
        writer.goes_on(100);
        let (written, dir) = (writer.stop(), lab.dir.display());
        etcdctl(3, &source, &["snapshot", "save", &format!("{dir}/etcd.db")]).ok();
        let restore = format!("restore: {{from: {{store: {{path: {dir}}}, snapshot: etcd.db}}}}");
        for host in lab.three() {
            host.install(&with_fields(lab, &[&restore]));
        }
        lab.healed();
        crate::recovery::put(&lab.hosts[0], "restored");
        verify_at(&lab.endpoints(), &written);
    });
}
