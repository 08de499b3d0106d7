//! A cluster that has a quorum and refuses writes says so, and its advice works.

use quorate_io::proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_io::proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_io::proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_testkit::cluster::{Cluster, SOON};
use quorate_testkit::wait::eventually;
use quorate_testkit::wire;

fn status_refuses_writes_with(cluster: &Cluster, words: &str) {
    eventually(words, SOON, || {
        let (code, report) = cluster.try_status()?;
        let is_told = ["refuses writes", words].iter().all(|it| report.sentence.contains(it));
        if is_told && code == Some(3) { Ok(()) } else { Err(format!("{code:?}: {report:?}")) }
    });
}

#[test]
fn the_status_leads_out_of_a_full_quota_and_of_a_corrupt_member() {
    let mut cluster = Cluster::declared(3);
    cluster.spec.options.push("quotaBackendBytes: 4194304".to_owned());
    cluster.write_spec();
    cluster.up();
    let (members, endpoints) = (cluster.healed(), cluster.endpoints());
    let writer = cluster.writer();
    writer.goes_on(10);
    let written = cluster.verify(writer);
    let mut revision = 0;
    eventually("the quota to be used up", SOON, || {
        loop {
            match wire::put(&endpoints, "ballast", &vec![b'x'; 64 << 10]) {
                Ok(at) => revision = at,
                Err(why) if why.contains("space exceeded") => return Ok(()),
                Err(why) => return Err(why),
            }
        }
    });
    status_refuses_writes_with(&cluster, "NOSPACE");
    cluster.with_up(|up| up.wait_for_line("writes are refused", SOON));

    cluster.etcdctl_says(3, &["compact", "--physical", &revision.to_string()]);
    // The command has waited for the compaction of one member only.
    eventually("room on all members", SOON, || {
        let sentence = cluster.try_status()?.1.sentence;
        cluster.etcdctl_says(3, &["defrag", "--cluster"]);
        if sentence.contains("fit the quota") { Ok(()) } else { Err(sentence) }
    });
    cluster.etcdctl_says(3, &["alarm", "disarm"]);
    assert_eq!(cluster.healed(), members);
    wire::put(&endpoints, "ballast", b"").expect("writes are accepted again");
    cluster.verify_all(&written);

    let node = cluster.follower();
    let member_id = members[&node].id;
    let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Corrupt.into());
    let mut client = MaintenanceClient::new(wire::channel(&endpoints[0]));
    wire::block_on(client.alarm(AlarmRequest { action, member_id, alarm })).expect("an alarm");
    status_refuses_writes_with(&cluster, &format!("quorate replace {node}"));
    cluster.quorate(&["replace", &node, "--yes"]);
    status_refuses_writes_with(&cluster, "if that member was replaced");
    eventually("the alarm to end", SOON, || {
        cluster.etcdctl(3, &["alarm", "disarm"]);
        wire::put(&endpoints, "ballast", b"")
    });
    cluster.replaced(&node, member_id);
    cluster.verify_all(&written);
}
