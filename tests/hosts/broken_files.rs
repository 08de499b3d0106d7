//! Each file of the home is refused on all hosts, and then hangs, while a member is lost. Either the repair
//! ends, or the status names the obstacle.

use std::path::Path;
use std::time::Duration;

use quorate_testkit::disks::broken_files::{BrokenFiles, Fault, assert_all_named};
use quorate_testkit::member::Engine;
use quorate_testkit::on_embedded;
use quorate_testkit::wait::eventually;

use crate::apart::in_lab;
use crate::host::delete_dir_if_exists;
use crate::lab::{CLUSTER, require};

on_embedded![
    #[ignore = "for `make torture`"]
    each_file_is_refused,
    #[ignore = "for `make torture`"]
    each_file_hangs,
];

/// The beginnings of the names in a home without TLS, users and backups, whose files are those of one machine.
const FILES: [&str; 8] = [
    ".gitignore",
    "cluster.json",
    "etcd",
    "host.json",
    "spec.yaml",
    "steps.json",
    "up.json",
    "up.lock",
];
/// An agent that hangs is reported after 75 s at the latest.
const PATIENCE: Duration = Duration::from_secs(150);

fn each_file_is_refused(engine: Engine) {
    break_files(engine, Fault::Refused);
}

fn each_file_hangs(engine: Engine) {
    break_files(engine, Fault::Hanging);
}

fn break_files(engine: Engine, fault: Fault) {
    in_lab(engine, |lab| {
        let broken = BrokenFiles::new();
        for host in lab.three() {
            host.variables
                .borrow_mut()
                .extend(broken.env().map(|(name, path)| (name, path.into())));
        }
        lab.set_remediation("maxReplacementsPerDay: 20");
        let (mut ids, writer) = (lab.found(), lab.writer());
        assert_all_named(&lab.hosts[0].home(), &FILES);
        for name in FILES {
            let [leader, lost, _] = lab.leader_first();
            broken.during(fault, &Path::new("/var/lib/quorate").join(CLUSTER).join(name), || {
                delete_dir_if_exists(&lost.data());
                eventually(&format!("a repair or a problem with {name}"), PATIENCE, || {
                    let status = leader.quorate(&["status"]).text();
                    let signs: &[&str] = match fault {
                        Fault::Refused => &["Input/output error"],
                        Fault::Hanging => &["has stalled", "does not answer"],
                    };
                    let is_repaired = lab.ready_voters().is_ok_and(|it| it != ids);
                    require(is_repaired || signs.iter().any(|it| status.contains(it)), status)
                });
            });
            ids = lab.replaced(&ids, &[lost]);
        }
        lab.verify(writer).none_failed();
    });
}
