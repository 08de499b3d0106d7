//! Steps of etcd's runbooks on members that are started as in the image for kubeadm. Each does what it does with
//! etcd, or stops (safety 12, 40).

use std::fs;
use std::path::Path;

use quorate_cluster::ExitKind;
use quorate_testkit::files::{copy_dir, delete_dir, delete_dir_if_exists};
use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Member, bare, found_together, succeeded};

use super::support::{HOST, QUORATE, eventually, free_port, quorate};

fn pod(name: &str) -> Member {
    let mut member = Member::new(Embedded, name);
    member.data_dir = "etcd".into();
    member.with_env("QUORATE_IMPORT_ETCD", "true").with_env("QUORATE_DATA_LAYOUT", "member")
}

/// Only the data directory outlives a container.
fn start<'a>(pod: &'a Member, flags: &[&str]) -> &'a Member {
    delete_dir_if_exists(&pod.dir().join("etcd.quorate"));
    pod.start(flags)
}

fn value(pod: &Member) -> String {
    pod.serves();
    pod.run(Etcd, &["get", "k", "--print-value-only"]).trim().to_owned()
}

/// Starts a member, and stops it once it has told its value.
fn served_value(pod: &Member, flags: &[&str]) -> String {
    let found = value(start(pod, flags));
    pod.stop();
    found
}

/// A stopped member with the value `latest`, whose `saved.db` has `saved`.
fn with_snapshot(pod: Member) -> Member {
    start(&pod, &[]).serves();
    pod.run(Etcd, &["put", "k", "saved"]);
    pod.run(Etcd, &["snapshot", "save", "saved.db"]);
    pod.run(Etcd, &["put", "k", "latest"]);
    pod.run(Etcd, &["snapshot", "save", "latest.db"]);
    pod.stop();
    pod
}

/// Another program with the settings and the data directory of a member.
fn in_place_of(pod: &Member, mut other: Member) -> Member {
    (other.client, other.peer, other.data_dir) = (pod.client.clone(), pod.peer.clone(), pod.data());
    other.initial_cluster.clone_from(&pod.initial_cluster);
    other
}

fn restore_with_etcds_tool(pod: &Member, file: &Path) {
    delete_dir_if_exists(&pod.data());
    succeeded(in_place_of(pod, Member::new(Etcd, &pod.name)).restore(file, &[]));
}

#[track_caller]
fn assert_etcd_refuses(pod: &Member, flags: &[&str]) {
    assert!(!in_place_of(pod, Member::new(Etcd, &pod.name)).start(flags).wait().success());
}

fn convert(pod: &Member, layout: &str) -> (i32, String) {
    quorate(&["convert", pod.data().to_str().unwrap(), "--layout", layout])
}

#[test]
fn the_member_directory_is_all_of_the_data() {
    let pod = with_snapshot(pod("only"));
    let (member, copy) = (pod.data().join("member"), pod.dir().join("copy"));
    assert_eq!(fs::read_dir(pod.data()).unwrap().count(), 1);
    assert_etcd_refuses(&pod, &[]);
    assert_etcd_refuses(&pod, &["--wal-dir=elsewhere"]);
    assert!(fs::copy(member.join("snap/db"), pod.dir().join("db")).is_err());

    fs::rename(&member, &copy).unwrap();
    assert_eq!(served_value(&pod, &[]), "");
    // What a person has moved aside in there stays, whichever layout new data is to get.
    for name in ["log", "store", "quorate-stamp.json"] {
        let path = member.join("quorate").join(name);
        fs::rename(&path, path.with_extension("old")).unwrap();
    }
    assert_eq!(served_value(&pod, &["--data-layout=top"]), "");
    assert!(member.join("quorate/log.old").is_dir());
    delete_dir(pod.data());
    fs::create_dir(pod.data()).unwrap();
    copy_dir(&copy, &member);
    assert_eq!(served_value(&pod, &[]), "latest");

    for purged in ["wal", "snap/db"] {
        delete_dir(member.join(purged));
        let ended = start(&pod, &[]).ended();
        let said = &ended.is(ExitKind::BadConfig).printed;
        let dir = said.split("mkdir -p ").nth(1).and_then(|it| it.split(['"', '\n']).next());
        fs::create_dir_all(dir.expect("a remedy")).unwrap();
    }
    let inner = member.join("quorate").display().to_string();
    assert_eq!(quorate(&["convert", &inner, "--layout", "member"]).0, 2);
    assert_eq!(served_value(&pod, &["--force-new-cluster"]), "latest");
    assert!(member.join("quorate/log").is_dir() && !pod.data().join("log").exists());

    let extracted = pod.dir().join("extracted.db");
    let [data, file] = [&pod.data(), &extracted].map(|it| it.to_str().unwrap().to_owned());
    for more in [&[][..], &["--salvage"]] {
        assert_eq!(quorate(&[&["snapshot", "extract", &data, &file], more].concat()).0, 0);
    }
    delete_dir(pod.data());
    succeeded(pod.restore(&extracted, &["--data-layout=member"]));
    assert!(member.join("quorate/store").is_dir());
    assert_eq!(served_value(&pod, &[]), "latest");

    // A restore that is copied over the data must not move or hide either of the two.
    let ours = pod.dir().join("ours");
    fs::rename(&member, &ours).unwrap();
    restore_with_etcds_tool(&pod, &pod.dir().join("saved.db"));
    fs::rename(ours.join("quorate"), member.join("quorate")).unwrap();
    start(&pod, &[]).ended().is(ExitKind::BadConfig).says("the data of both engines");
    delete_dir(member.join("quorate"));
    assert_eq!(served_value(&pod, &[]), "saved");
    assert!(member.join("quorate/log").is_dir() && pod.data().join("member.etcd").is_dir());

    for (text, reason) in [(r#"{"format": 3}"#, "it has layout 3"), ("", "cannot be understood")] {
        fs::write(member.join("quorate/.layout.json"), text).unwrap();
        start(&pod, &[]).ended().is(ExitKind::Unknown).says(reason);
    }
}

#[test]
fn existing_data_keeps_its_layout_until_it_is_converted_which_survives_a_kill() {
    let pod = with_snapshot(pod("only").with_env("QUORATE_DATA_LAYOUT", "top"));
    let pod = pod.with_env("QUORATE_DATA_LAYOUT", "member");
    let top_log = pod.data().join("log");
    assert_eq!(value(start(&pod, &[])), "latest");
    assert!(top_log.is_dir() && pod.log().contains("--layout member"), "{}", pod.log());
    let (code, said) = convert(&pod, "member");
    assert!(code == 2 && said.contains("stop that first"), "{said}");
    pod.stop();

    for (round, point) in ["quorate-stamp.json", "store", "log", "after"].into_iter().enumerate() {
        for layout in ["member", "top"] {
            let mut killed = bare(QUORATE);
            killed.arg("convert").arg(pod.data()).args(["--layout", layout]);
            killed.env("QUORATE_TEST_ABORT", format!("convert:{point}"));
            assert_eq!(killed.status().unwrap().code(), None);
            assert_etcd_refuses(&pod, &[]);
            let (code, said) = quorate(&["inspect", pod.data().to_str().unwrap()]);
            assert!(code != 0 && said.contains("is not complete"), "{said}");
            // Either the command or the next start completes it.
            if round % 2 == 0 {
                assert_eq!(convert(&pod, layout).0, 0);
            }
            assert_eq!(served_value(&pod, &[]), "latest");
            assert_eq!(top_log.exists(), layout == "top");
            assert_eq!(pod.data().join("member/quorate").exists(), layout == "member");
        }
    }

    // Somebody puts the `member` of other data beside this, also during a conversion.
    let other = with_snapshot(self::pod("other"));
    delete_dir(pod.data().join("member"));
    copy_dir(&other.data().join("member"), &pod.data().join("member"));
    start(&pod, &[]).ended().is(ExitKind::Unknown).says("another's beside it");
    assert_eq!(convert(&pod, "top").0, 2);
    let record = r#"{"format": 1, "record": {"to": "top"}}"#;
    fs::write(pod.data().join(".quorate-conversion.json"), record).unwrap();
    start(&pod, &[]).ended().says("another's beside it");
    assert!(pod.data().join("member/quorate/quorate-stamp.json").exists());
}

/// As in etcd's manual, the flags name no other member.
fn start_restored(pod: &Member) -> &Member {
    delete_dir_if_exists(&pod.dir().join("etcd.quorate"));
    let settings = pod.settings().into_iter().filter(|it| !it.0.starts_with("initial-"));
    pod.spawn(pod.command().args(settings.map(|(flag, value)| format!("--{flag}={value}"))))
}

fn waits_for_others(pod: &Member) {
    eventually("the member to wait", || {
        pod.assert_alive();
        pod.log().contains("waits for the other initial members").then_some(())
    });
    assert!(!pod.log().contains("ready to serve"));
}

#[test]
fn three_restored_members_vote_only_once_all_have_the_same_data_and_none_has_run_since() {
    let source = with_snapshot(pod("source"));
    let [saved, latest] = ["saved.db", "latest.db"].map(|it| source.dir().join(it));
    let mut pods = ["a", "b", "c"].map(pod);
    found_together(&mut pods);
    let [first, second, third] = &pods;
    for pod in &pods {
        restore_with_etcds_tool(pod, &saved);
    }

    delete_dir(third.data());
    copy_dir(&first.data(), &third.data());
    start_restored(third).ended().is(ExitKind::Foreign).says("restored for the member at");
    restore_with_etcds_tool(third, &latest);
    waits_for_others(start_restored(first));
    start_restored(third);
    let refused = eventually("one to end", || [first, third].into_iter().find(|it| it.has_ended()));
    refused.ended().is(ExitKind::ClusterIdMismatch).says("another member has other data");
    [first, third].into_iter().for_each(Member::kill);

    // Two would be a quorum.
    restore_with_etcds_tool(third, &saved);
    [first, second].map(start_restored).into_iter().for_each(waits_for_others);
    start_restored(third);
    assert_eq!(pods.each_ref().map(value), ["saved"; 3]);
    first.run(Etcd, &["put", "k", "new"]);

    third.kill();
    restore_with_etcds_tool(third, &saved);
    start_restored(third).ended().is(ExitKind::Foreign).says("join them as a new member");
    // With the second one down, the restored one would give the first a quorum.
    [first, second].into_iter().for_each(Member::kill);
    waits_for_others(start_restored(third));
    start_restored(first);
    third.ended().says("the cluster has run since it was restored");
    start_restored(second);
    assert_eq!([first, second].map(value), ["new"; 2]);

    // kubeadm's first member lists only itself, and gets its former ID again when it is emptied.
    first.kill();
    delete_dir(first.data());
    let alone = format!("--initial-cluster={}", first.named_peer());
    start(first, &[&alone]).ended().is(ExitKind::StaleData).says("was probably emptied");

    // With only one host left, a person forces its restored data into a cluster of its own.
    [first, second].into_iter().for_each(Member::kill);
    assert_eq!(served_value(third, &["--force-new-cluster"]), "saved");
}

/// A member at an address for which the node listens before it first serves.
fn pod_on_host(name: &str) -> Member {
    let mut pod = pod(name);
    pod.peer = format!("http://{HOST}:{}", free_port());
    pod
}

#[test]
fn a_member_that_lists_only_itself_finds_its_peers_after_a_move_and_is_not_restored_beside_them() {
    let mut pods = ["a", "b", "c"].map(pod_on_host);
    found_together(&mut pods);
    pods.each_ref().map(|it| it.start(&[])).into_iter().for_each(Member::serves);
    let [mut moved, second, third] = pods;
    moved.run(Etcd, &["put", "k", "saved"]);
    moved.run(Etcd, &["snapshot", "save", "saved.db"]);
    let members = moved.run(Etcd, &["member", "list"]);
    let id =
        members.lines().find(|it| it.contains(&moved.peer)).unwrap().split(',').next().unwrap();
    moved.stop();
    (moved.initial_cluster, moved.peer) = (None, pod_on_host("a").peer.clone());
    second.serves();
    second.run(Etcd, &["member", "update", id, &format!("--peer-urls={}", moved.peer)]);
    assert_eq!(served_value(&moved, &[]), "saved");

    // Peers without certificates count only if they ask for the member's ID, which follows from its first URL.
    let mut restored = third;
    restored.initial_cluster = None;
    start(&moved, &[]).serves();
    restored.stop();
    restore_with_etcds_tool(&restored, &moved.dir().join("saved.db"));
    second.serves();
    second.run(Etcd, &["put", "k", "later"]);
    start(&restored, &[]).ended().is(ExitKind::StaleData).says("still leads the former cluster");
    // A survivor that does not lead is no obstacle.
    [&moved, &second].into_iter().for_each(Member::kill);
    start(&second, &[]);
    assert_eq!(served_value(&restored, &[]), "saved");
}
