//! The reconciler itself dies, at the worst moments; or there are two of it.

use std::time::Duration;

use quorate_testkit::cluster::{Cluster, HASTY};
use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::on_both_engines;
use quorate_testkit::process::Signal;
use quorate_testkit::wait::{SOON, eventually};

on_both_engines![
    members_outlive_a_refused_and_a_killed_up_and_the_next_one_adopts_them,
    up_killed_after_each_step_of_one_replacement_finishes_it,
    #[ignore = "slow, so the release check runs it"]
    up_killed_around_every_step_of_a_requested_replacement_finishes_it,
    #[ignore = "slow, so the release check runs it"]
    up_killed_around_the_stop_of_a_frozen_member_finishes_its_replacement,
    #[ignore = "slow, so the release check runs it"]
    up_killed_around_the_removal_of_a_frozen_member_finishes_its_replacement,
    #[ignore = "slow, so the release check runs it"]
    up_killed_around_the_addition_for_a_frozen_member_finishes_its_replacement,
    #[ignore = "slow, so the release check runs it"]
    up_killed_around_every_step_of_a_lost_disks_replacement_finishes_it,
    #[ignore = "slow, so the release check runs it"]
    up_killed_while_it_moves_a_member_finishes_the_move,
    #[ignore = "slow, so the release check runs it"]
    up_killed_while_it_forgets_a_node_finishes_that,
];

fn members_outlive_a_refused_and_a_killed_up_and_the_next_one_adopts_them(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (before, writer) = (cluster.members(), cluster.writer());
    let names = cluster.spec.names();
    let running: Vec<_> = names.iter().map(|node| cluster.running(node)).collect();

    let second = cluster.run_up();
    assert_eq!(second.code, Some(5), "{second:#?}");
    let holder = cluster.up_process().pid.to_string();
    assert!(second.stderr.contains(&holder), "{second:#?}");
    assert_eq!(second.stderr.lines().count(), 1, "{second:#?}");

    // Each of these is killed at another point of its start.
    for millis in [20, 40, 80, 160, 320] {
        cluster.kill_up();
        cluster.start_up(&[]);
        std::thread::sleep(Duration::from_millis(millis));
    }

    cluster.kill_up();
    writer.writes_at_once(20);
    let (_, report) = cluster.status();
    assert!(report.up.is_none(), "nobody holds the home: {report:#?}");
    cluster.up();
    assert_eq!(cluster.healed(), before);
    let now: Vec<_> = names.iter().map(|node| cluster.running(node)).collect();
    assert_eq!(now, running, "adopted members go on in the processes they have");

    // Adopted members are looked after like own children.
    let follower = cluster.follower();
    let process = cluster.engine(&follower);
    cluster.kill_node(&follower);
    eventually("the adopted and killed member to run again", SOON, || {
        let now = cluster.home.processes(&follower).engine;
        if now.is_some_and(|now| now != process) { Ok(()) } else { Err(format!("{now:?}")) }
    });
    assert_eq!(cluster.healed(), before);
    cluster.verify(writer).none_failed();
}

fn up_killed_after_each_step_of_one_replacement_finishes_it(engine: Engine) {
    let cluster = Cluster::ready_on(engine, 3);
    let (writer, history) = (cluster.writer(), cluster.history());
    let node = cluster.follower();
    let old = cluster.member_id(&node);

    cluster.kill_up();
    cluster.kill_node(&node);
    delete_dir(cluster.data(&node));
    for step in ["remove", "add-learner", "start", "promote"] {
        cluster.up_aborts_at(&format!("{step}:after"));
    }

    cluster.up();
    let new = cluster.replaced(&node, old);
    history.stop().replaced_in_the_safe_order(old, new);
    cluster.verify(writer).none_failed();
}

/// `up` dies before and after each of these steps of a replacement, and is started again.
///
/// The node is chosen and broken anew each time, so that the step is really due.
#[track_caller]
fn up_dies_around(
    engine: Engine,
    steps: &[&str],
    choose: impl Fn(&Cluster) -> String,
    breaks: impl Fn(&Cluster, &str),
) {
    let mut cluster = Cluster::declared_on(engine, 3);
    // One node is replaced more often here than any limit for a day would allow.
    let often = "maxReplacementsPerDay: 1000";
    cluster.spec.remediation = [HASTY, often].map(str::to_owned).to_vec();
    cluster.write_spec();
    cluster.up();
    cluster.healed();
    let writer = cluster.writer();
    for step in steps {
        for when in ["before", "after"] {
            let abort = format!("{step}:{when}");
            eprintln!("--- `up` dies at {abort}");
            cluster.kill_up();
            cluster.start_up(&[("QUORATE_TEST_ABORT", &abort)]);
            // It has to be at work before the cause is there: the same order as in real life.
            eventually("the new `up` to hold the home", SOON, || {
                let (_, report) = cluster.try_status()?;
                if report.up.is_some() { Ok(()) } else { Err(format!("{report:#?}")) }
            });
            let node = choose(&cluster);
            let old = cluster.member_id(&node);
            breaks(&cluster, &node);
            cluster.up_has_aborted(&abort);
            cluster.up();
            let new = cluster.replaced(&node, old);
            assert_ne!(new, old);
        }
    }
    let written = cluster.verify(writer);
    written.none_failed();
}

fn up_killed_around_every_step_of_a_requested_replacement_finishes_it(engine: Engine) {
    let request = |cluster: &Cluster, node: &str| {
        cluster.quorate(&["replace", node, "-y", "--no-wait"]).ok();
    };
    let steps = ["move-leader", "remove", "add-learner", "start", "promote"];
    up_dies_around(engine, &steps, Cluster::leader, request);
}

// A frozen member is waited for each time, so each step has a cluster of its own.
fn up_killed_around_the_stop_of_a_frozen_member_finishes_its_replacement(engine: Engine) {
    up_dies_around(engine, &["stop"], Cluster::follower, freeze);
}

fn up_killed_around_the_removal_of_a_frozen_member_finishes_its_replacement(engine: Engine) {
    up_dies_around(engine, &["remove"], Cluster::follower, freeze);
}

fn up_killed_around_the_addition_for_a_frozen_member_finishes_its_replacement(engine: Engine) {
    up_dies_around(engine, &["add-learner"], Cluster::follower, freeze);
}

fn freeze(cluster: &Cluster, node: &str) {
    cluster.engine(node).signal(Signal::STOP);
}

fn up_killed_around_every_step_of_a_lost_disks_replacement_finishes_it(engine: Engine) {
    let lose = |cluster: &Cluster, node: &str| {
        cluster.while_up_is_frozen(|| {
            cluster.kill_node(node);
            delete_dir(cluster.data(node));
        });
    };
    up_dies_around(engine, &["remove", "add-learner", "start", "promote"], Cluster::follower, lose);
}

fn up_killed_while_it_moves_a_member_finishes_the_move(engine: Engine) {
    for when in ["before", "after"] {
        let mut cluster = Cluster::ready_on(engine, 3);
        let before = cluster.members();
        let writer = cluster.writer();
        cluster.kill_up();
        cluster.start_up(&[("QUORATE_TEST_ABORT", &format!("update-peer-urls:{when}"))]);
        cluster.spec.nodes[1].1 = cluster.addresses.host(12);
        cluster.write_spec();
        cluster.up_has_aborted("update-peer-urls");
        cluster.up();
        let after = cluster.healed();
        let ids = |members: &std::collections::BTreeMap<String, _>| {
            members.values().map(|it: &quorate_testkit::wire::Member| it.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&after), ids(&before), "a move must not cost a member");
        writer.use_endpoints(&cluster.endpoints());
        cluster.verify(writer).none_failed();
    }
}

fn up_killed_while_it_forgets_a_node_finishes_that(engine: Engine) {
    for when in ["before", "after"] {
        let mut cluster = Cluster::ready_on(engine, 3);
        let writer = cluster.writer();
        cluster.kill_up();
        cluster.start_up(&[("QUORATE_TEST_ABORT", &format!("forget-node:{when}"))]);
        cluster.spec.nodes.truncate(1);
        writer.use_endpoints(&cluster.endpoints());
        cluster.write_spec();
        cluster.up_has_aborted("forget-node");
        cluster.up();
        cluster.healed();
        for node in ["etcd2", "etcd3"] {
            eventually("a forgotten node to end", SOON, || {
                let left = cluster.home.processes(node);
                if left.all().next().is_none() { Ok(()) } else { Err(format!("{left:?}")) }
            });
        }
        cluster.verify(writer).none_failed();
    }
}
