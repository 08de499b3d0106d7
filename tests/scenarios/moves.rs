//! Clients move from a cluster of the engine under test to a standby, and back. `tests/clients/test_moves.py` has
//! the faults, the releases of etcd, Kubernetes and Patroni.

use quorate_testkit::cluster::{Cluster, SOON, verify_at};
use quorate_testkit::files::delete_dir;
use quorate_testkit::process::Signal;
use quorate_testkit::wait::eventually;
use quorate_testkit::wire;

#[track_caller]
fn says(cluster: &Cluster, code: i32, words: &str) {
    eventually(words, SOON, || match cluster.try_status()? {
        (found, report) if found == Some(code) && report.sentence.contains(words) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
fn clients_move_to_a_standby_and_back_without_a_lost_write() {
    let source = Cluster::ready(1);
    source.etcdctl_says(3, &["put", "deleted", "during the gap"]);
    let standby = Cluster::declared(3).on_engine(&[]);
    standby
        .declare(&[&format!("standby: {{endpoints: {:?}, clients: Relay}}", source.endpoints())]);
    standby.up();
    says(&standby, 0, "hashes equal");

    // The source compacts what the standby has missed.
    standby.interrupt_up(Signal::INT);
    source.etcdctl_says(3, &["del", "deleted"]);
    let revision = wire::put(&source.endpoints(), "added", b"during the gap").unwrap();
    source.etcdctl_says(3, &["compact", "--physical", &revision.to_string()]);
    standby.up();
    let writer = standby.writer();
    writer.goes_on(20);
    delete_dir(standby.data("etcd2"));
    standby.told_in_order(&["remove", "promote"]);
    says(&standby, 0, "clients are relayed");

    assert_eq!(standby.quorate(&["promote"]).code, Some(2), "nobody has said yes");
    // On a busy machine, a switch can take longer than its limit.
    eventually("the promotion", SOON, || {
        let ran = standby.quorate(&["promote", "-y"]);
        if ran.code == Some(0) { Ok(()) } else { Err(ran.text()) }
    });
    writer.goes_on(20);
    assert!(source.etcdctl(3, &["put", "late", "write"]).text().contains("corrupt cluster"));
    says(&source, 3, "a standby has fenced it");
    says(&standby, 3, "the former source still runs");
    source.interrupt_up(Signal::INT);
    let written = standby.verify(writer);
    written.none_failed();
    assert_eq!(standby.etcdctl_says(3, &["get", "deleted"]), "");

    let dir = standby.home.dir().display();
    assert!(
        standby
            .quorate(&["hand-over", "-y", &format!("{dir}/final 100%.db")])
            .ok()
            .contains("etcdutl snapshot restore")
    );
    standby.interrupt_up(Signal::INT);
    standby.start_up(&[]);
    says(&standby, 3, "does not serve: it was handed over");
    assert!(
        wire::local_keys(&standby.endpoints()[0], "added").unwrap_err().contains("handed over")
    );

    let successor = Cluster::declared(1);
    for (file, refusal) in [("none.db", "no such file"), ("cluster.yaml", "not a snapshot")] {
        successor.declare(&[&format!(
            "restore: {{from: {{store: {{path: {dir}}}, snapshot: {file}}}}}"
        )]);
        successor.start_up(&[]);
        assert_eq!(successor.with_up(|up| up.wait(SOON)).code(), Some(2));
        successor.told_in_order(&["from.snapshot", refusal]);
    }
    successor.declare(&[&format!(
        "restore: {{from: {{store: {{path: {dir}}}, snapshot: final 100%.db}}}}"
    )]);
    successor.up();
    verify_at(&successor.endpoints(), &written);
}
