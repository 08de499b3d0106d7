//! Hosts that are a round trip of 300 ms from each other, with TLS and with disks that take 100 ms to sync.

use std::fs;

use quorate_testkit::member::Engine;
use quorate_testkit::{on_both_engines, on_embedded};

use crate::apart::in_lab;
use crate::host::{Host, delete_dir_if_exists};
use crate::lab::{Lab, require, wait_for};
use crate::moves::start_source;
use crate::security::{install, with_fields};

on_embedded![
    #[ignore = "slow, so the release check runs it"]
    distant_hosts_are_founded_and_repaired,
    #[ignore = "for `make torture`"]
    a_distant_standby_is_promoted,
];

on_both_engines![
    #[ignore = "for `make torture`"]
    distant_hosts_are_changed_backed_up_and_recovered,
];

/// Founds a cluster with TLS and these fields, and returns its CA.
pub(crate) fn found(lab: &Lab, fields: &[&str]) -> String {
    let (file, [first, others @ ..]) =
        (with_fields(lab, &[&["tls: {}"], fields].concat()), lab.three());
    first.write_file(&file);
    first.power_on();
    let ca = first.create_ca(&[]);
    first.start_agent(&[]);
    for host in others {
        install(host, &file, &ca);
    }
    first.is_healthy();
    ca
}

/// Waits until a host has another member than before, and the cluster is healthy.
fn is_replaced(host: &Host, cause: impl FnOnce()) {
    let node = host.node();
    cause();
    wait_for("another node", || require(host.node().is_some_and(|it| Some(it) != node), node));
    host.is_healthy();
}

fn distant_hosts_are_founded_and_repaired(engine: Engine) {
    in_lab(engine, |lab| {
        lab.make_distant();
        found(lab, &[]);
        let [first, second, _] = lab.three();
        first.answers("root", "put key far", "OK");
        is_replaced(second, || delete_dir_if_exists(&second.data()));
        second.answers("root", "get key --consistency=s", "far");
    });
}

fn distant_hosts_are_changed_backed_up_and_recovered(engine: Engine) {
    in_lab(engine, |lab| {
        lab.make_distant();
        let store = lab.dir.join("store");
        fs::create_dir(&store).unwrap();
        let backup = format!(
            "backup: {{store: {{path: {}}}, changesSeconds: 2, drillSchedule: never}}",
            store.display()
        );
        let ca = found(lab, &[&backup]);
        let hosts @ [first, second, third] = lab.three();
        first.answers("root", "put key far", "OK");
        wait_for("the write to be archived", || {
            let text = first.quorate(&["backup", "get", "key"]).text();
            require(text.contains("far"), text)
        });

        let setting = lab.set_snapshot_count(500);
        let file = with_fields(lab, &["tls: {}", &backup]);
        first.quorate_on("apply", &file).ok();
        for changed in 1..=3 {
            let count = || hosts.iter().filter(|it| it.runs_with(&setting)).count();
            wait_for("the next restart", || require(count() >= changed, count()));
        }
        first.is_healthy();

        second.power_off();
        third.power_off();
        first.quorate(&["recover", "-y", "--from", "etcd1", "--lost", "etcd2,etcd3"]).ok();
        for host in [second, third] {
            install(host, &file, &ca);
        }
        second.answers("root", "get key", "far");
        third.answers("root", "get key", "far");
        third.is_healthy();
    });
}

fn a_distant_standby_is_promoted(engine: Engine) {
    in_lab(engine, |lab| {
        lab.make_distant();
        let (source, [first, _, third]) = (start_source(lab), lab.three());
        found(lab, &[&format!("standby: {{endpoints: ['{}']}}", source.endpoint())]);
        first.reports("equal hashes", |it| it.mentions("hashes equal"));
        wait_for("the promotion", || {
            let ran = third.quorate(&["promote", "-y"]);
            require(ran.code == Some(0), ran.text())
        });
        third.answers("root", "get first", "write");
        first.answers("root", "put key far", "OK");
    });
}
