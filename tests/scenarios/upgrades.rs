//! A change reaches one member first, waits for the backups, and is rolled back if it fails.

use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_testkit::changed_etcd::{PANICS, install, install_binary};
use quorate_testkit::cluster::Cluster;
use quorate_testkit::member::Engine;
use quorate_testkit::process::Process;
use quorate_testkit::wait::{SOON, eventually, throughout};
use quorate_testkit::{on_both_engines, on_etcd, wire};

on_both_engines![
    a_setting_whose_canary_crashes_or_refuses_writes_is_rolled_back_until_a_person_asks_for_it_again,
];

on_etcd![
    an_upgrade_waits_for_a_full_and_goes_back_to_the_former_binary_if_it_fails,
    #[ignore = "needs later releases of etcd in QUORATE_ETCD_DIRS, which `make upgrade` builds"]
    later_etcds_are_rolled_back_and_then_installed_one_after_the_other,
];

fn on_own_etcd(engine: Engine) -> (Cluster, PathBuf) {
    let cluster = Cluster::declared_on(engine, 3);
    let etcd = cluster.home.dir().join("etcd");
    install_binary(&etcd, Some(engine.program().as_ref()));
    (cluster.on_engine(&[format!("--engine={}", etcd.display())]), etcd)
}

#[track_caller]
fn status_says(cluster: &Cluster, words: &str) -> String {
    eventually(words, SOON, || {
        let text = cluster.quorate(&["status"]).text();
        if text.contains(words) { Ok(text) } else { Err(text) }
    })
}

fn engines(cluster: &Cluster) -> Vec<Process> {
    cluster.spec.names().iter().map(|it| cluster.engine(it)).collect()
}

/// Kills the canary until its change is rolled back, and returns its name.
fn crash_canary(cluster: &Cluster) -> String {
    let status = status_says(cluster, "to serve for 600 s");
    let mut names = cluster.spec.names().into_iter();
    let canary = names.find(|it| status.contains(&format!("canary {it}"))).expect("a canary");
    let mut starts = 0;
    for _ in 0..3 {
        // `up` counts the end of a process only if it has seen that run.
        starts = eventually("up to see the canary serve", SOON, || {
            let printed = cluster.printed();
            let parts: Vec<_> = printed.rsplit("as existing").collect();
            if parts.len() > starts && parts[0].contains("canary") {
                Ok(parts.len())
            } else {
                Err(printed)
            }
        });
        cluster.kill_node(&canary);
    }
    status_says(cluster, "was rolled back");
    canary
}

fn a_setting_whose_canary_crashes_or_refuses_writes_is_rolled_back_until_a_person_asks_for_it_again(
    engine: Engine,
) {
    let mut cluster = Cluster::ready_on(engine, 3);
    let (members, writer, before) = (cluster.members(), cluster.writer(), engines(&cluster));
    cluster.spec.options.push("snapshotCount: 7000".to_owned());
    cluster.spec.rollout = vec!["canarySeconds: 600".to_owned()];
    cluster.declare(&["paused: true"]);
    cluster.told_in_order(&["the end of the pause"]);
    assert_eq!(engines(&cluster), before);
    cluster.write_spec();
    let canary = crash_canary(&cluster);
    assert_eq!(engines(&cluster).iter().filter(|it| before.contains(it)).count(), 2);

    // Another member that ends gets the former settings too, even from a new reconciler.
    cluster.kill_up();
    let other = members.keys().find(|it| **it != canary).expect("another node");
    cluster.kill_node(other);
    cluster.start_up(&[]);
    status_says(&cluster, "was rolled back");
    let configs: Vec<_> =
        members.keys().map(|it| cluster.home.node(it).join("config.env")).collect();
    let changed = || {
        configs
            .iter()
            .filter(|it| fs::read_to_string(it).unwrap().contains("SNAPSHOT_COUNT"))
            .count()
    };
    assert_eq!((changed(), cluster.status().0), (0, Some(3)));

    cluster.spec.rollout = vec!["canarySeconds: 1".to_owned(), "restartedAt: again".to_owned()];
    cluster.write_spec();
    assert_eq!((cluster.healed(), changed()), (members, 3));
    cluster.verify(writer).none_failed();

    // This canary serves, but refuses every write. Neither that nor the proofs change the revision.
    let revision =
        || eventually("a status", SOON, || wire::status(&cluster.endpoints()[0])).revision;
    let (before, revision_before) = (engines(&cluster), revision());
    let mut spec = cluster.spec.clone();
    spec.options.push("maxRequestBytes: 10".to_owned());
    spec.write(&cluster.home.manifest());
    assert!(status_says(&cluster, "was rolled back").contains("refuses a write of 4 KiB"));
    assert_eq!(engines(&cluster).iter().filter(|it| before.contains(it)).count(), 2);
    assert_eq!(revision(), revision_before);
}

fn an_upgrade_waits_for_a_full_and_goes_back_to_the_former_binary_if_it_fails(engine: Engine) {
    let (cluster, etcd) = on_own_etcd(engine);
    let store = cluster.home.dir().join("store");
    let backup =
        format!("store: {{path: {}}}, changesSeconds: 0, drillSchedule: never", store.display());
    let cluster = cluster.with_delay("canaryStartMs", 5000);
    cluster.start_up(&[]);
    // A store that does not exist would hold up the bootstrap.
    cluster.healed();
    cluster.declare(&[&format!("backup: {{{backup}}}")]);
    cluster.told_in_order(&["nothing is known to be restorable"]);
    let (members, writer, before) = (cluster.members(), cluster.writer(), engines(&cluster));
    install(&etcd, PANICS);
    status_says(&cluster, "BackupRequired");
    throughout("no restart", Duration::from_secs(2), || {
        (engines(&cluster) == before).then_some(()).ok_or(cluster.printed())
    });
    fs::create_dir(&store).unwrap();
    assert!(status_says(&cluster, "was rolled back").contains("wrong wireType"));
    assert_eq!(engines(&cluster).iter().filter(|it| before.contains(it)).count(), 2);

    let revision = eventually("a put", SOON, || wire::put(&cluster.endpoints(), "last", b""));
    let ran = cluster.quorate(&["backup", "now", "-o", "json"]);
    let full: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
    assert!(full["revision"].as_i64() >= Some(revision), "{ran:#?}");

    install_binary(&etcd, Some(engine.program().as_ref()));
    assert_eq!(cluster.healed(), members);
    assert!(!cluster.home.path().join("former-etcd").exists());
    cluster.verify(writer).none_failed();
}

/// Shows that no member is restarted for 3.6 while the v2 API is on, and then follows the manual.
fn prepare_for_3_6(cluster: &mut Cluster, etcd: &Path, etcd_3_5: Option<&Path>, etcd_3_6: &Path) {
    let before = engines(cluster);
    install_binary(etcd, Some(etcd_3_6));
    status_says(cluster, "serves the v2 API");
    for endpoint in cluster.endpoints() {
        let mut balancer = TcpStream::connect(endpoint.trim_start_matches("http://")).unwrap();
        balancer.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        assert!(io::read_to_string(balancer).unwrap().contains(r#""health":"true""#));
    }
    assert_eq!(engines(cluster), before);

    install_binary(etcd, etcd_3_5);
    cluster.spec.options = vec!["snapshotCount: 1".into(), "settings: {enable-v2: 'false'}".into()];
    cluster.write_spec();
    eventually("all members to restart", SOON, || {
        let now = engines(cluster);
        if now.iter().any(|it| before.contains(it)) { Err(cluster.printed()) } else { Ok(()) }
    });
    cluster.healed();
}

fn later_etcds_are_rolled_back_and_then_installed_one_after_the_other(engine: Engine) {
    let dirs = std::env::var_os("QUORATE_ETCD_DIRS").expect("QUORATE_ETCD_DIRS");
    let (mut cluster, etcd) = on_own_etcd(engine);
    cluster.up();
    let (members, writer, endpoints) = (cluster.healed(), cluster.writer(), cluster.endpoints());
    let versions = || -> Vec<_> {
        endpoints
            .iter()
            .map(|it| eventually("a status", SOON, || wire::status(it)).version)
            .collect()
    };
    cluster.spec.rollout.push("restartedAt: first".to_owned());
    let mut installed: Option<PathBuf> = None;
    for (attempt, dir) in std::env::split_paths(&dirs).enumerate() {
        let before = versions();
        if before[0].starts_with("3.5.") {
            prepare_for_3_6(&mut cluster, &etcd, installed.as_deref(), &dir.join("etcd"));
        }
        "canarySeconds: 600".clone_into(&mut cluster.spec.rollout[0]);
        cluster.write_spec();
        eventually("the file to be followed", SOON, || {
            let followed = fs::read_to_string(cluster.home.path().join("spec.yaml")).unwrap();
            if followed.contains("canarySeconds: 600") { Ok(()) } else { Err(followed) }
        });
        cluster.healed();
        install_binary(&etcd, Some(installed.insert(dir.join("etcd"))));
        crash_canary(&cluster);
        assert_eq!(versions(), before);
        cluster.spec.options.clear();
        cluster.spec.rollout =
            vec!["canarySeconds: 3".to_owned(), format!("restartedAt: '{attempt}'")];
        cluster.write_spec();
        assert_eq!(cluster.healed(), members);
        assert!(versions().iter().all(|it| *it > before[0]), "{:?}", versions());
        println!("{before:?} to {:?}", versions());
    }
    cluster.verify(writer).none_failed().none_slower_than(Duration::from_secs(5));
}
