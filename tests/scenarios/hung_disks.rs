//! Disks that hang under members that go on answering.

use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::disks::hanging_disk::HangingDisks;
use quorate_testkit::member::Engine;
use quorate_testkit::on_both_engines;
use quorate_testkit::report::Report;
use quorate_testkit::wait::{SOON, eventually, now, throughout};

on_both_engines![
    a_hung_disk_holds_up_a_restart_of_the_others_even_in_an_idle_cluster,
    #[ignore = "slow, so the release check runs it"]
    a_member_is_replaced_if_its_disk_hangs_alone_and_not_if_most_disks_do,
];

fn on_hanging_disks(engine: Engine, unhealthy_seconds: u64) -> (Cluster, HangingDisks) {
    let mut cluster = Cluster::declared_on(engine, 3);
    cluster.spec.remediation = vec![format!("unhealthySeconds: {unhealthy_seconds}")];
    cluster.write_spec();
    let disks = HangingDisks::new(&cluster.home);
    cluster.start_up(&disks.env());
    cluster.with_up(|up| up.wait_ready(SOON));
    (cluster, disks)
}

fn a_hung_disk_holds_up_a_restart_of_the_others_even_in_an_idle_cluster(engine: Engine) {
    let (mut cluster, disks) = on_hanging_disks(engine, 600);
    let members = cluster.healed();

    // Nobody writes, so nothing shows the hang, and members are restarted in the order of their names.
    let hung = "etcd3";
    // A member that has just restarted may not have made a single fsync.
    cluster.kill_node(hung);
    cluster.told_in_order(&[&format!("start {hung} as existing")]);
    assert_eq!(cluster.healed(), members);
    let engines = |cluster: &Cluster| ["etcd1", "etcd2"].map(|it| cluster.engine(it));
    let before = engines(&cluster);
    let hang = disks.hang_below(hung, "data");
    cluster.spec.rollout.push("restartedAt: now".to_owned());
    cluster.write_spec();
    cluster.told_in_order(&[&format!("stop {hung} (to restart it)\n")]);
    assert_eq!(engines(&cluster), before, "{}", cluster.printed());
    drop(hang);
    assert_eq!(cluster.healed(), members);
}

fn a_member_is_replaced_if_its_disk_hangs_alone_and_not_if_most_disks_do(engine: Engine) {
    const DELAY_SECONDS: u64 = 8;
    let (cluster, disks) = on_hanging_disks(engine, DELAY_SECONDS);
    let (members, writer) = (cluster.healed(), cluster.writer());
    // An etcd that is caught in a commit of its store would not answer at all, so only its log hangs.
    let log = if engine == Engine::Embedded { "data" } else { "data/member/wal" };
    let status_shows = |what: &str, is_shown: &dyn Fn(&Report) -> bool| {
        eventually(what, SOON, || {
            let (code, report) = cluster.try_status()?;
            if code != Some(0) && is_shown(&report) { Ok(()) } else { Err(format!("{report:#?}")) }
        });
    };

    let leader = cluster.leader();
    let followers: Vec<_> = members.keys().filter(|node| **node != leader).collect();
    let hangs: Vec<_> = followers.iter().map(|node| disks.hang_below(node, log)).collect();
    status_shows("who keeps the writes from being committed", &|report| {
        report.sentence.contains("commits no write")
            && report.problem("MembersStalled").is_some()
            && followers.iter().all(|node| report.row(node).health == "stalled")
            && report.row(&leader).health != "stalled"
    });
    throughout("every member's place", Duration::from_secs(DELAY_SECONDS + 1), || {
        let printed = cluster.printed();
        if printed.contains("remove ") { Err(printed) } else { Ok(()) }
    });
    drop(hangs);
    assert_eq!(cluster.healed(), members);

    writer.writes_at_once(10);
    let hung = cluster.follower();
    let (hang, hung_at) = (disks.hang_below(&hung, log), now());
    status_shows("the stall", &|it| it.row(&hung).health == "stalled");
    assert!(hung_at.elapsed() < Duration::from_secs(15), "{:?}", hung_at.elapsed());
    cluster.told_in_order(&[&format!("of {hung} (it has been unhealthy for too long)")]);
    assert!(hung_at.elapsed() > Duration::from_secs(DELAY_SECONDS), "{}", cluster.printed());
    drop(hang);
    cluster.replaced(&hung, members[&hung].id);
    cluster.verify(writer);
}
