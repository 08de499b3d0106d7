//! Disks that hang under members that go on answering.

use std::time::Duration;

use quorate_testkit::cluster::{Cluster, SOON};
use quorate_testkit::hanging_disk::HangingDisks;
use quorate_testkit::wait::{eventually, throughout};

#[test]
fn a_hung_disk_holds_up_a_restart_of_the_others_and_costs_its_member_only_after_the_delay() {
    let mut cluster = Cluster::declared(3);
    cluster.spec.remediation = vec!["unhealthySeconds: 600".to_owned()];
    cluster.write_spec();
    let disks = HangingDisks::new(&cluster.home);
    cluster.start_up(&disks.env());
    let members = cluster.healed();

    // Nobody writes, so nothing shows the hang, and the other follower would be restarted first.
    let leader = cluster.leader();
    let mut followers = members.keys().filter(|it| **it != leader);
    let (working, hung) = (followers.next().unwrap(), followers.next().unwrap());
    let engines = |cluster: &Cluster| [&leader, working].map(|it| cluster.engine(it));
    let before = engines(&cluster);
    let hang = disks.hang_below(hung, "data");
    cluster.spec.rollout.push("restartedAt: now".to_owned());
    cluster.write_spec();
    cluster.told_in_order(&[&format!("stop {hung} (to restart it)\n")]);
    assert_eq!(engines(&cluster), before, "{}", cluster.printed());
    drop(hang);
    assert_eq!(cluster.healed(), members);

    let writer = cluster.writer();
    writer.goes_on(10);
    let hung = cluster.follower();
    let hang = disks.hang_below(&hung, "data");
    // An etcd that is caught in a commit of its store does not answer either.
    eventually("the status to show the hang", Duration::from_secs(15), || {
        let (code, report) = cluster.try_status()?;
        let is_shown = matches!(report.row(&hung).health.as_str(), "stalled" | "silent");
        if is_shown && code == Some(3) { Ok(()) } else { Err(format!("{report:#?}")) }
    });
    throughout("the member's place", Duration::from_secs(3), || {
        (cluster.answered().members.len() == 3).then_some(()).ok_or(cluster.printed())
    });
    assert!(cluster.quorate(&["replace", &hung, "--no-wait"]).text().contains("asked"));
    eventually("its removal", SOON, || {
        let is_listed = cluster.answered().members.iter().any(|it| it.id == members[&hung].id);
        (!is_listed).then_some(()).ok_or(cluster.printed())
    });
    drop(hang);
    cluster.replaced(&hung, members[&hung].id);
    cluster.verify(writer);
}
