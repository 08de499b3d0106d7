//! A cluster that has a quorum and refuses writes says so, and gets room again by itself or by
//! its advice.

use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_testkit::cluster::Cluster;
use quorate_testkit::files::change_stored_bytes;
use quorate_testkit::member::Engine;
use quorate_testkit::process::Signal;
use quorate_testkit::remedies::run_in_shell;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::{on_both_engines, on_etcd, wire};

use crate::remedies::printed_command;

on_both_engines![
    the_status_leads_out_of_a_full_quota_and_of_a_corrupt_member,
    a_nearly_full_disk_refuses_puts_and_still_serves_reads_and_deletions,
    unused_space_is_given_back_while_a_client_writes,
    #[ignore = "for `make torture`"]
    twenty_times_the_quota_is_written_without_a_person,
    #[ignore = "slow, so the release check runs it"]
    a_slow_disk_is_named_and_costs_no_member,
];

on_etcd![a_leader_whose_keys_differ_is_replaced_and_only_its_own_alarm_is_disarmed];

fn status_refuses_writes_with(cluster: &Cluster, words: &str) {
    eventually(words, SOON, || {
        let (code, report) = cluster.try_status()?;
        let has_words = format!("{:?}", report.problems).contains(words);
        let has_command =
            report.sentence.contains("etcdctl") || report.sentence.contains("quorate ");
        let is_told = report.sentence.contains("refuses writes") && has_words && !has_command;
        if is_told && code == Some(3) { Ok(()) } else { Err(format!("{code:?}: {report:?}")) }
    });
}

fn the_status_leads_out_of_a_full_quota_and_of_a_corrupt_member(engine: Engine) {
    let mut cluster = Cluster::declared_on(engine, 3);
    cluster.spec.options.push("quotaBackendBytes: 4194304".to_owned());
    cluster.declare(&["maintenance: {compactWhenFull: Never}"]);
    cluster.up();
    let (members, endpoints) = (cluster.healed(), cluster.endpoints());
    let writer = cluster.writer();
    writer.writes_at_once(10);
    let written = cluster.verify(writer);
    let revision = wire::fill_with_history(&endpoints, 4 << 20);
    status_refuses_writes_with(&cluster, "NOSPACE");
    cluster.with_up(|up| up.wait_for_line("writes are refused", SOON));

    cluster.etcdctl_says(3, &["compact", &revision.to_string()]);
    cluster.told_in_order(&["disarm the alarm NOSPACE"]);
    assert_eq!(cluster.healed(), members);
    wire::put(&endpoints, "ballast", b"").expect("writes are accepted again");
    cluster.verify_all(&written);

    let node = cluster.follower();
    let member_id = members[&node].id;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
    let mut client = MaintenanceClient::new(wire::channel(&endpoints[0]));
    wire::block_on(client.alarm(AlarmRequest { action, member_id, alarm })).expect("an alarm");
    status_refuses_writes_with(&cluster, &format!("quorate replace {node}"));
    run_in_shell(&printed_command(&cluster, "hashkv")).ok();
    // Without a terminal, nobody can confirm it.
    run_in_shell(&format!("{} --yes", printed_command(&cluster, "quorate replace")));
    status_refuses_writes_with(&cluster, "if that member was replaced");
    let disarm = printed_command(&cluster, "alarm disarm");
    eventually("the alarm to end", SOON, || {
        run_in_shell(&disarm);
        wire::put(&endpoints, "ballast", b"")
    });
    cluster.replaced(&node, member_id);
    cluster.verify_all(&written);
}

/// The embedded engine would find a changed byte by its checksum.
fn a_leader_whose_keys_differ_is_replaced_and_only_its_own_alarm_is_disarmed(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (node, endpoints, writer) = (cluster.leader(), cluster.endpoints(), cluster.writer());
    cluster.etcdctl_says(3, &["put", "account", "balance=100"]);
    writer.writes_at_once(20);
    let (written, old) = (cluster.verify(writer), cluster.member_id(&node));
    change_stored_bytes(&cluster.data(&node), b"balance=100", b"balance=999");
    let alarm = |action: AlarmAction, member_id| {
        let request =
            AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
        let mut client = MaintenanceClient::new(wire::channel(&endpoints[0]));
        eventually("an alarm", SOON, || {
            wire::block_on(client.alarm(request)).map_err(|it| it.to_string())
        })
        .into_inner()
        .alarms
    };
    let fence = 7;
    alarm(AlarmAction::Activate, fence);
    alarm(AlarmAction::Activate, old);
    cluster.told_in_order(&["(its data is damaged)", "promote"]);
    let left: Vec<_> = alarm(AlarmAction::Get, 0).iter().map(|it| it.member_id).collect();
    assert_eq!(left, [fence]);
    alarm(AlarmAction::Deactivate, fence);
    cluster.replaced(&node, old);
    cluster.verify_all(&written);
}

fn a_nearly_full_disk_refuses_puts_and_still_serves_reads_and_deletions(engine: Engine) {
    let mut cluster = Cluster::declared_on(engine, 1);
    let home = cluster.home.node("etcd1");
    if !cluster.home.mount_small(home.clone(), 200) {
        return;
    }
    cluster.up();
    let writer = cluster.writer();
    writer.writes_at_once(10);
    let (written, process) = (cluster.verify(writer), cluster.engine("etcd1"));
    cluster.etcdctl_says(3, &["put", "ballast", "kept"]);
    let stat = rustix::fs::statvfs(&home).expect("a file system");
    let filler = std::fs::File::create(home.join("filler")).expect("a file");
    let bytes = stat.f_bavail * stat.f_frsize - (15 << 20);
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("room");

    status_refuses_writes_with(&cluster, "disk space of etcd1");
    let put = || wire::put(&cluster.endpoints(), "ballast", b"");
    assert!(cluster.etcdctl_says(3, &["get", "ballast"]).contains("kept"));
    assert_eq!(cluster.etcdctl_says(3, &["del", "ballast"]).trim(), "1");
    assert!(put().is_err_and(|it| it.contains("space exceeded")));
    filler.set_len(0).expect("emptied");
    cluster.told_in_order(&["disarm the alarm NOSPACE"]);
    assert_eq!(cluster.engine("etcd1"), process, "the member has never ended");
    cluster.interrupt_up(Signal::INT);
    cluster.up();
    cluster.healed();
    assert_eq!(
        cluster.etcdctl_says(3, &["get", "ballast"]).trim(),
        "",
        "the refused put is not replayed"
    );
    put().expect("writes are accepted again");
    cluster.verify_all(&written);
}

fn unused_space_is_given_back_while_a_client_writes(engine: Engine) {
    let cluster = Cluster::declared_on(engine, 3);
    cluster
        .declare(&["maintenance: {defragmentation: {minUnusedBytes: 1048576, unusedSeconds: 2}}"]);
    cluster.up();
    let (members, endpoints) = (cluster.healed(), cluster.endpoints());
    let put = || wire::put(&endpoints, "ballast", &vec![b'x'; 64 << 10]);
    let revision = (0..100).map(|_| eventually("a put", SOON, put)).max().expect("puts");
    let (writer, leader) = (cluster.writer(), cluster.leader());
    cluster.etcdctl_says(3, &["compact", &revision.to_string()]);
    for endpoint in &endpoints {
        eventually("the store to shrink", SOON, || match wire::status(endpoint)?.db_size {
            ..3_000_000 => Ok(()),
            size => Err(format!("{endpoint} has {size} bytes")),
        });
    }
    writer.writes_at_once(10);
    cluster.verify(writer).none_failed();
    assert_eq!(cluster.healed(), members);
    if engine == Engine::Embedded {
        assert!(!cluster.printed().contains("defragment"), "the embedded engine needs no step");
    } else {
        let last = format!("defragment {leader}");
        cluster.told_in_order(&["defragment", "defragment", "move the leadership", &last]);
    }
}

fn twenty_times_the_quota_is_written_without_a_person(engine: Engine) {
    const QUOTA: usize = 4 << 20;
    let mut cluster = Cluster::declared_on(engine, 3);
    cluster.spec.options.push(format!("quotaBackendBytes: {QUOTA}"));
    cluster.spec.options.push("settings: {auto-compaction-retention: 2s}".to_owned());
    cluster.write_spec();
    cluster.up();
    let (members, endpoints, value) = (cluster.healed(), cluster.endpoints(), vec![b'x'; 64 << 10]);
    for _ in 0..20 * QUOTA / value.len() {
        eventually("room for a put", SOON, || wire::put(&endpoints, "ballast", &value));
    }
    assert_eq!(cluster.healed(), members);
}

fn a_slow_disk_is_named_and_costs_no_member(engine: Engine) {
    if !rustix::process::geteuid().is_root() {
        return quorate_testkit::skip("only root can delay the fsyncs of a running member");
    }
    let cluster = Cluster::ready_on(engine, 3);
    let (members, node, writer) = (cluster.healed(), cluster.follower(), cluster.writer());
    // strace ends with the member, also if this test fails.
    let mut strace = std::process::Command::new("strace");
    strace.args([
        "-fq",
        "-o/dev/null",
        "--trace=fdatasync",
        "--inject=fdatasync:delay_exit=150000",
    ]);
    let mut strace =
        strace.arg(format!("-p{}", cluster.engine(&node).pid)).spawn().expect("strace");
    eventually("the warning", 2 * SOON, || {
        let ran = cluster.quorate(&["status"]);
        let is_told = ran.stdout.contains(&format!("warning:    many fsyncs of {node} take"));
        if is_told && ran.code == Some(0) { Ok(()) } else { Err(ran.text()) }
    });
    strace.kill().and_then(|()| strace.wait()).expect("strace ends");
    cluster.verify(writer).none_failed();
    assert_eq!(cluster.healed(), members);
}
