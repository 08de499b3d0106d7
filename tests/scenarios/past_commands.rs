//! What is left of a person's commands and of the reconciler's lines for whoever comes later.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::member::bare;
use quorate_testkit::process::{Ran, Signal};
use quorate_testkit::quorate_binary;
use quorate_testkit::spec::write_whole;
use quorate_testkit::up::Up;
use quorate_testkit::wait::{SOON, eventually};
use serde_json::Value;

#[test]
fn the_status_tells_who_ran_a_command_and_a_record_that_fails_stops_none() {
    let cluster = Cluster::declared(3);
    cluster.declare(&["tls: {client: {mode: Preferred}}"]);
    cluster.up();
    let home = cluster.home.path();
    let run_as = |user: &str, line: &str| {
        let args: Vec<_> = line.split(' ').chain(["--home", home.to_str().unwrap()]).collect();
        Ran::with_env(quorate_binary(), &args, &[("SUDO_USER", user)])
    };
    let status = || -> Value {
        serde_json::from_str(&cluster.quorate(&["status", "-o", "json"]).stdout).unwrap()
    };

    assert_eq!(run_as("alice", "replace etcd9 -y").code, Some(2));
    assert_eq!(run_as("alice", "replace etcd2").code, Some(2), "it is not confirmed");
    run_as("alice", "kill etcd2").ok();
    assert_eq!(status()["pastCommands"], serde_json::json!([]), "nothing was changed");

    run_as("alice", "replace etcd2 -y").ok();
    run_as("bob", "down").ok();
    run_as("carol", "rotate-ca").ok();
    let shown = cluster.quorate(&["status"]).stdout;
    let past = status()["pastCommands"].as_array().unwrap().clone();
    let expected = [("alice", "replace etcd2"), ("bob", "down"), ("carol", "rotate-ca")];
    assert_eq!(past.len(), expected.len(), "{past:?}");
    for (past, (user, command)) in past.iter().zip(expected) {
        let [time, host] = ["time", "host"].map(|key| past[key].as_str().unwrap());
        assert!(shown.contains(&format!("{time:.19}Z, {user} on {host}: {command}\n")), "{shown}");
    }

    // The lock stands for a disk that hangs.
    let lock = File::open(&home).unwrap();
    lock.lock().unwrap();
    let slow = run_as("dave", "rotate-ca");
    assert!(slow.code == Some(0) && slow.stderr.contains("takes more than 5 s"), "{slow:?}");
    drop(lock);

    fs::write(home.join("commands.json"), "{").unwrap();
    let refused = run_as("dave", "rotate-ca");
    assert!(refused.code == Some(0) && refused.stderr.contains("without a record"), "{refused:?}");
    assert!(status()["pastCommandsUnread"].to_string().contains("commands.json"));
}

#[test]
#[ignore = "slow, so the release check runs it"]
fn up_gives_the_journal_the_priority_of_each_event() {
    let cluster = Cluster::declared(1);
    cluster.write_spec();
    let path = cluster.home.dir().join("journal");
    let journal = File::create(&path).unwrap().metadata().unwrap();

    let mut command = bare("sh");
    command.args(["-c", r#"exec "$0" up -f "$1" --home "$2" >>"$3" 2>&1"#, quorate_binary()]);
    command.args([&cluster.home.manifest(), &cluster.home.path(), &path]);
    command.env("JOURNAL_STREAM", format!("{}:{}", journal.dev(), journal.ino()));
    let mut up = Up::of(command, cluster.home.dir());
    let wait_for = |prefix: &str, words: &str| {
        eventually(words, SOON, || {
            let text = fs::read_to_string(&path).unwrap();
            let is_there =
                text.lines().any(|line| line.starts_with(prefix) && line.contains(words));
            if is_there { Ok(()) } else { Err(text) }
        });
    };

    wait_for("<6>", "ready: 1 of 1");
    write_whole(&cluster.home.manifest(), "spec: [");
    wait_for("<3>", "the last valid spec still applies");
    cluster.engine("etcd1").signal(Signal::STOP);
    wait_for("<2>", "no quorum answers");
    cluster.engine("etcd1").signal(Signal::CONT);
    up.signal(Signal::TERM);
    up.wait(SOON);

    // The node has inherited the variable.
    let log = fs::read_to_string(cluster.home.node("etcd1").join("log")).unwrap();
    assert!(!log.is_empty() && log.lines().all(|line| !line.starts_with('<')), "{log}");
}
