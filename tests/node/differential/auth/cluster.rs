//! Users on three nodes through crashes and changes of members, and in snapshot files.

use std::fs;

use quorate_testkit::member::Engine::{Embedded, Etcd};
use quorate_testkit::member::{Member, found_together, succeeded};

use super::{BAD_TOKEN, DENIED, FAST_HASHES, NO_USER, Session, enable_auth, start, wait_ready};

const ROOT: &str = "--user=root:secret-of-root";

#[track_caller]
fn etcdctl(member: &Member, args: &str) -> String {
    member.run(Etcd, &args.split(' ').collect::<Vec<_>>())
}

async fn assert_protected(member: &Member) {
    wait_ready(member).await;
    assert_eq!(Session::new(member, "").error("Range", "key: `app/k`").await, NO_USER);
    assert_eq!(Session::log_in(member, "alice").await.error("Put", "key: `k`").await, DENIED);
    assert_eq!(etcdctl(member, "--user=alice:secret-of-alice put app/k v"), "OK\n");
}

#[tokio::test]
async fn three_nodes_keep_their_users_through_kill_9_and_log_no_secret() {
    let flags = [FAST_HASHES, "--log-level=debug"];
    let mut members = ["a", "b", "c"].map(|name| Member::tuned(Embedded, name));
    found_together(&mut members);
    for member in &members {
        member.start(&flags);
    }
    let commands = [
        "user add root:secret-of-root",
        "user add alice:secret-of-alice",
        "role add app",
        "role grant-permission app --prefix readwrite app/",
        "user grant-role alice app",
        "auth enable",
    ];
    for member in &members {
        wait_ready(member).await;
    }
    let status = Session::new(&members[0], "").ok("Status", "").await;
    let list = Session::new(&members[0], "").ok("MemberList", "").await;
    let follower =
        list["members"].as_array().unwrap().iter().find(|it| it["ID"] != status["leader"]).unwrap();
    let follower = members.iter().find(|it| it.peer == follower["peerURLs"][0]).unwrap();
    // A restarted follower knows the leader as soon as it serves, or resumed watches would end.
    follower.kill();
    wait_ready(follower.start(&flags)).await;
    assert!(Session::new(follower, "").ok("Status", "").await["leader"].is_string());
    for (member, command) in members.iter().cycle().zip(commands) {
        etcdctl(member, command);
    }
    let mut secrets = vec!["secret-of-".to_owned(), "$2a$".to_owned()];
    for n in 0..30 {
        // A token is valid at once, even on a member that has yet to apply its login.
        let mut elsewhere = Session::new(&members[(n + 1) % 3], "");
        elsewhere.error("Authenticate", "name: secret-of-root, password: secret-of-x").await;
        elsewhere.token = Session::log_in(&members[n % 3], "alice").await.token;
        elsewhere.ok("Range", "key: `app/k`, serializable: true").await;
        secrets.push(elsewhere.token);
    }
    let root = Session::log_in(&members[0], "root").await;
    root.ok("Downgrade", "action: ENABLE, version: '3.6'").await;
    // One member restarts from its checkpoint, which this call flushes, and the others from the log.
    root.ok("Defragment", "").await;
    assert!(members[1].log().contains("added user \"alice\""));
    for member in &members {
        member.kill();
        let log = member.log();
        assert!(!secrets.iter().any(|it| log.contains(it)), "{log}");
    }
    for member in &members {
        member.start(&flags);
    }
    for member in &members {
        assert_protected(member).await;
        assert_eq!(Session::new(member, &root.token).error("Status", "").await, BAD_TOKEN);
        let status = Session::log_in(member, "alice").await.ok("Status", "").await;
        assert_eq!(status["downgradeInfo"]["targetVersion"], "3.6.0");
    }
    assert_protected(&join(&members[0])).await;
}

/// Adds a member and starts it, without giving it any credentials.
fn join(cluster: &Member) -> Member {
    let new = Member::tuned(Embedded, "new").joining(cluster);
    etcdctl(cluster, &format!("{ROOT} member add new --peer-urls={}", new.peer));
    new.start(&["--initial-cluster-state=existing"]);
    new
}

#[tokio::test]
async fn users_move_through_snapshots_from_etcd_to_a_new_member_and_back() {
    let etcd = start(Etcd, &[FAST_HASHES]).await;
    enable_auth(&etcd).await.ok("UserAdd", "name: cert, options: {no_password: true}").await;
    etcd.run(Embedded, &["snapshot", "save", "in.db", ROOT]);
    let first = Member::tuned(Embedded, "first");
    succeeded(first.restore(&etcd.dir().join("in.db"), &[]));
    assert_protected(first.start(&[FAST_HASHES])).await;
    etcdctl(&first, &format!("{ROOT} user add bob:secret-of-bob"));

    let second = join(&first);
    assert_protected(&second).await;
    assert!(second.log().contains("installed a snapshot"));
    etcdctl(&second, &format!("{ROOT} snapshot save out.db"));
    let back = Member::tuned(Etcd, "back");
    succeeded(back.restore(&second.dir().join("out.db"), &[]));
    assert_protected(back.start(&[])).await;
    let bob = Session::log_in(&back, "bob").await;
    assert!(bob.error("Authenticate", "name: cert").await.contains("no password user"));
}

#[tokio::test]
async fn commands_take_a_password_without_argv_and_never_print_it() {
    let member = start(Embedded, &[FAST_HASHES]).await;
    enable_auth(&member).await;
    let (save, input) = ("snapshot save x.db", member.dir().join("input"));
    for (args, user, password, stdin, code, text) in [
        (save, "root", "secret-of-root", "", 0, "Saved"),
        (save, "root", "", "secret-of-root\r\n", 0, "Saved"),
        (save, "root", "", "", 2, "set ETCDCTL_PASSWORD"),
        (save, "", "secret-of-root", "", 2, "add --user"),
        (save, "", "", "", 1, "give --user"),
        (save, "root:secret-of-x", "", "", 1, "password is wrong"),
        (save, "alice:secret-of-alice", "", "", 1, "permission denied"),
        ("snapshot save --help", "root:secret-of-root", "secret-of-root", "", 0, "ETCDCTL_USER"),
        ("bench put --total 5", "root", "secret-of-root", "", 0, "put"),
    ] {
        fs::write(&input, stdin).unwrap();
        let mut command = Embedded.tool();
        command.args(args.split(' ')).current_dir(member.dir());
        command.env("ETCDCTL_USER", user).env("ETCDCTL_PASSWORD", password);
        command.env("ETCDCTL_ENDPOINTS", &member.client);
        let output = command.stdin(fs::File::open(&input).unwrap()).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(text) && !printed.contains("secret-of"), "{printed}");
    }
}
