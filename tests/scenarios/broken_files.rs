//! Each file of the home is refused, and then hangs, while a member is lost. Either the repair ends, or the
//! status names the obstacle.

use std::time::Duration;

use quorate_testkit::cluster::Cluster;
use quorate_testkit::disks::broken_files::{BrokenFiles, Fault, assert_all_named};
use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::wait::eventually;

/// The beginnings of the names in a home, and whether a repair needs them.
const FILES: [(&str, bool); 11] = [
    ("auth.json", false),
    ("backup", false),
    ("cluster.json", true),
    ("etcd", true),
    ("rollout.json", false),
    ("spec.yaml", false),
    ("steps.json", false),
    ("tls", true),
    ("up.json", false),
    ("up.lock", true),
    (".gitignore", false),
];
/// A reconciler that hangs is reported after 75 s.
const PATIENCE: Duration = Duration::from_secs(150);

#[test]
fn a_refused_file_stops_only_a_repair_that_needs_it_and_is_reported() {
    break_files(Fault::Refused, &[FILES[1], FILES[2]]);
}

#[test]
#[ignore = "for `make torture`"]
fn each_file_is_refused() {
    break_files(Fault::Refused, &FILES);
}

#[test]
#[ignore = "for `make torture`"]
fn each_file_hangs() {
    break_files(Fault::Hanging, &FILES);
}

fn break_files(fault: Fault, files: &[(&str, bool)]) {
    let (mut cluster, broken) = (Cluster::declared_on(Engine::Embedded, 3), BrokenFiles::new());
    let store = cluster.home.dir().join("store");
    std::fs::create_dir(&store).unwrap();
    let backup = format!("backup: {{store: {{path: {}}}, drillSchedule: never}}", store.display());
    cluster.spec.remediation.push("maxReplacementsPerDay: 20".to_owned());
    cluster.declare(&["tls: {client: {mode: Preferred}}", &backup]);
    cluster.start_up(&broken.env());
    let is_well = || {
        eventually("a healthy cluster", PATIENCE, || match cluster.try_status()? {
            (Some(0), _) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    is_well();
    let writer = cluster.writer();
    assert_all_named(&cluster.home.path(), &FILES.map(|it| it.0));

    for &(name, is_needed) in files {
        let node = cluster.follower();
        let former = cluster.member_id(&node);
        let is_repaired = || {
            let members = cluster.members();
            members.get(&node).is_some_and(|it| it.id != former && !it.learner)
        };
        broken.during(fault, &cluster.home.path().join(name), || {
            delete_dir(cluster.data(&node));
            eventually(&format!("a repair or a problem with {name}"), PATIENCE, || {
                let problems = cluster.try_status()?.1.problems;
                assert!(problems.iter().all(|it| it.reason != "QuorumLost"), "{problems:#?}");
                let is_reported = problems.iter().any(|it| match fault {
                    Fault::Refused => is_needed && it.cause.contains(name),
                    Fault::Hanging => it.reason == "ReconcilerStalled",
                });
                if is_reported || is_repaired() { Ok(()) } else { Err(format!("{problems:#?}")) }
            });
        });
        eventually("the repair", PATIENCE, || is_repaired().then_some(()).ok_or(name));
        is_well();
    }
    writer.stop().none_failed();
}
