//! Clients move from a cluster of the engine under test to a standby, and back. `tests/clients/test_moves.py` has
//! the faults, the releases of etcd, Kubernetes and Patroni.

use quorate_testkit::cluster::{Cluster, verify_at};
use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::process::{Ran, Signal};
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::{on_both_engines, quorate_binary, wire};

use crate::remedies::Site;
use crate::tls::tls_endpoints;

on_both_engines![
    a_standby_serves_nobody_whom_its_source_refuses_unless_that_is_allowed,
    a_standby_that_is_created_again_beside_its_backups_is_not_called_empty,
    clients_move_to_a_standby_and_back_without_a_lost_write,
];

#[track_caller]
fn says(cluster: &Cluster, code: i32, words: &str) {
    eventually(words, SOON, || match cluster.try_status()? {
        (found, report) if found == Some(code) && report.sentence.contains(words) => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[track_caller]
fn is_backed_up(cluster: &Cluster) {
    eventually("the backups", SOON, || {
        let status = cluster.quorate(&["status"]).text();
        if status.contains("up to date") { Ok(()) } else { Err(status) }
    });
}

/// On a busy machine, a switch can take longer than its limit.
#[track_caller]
fn promote(standby: &Cluster) {
    eventually("the promotion", SOON, || {
        let ran = standby.quorate(&["promote", "-y"]);
        if ran.code == Some(0) { Ok(()) } else { Err(ran.text()) }
    });
}

fn a_standby_serves_nobody_whom_its_source_refuses_unless_that_is_allowed(engine: Engine) {
    let (source, standby) =
        (Cluster::declared_on(engine, 1), Cluster::declared_on(Engine::Embedded, 1));
    source.declare(&["tls: {}"]);
    source.up();
    let credentials = source.home.path().join("tls/root");
    let declare = |tls: &str, is_allowed: bool| {
        let (urls, dir) = (tls_endpoints(&source), credentials.display());
        let fields = format!(
            "endpoints: {urls:?}, credentialsDir: {dir}, allowWeakerProtection: {is_allowed}"
        );
        standby.declare(&[tls, &format!("standby: {{{fields}}}")]);
    };
    let preferred = "tls: {client: {mode: Preferred}}";
    declare(preferred, false);
    standby.start_up(&[]);
    says(&standby, 3, "nothing is copied, because the source requires client certificates");
    // Its snapshot would look good, and restore an empty cluster.
    let file = standby.home.dir().join("empty.db");
    let root = |name: &str| standby.home.path().join("tls/root").join(name).display().to_string();
    let (url, ca, certificate, key) =
        (&tls_endpoints(&standby)[0], root("ca.crt"), root("tls.crt"), root("tls.key"));
    let as_root = ["--endpoints", url, "--cacert", &ca, "--cert", &certificate, "--key", &key];
    let ran = Ran::of(
        quorate_binary(),
        &[&["snapshot", "save", file.to_str().unwrap()], &as_root[..]].concat(),
    );
    assert!(
        ran.code != Some(0) && ran.text().contains("no whole copy") && !file.exists(),
        "{}",
        ran.text()
    );
    // Without its source, the empty cluster would let everybody in.
    standby.declare(&[preferred]);
    says(&standby, 3, "spec.standby was removed before the first copy");
    assert!(wire::put(&standby.endpoints(), "key", b"value").is_err());
    declare(preferred, true);
    says(&standby, 0, "hashes equal");
    standby.etcdctl_says(3, &["get", "key"]);

    // It is now like a standby of 0.2.
    declare(preferred, false);
    says(&standby, 3, "cannot be promoted while its own ports do not");
    let (url, file) = (&standby.endpoints()[0], standby.home.dir().join("all.db"));
    assert!(wire::local_keys(url, "key").unwrap_err().contains("requires a client certificate"));
    for command in [["snapshot", "save", file.to_str().unwrap()], ["promote", "--force", "-y"]] {
        let ran = Ran::of(quorate_binary(), &[&command[..], &["--endpoints", url]].concat());
        assert!(ran.text().contains("requires a client certificate"), "{}", ran.text());
    }
    declare("tls: {peer: {mode: Disabled}, client: {mode: Disabled}}", false);
    standby.told_in_order(&["WeakerThanSource"]);
    declare(preferred, false);
    for command in [&["promote", "-y"][..], &["promote", "--force", "-y"]] {
        let ran = standby.quorate(command);
        assert!(ran.text().contains("obstacle: the promotion would let in"), "{}", ran.text());
    }
    standby.declare(&[preferred]);
    says(&standby, 3, "would admit clients that its source rejects");
    assert!(wire::local_keys(url, "key").unwrap_err().contains("requires a client certificate"));

    declare("tls: {}", false);
    promote(&standby);
    says(&standby, 3, "the former source still runs");
    assert!(wire::local_keys(url, "key").is_err());
}

#[test]
fn a_relay_needs_a_name_that_the_certificates_of_both_clusters_have() {
    const FAULT: &str = "relayed clients cannot verify the source's certificate";
    let [source, standby] = [(); 2].map(|()| Cluster::declared_on(Engine::Embedded, 1));
    source.declare(&["tls: {}"]);
    source.up();
    let (urls, dir) = (tls_endpoints(&source), source.home.path().join("tls/root"));
    let relay = format!(
        "standby: {{endpoints: {urls:?}, credentialsDir: {}, clients: Relay}}",
        dir.display()
    );
    let with_name = "tls: {client: {names: [etcd.example]}}";
    standby.declare(&[with_name, &relay]);
    standby.start_up(&[]);
    says(&standby, 3, FAULT);
    // The clusters have different CAs, which is an obstacle of the same check.
    let is_obstacle = |expected: bool| {
        eventually("the check of the promotion", SOON, || {
            let text = standby.quorate(&["promote", "--check"]).text();
            let is_told = text.contains("spec.tls.client.names, or add --allow-other-tls");
            if text.contains("locked out") && is_told == expected { Ok(()) } else { Err(text) }
        });
    };
    is_obstacle(true);
    source.declare(&[with_name]);
    is_obstacle(false);
    says(&standby, 0, "clients are relayed");
}

fn a_standby_that_is_created_again_beside_its_backups_is_not_called_empty(engine: Engine) {
    let (source, store) = (Cluster::ready_on(engine, 1), tempfile::tempdir().unwrap());
    source.etcdctl_says(3, &["put", "key", "value"]);
    for _ in 0..2 {
        let standby = Cluster::declared_on(Engine::Embedded, 1);
        standby.declare(&[
            &format!("standby: {{endpoints: {:?}}}", source.endpoints()),
            &format!("backup: {{store: {{path: {}}}}}", store.path().display()),
        ]);
        standby.up();
        is_backed_up(&standby);
        says(&standby, 0, "hashes equal");
        standby.interrupt_up(Signal::INT);
    }
}

fn clients_move_to_a_standby_and_back_without_a_lost_write(engine: Engine) {
    let source = Cluster::declared_on(engine, 1);
    // The watch of the source's backup job is no client that bypasses the relay.
    let store = tempfile::tempdir().unwrap();
    source.declare(&[&format!("backup: {{store: {{path: {}}}}}", store.path().display())]);
    source.up();
    source.healed();
    source.etcdctl_says(3, &["put", "deleted", "during the gap"]);
    let standby = Cluster::declared_on(Engine::Embedded, 3);
    let relay = format!("standby: {{endpoints: {:?}, clients: Relay}}", source.endpoints());
    standby.declare(&[&relay]);
    standby.up();
    says(&standby, 0, "hashes equal");

    // The source compacts what the standby has missed, and `up` restarts with a reverted file.
    standby.interrupt_up(Signal::INT);
    standby.write_spec();
    source.etcdctl_says(3, &["del", "deleted"]);
    let revision = wire::put(&source.endpoints(), "added", b"during the gap").unwrap();
    source.etcdctl_says(3, &["compact", "--physical", &revision.to_string()]);
    standby.start_up(&[]);
    standby.told_in_order(&["RelayInUse"]);
    let writer = standby.writer();
    writer.writes_at_once(20);
    delete_dir(standby.data("etcd2"));
    standby.told_in_order(&["remove", "promote"]);
    says(&standby, 3, "clients are relayed");
    standby.edit_as_told("RelayInUse", &standby.spec.yaml_with(&[&relay]));
    says(&standby, 0, "clients are relayed");
    is_backed_up(&source);

    assert_eq!(standby.quorate(&["promote"]).code, Some(2), "nobody has said yes");
    promote(&standby);
    writer.writes_at_once(20);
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

    let successor = Cluster::declared_on(engine, 1);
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
    // etcd hashes no revision that is compacted.
    successor.etcdctl_says(3, &["put", "restored", "yes"]);
    verify_at(&successor.endpoints(), &written);
}
