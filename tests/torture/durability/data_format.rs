//! Newer data formats in a cluster that has, or gets, a member of a release without them.

use std::path::{Path, PathBuf};

use quorate_testkit::process::Ran;
use quorate_testkit::wait::eventually;

use crate::durability::nodes::{LONG, Node, Nodes};

fn etcdctl(node: &Node, args: &str) -> Ran {
    let args = format!("--endpoints={} --command-timeout=20s {args}", node.client);
    Ran::of("etcdctl", &args.split(' ').collect::<Vec<_>>())
}

fn wait_until_protected(node: &Node) {
    eventually("a refused read", LONG, || {
        node.assert_alive();
        let error = node.linear_revision().unwrap_err();
        if error.contains("user name is empty") { Ok(()) } else { Err(error) }
    });
}

fn assert_ends_without_serving(node: &Node, start: impl FnOnce()) {
    start();
    node.wait();
    let log = node.log();
    assert!(!log.contains("ready to serve"), "{log}");
    let reasons = ["has format 2", "has format 3", "cannot be applied", "NoPeers"];
    assert!(reasons.iter().any(|it| log.contains(it)), "{log}");
}

#[test]
#[ignore = "needs the former release's program in QUORATE_FORMER: `make upgrade` builds it"]
fn the_former_release_prevents_authentication_and_never_serves_a_cluster_that_has_it() {
    let former = std::env::var_os("QUORATE_FORMER").expect("QUORATE_FORMER names a program");
    let (former, this) = (PathBuf::from(former), PathBuf::from(env!("CARGO_BIN_EXE_quorate")));
    let nodes = Nodes::of(3).run();
    let (a, c) = (&nodes.all[0], &nodes.all[2]);
    let start = |program: &PathBuf, state| {
        c.use_program(program);
        nodes.start_as(c, state);
    };
    // Calls without effect leave the way back open.
    etcdctl(a, "auth disable").ok();
    assert!(etcdctl(a, "user delete x").text().contains("user name not found"));
    c.stop();
    assert!(etcdctl(a, "user add root:r").text().contains("one does not answer"));
    start(&former, "new");
    c.serves();
    assert!(etcdctl(a, "user add root:r").text().contains("upgrade all members"));
    etcdctl(a, "put k v").ok();
    nodes.agree();

    c.stop();
    start(&this, "new");
    c.serves();
    let id = quorate_testkit::wire::status(&c.client).unwrap().member;
    etcdctl(a, "user add root:r").ok();
    etcdctl(a, "auth enable").ok();
    // After the crash, the new format is usually only in the log, and after the stop in the
    // checkpoint too.
    for end in [Node::kill_9, |it: &Node| it.stop()] {
        end(c);
        assert_ends_without_serving(c, || start(&former, "new"));
        start(&this, "new");
        wait_until_protected(c);
    }

    c.stop();
    c.wipe();
    etcdctl(a, &format!("--user=root:r member remove {id:x}")).ok();
    etcdctl(a, &format!("--user=root:r member add n3 --peer-urls={}", c.peer)).ok();
    assert_ends_without_serving(c, || start(&former, "existing"));
    // Without authentication it gets as far as the log.
    etcdctl(a, "--user=root:r auth disable").ok();
    assert_ends_without_serving(c, || start(&former, "existing"));
    start(&this, "existing");
    c.serves();
    nodes.agree();
}

#[test]
#[ignore = "needs the former release's program in QUORATE_FORMER: `make upgrade` builds it"]
fn data_of_the_former_release_is_handed_over_once_all_members_are_upgraded() {
    let former = std::env::var_os("QUORATE_FORMER").expect("QUORATE_FORMER names a program");
    let (former, this) = (PathBuf::from(former), env!("CARGO_BIN_EXE_quorate"));
    let nodes = Nodes::of(3);
    nodes.all.iter().for_each(|it| it.use_program(&former));
    let (nodes, dir) = (nodes.run(), tempfile::tempdir().unwrap());
    let (a, c) = (&nodes.all[0], &nodes.all[2]);
    let start = |node: &Node, program: &Path| {
        node.use_program(program);
        nodes.start_as(node, "new");
    };
    let endpoints = nodes.all.iter().map(|it| &*it.client).collect::<Vec<_>>().join(",");
    let hand_over =
        |argument: &str| Ran::of(this, &["hand-over", "-y", argument, "--endpoints", &endpoints]);
    let file = format!("{}/final.db", dir.path().display());
    etcdctl(a, "put k former").ok();
    for node in &nodes.all {
        let refused = hand_over(&file);
        assert!(
            refused.code != Some(0) && refused.stderr.contains("upgrade"),
            "{}",
            refused.text()
        );
        etcdctl(a, "put still served").ok();
        node.stop();
        start(node, this.as_ref());
        node.serves();
    }
    hand_over(&file).ok();
    c.stop();
    assert_ends_without_serving(c, || start(c, &former));
    start(c, this.as_ref());
    eventually("the undo", LONG, || {
        Some(hand_over("--undo"))
            .filter(|it| it.code != Some(0))
            .map_or(Ok(()), |it| Err(it.text()))
    });
    c.serves();
    assert!(etcdctl(c, "get k").ok().contains("former"));
    nodes.agree();
}
