//! The problems of an upstream etcd, and of another release of it, for which a script stands in.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use quorate_testkit::changed_etcd::{PANICS, SKIPS_VERSIONS, install};
use quorate_testkit::etcdctl::etcdctl;
use quorate_testkit::files::{change_stored_bytes, delete_dir};
use quorate_testkit::member::Engine;
use quorate_testkit::report::Problem;
use quorate_testkit::spec::write_whole;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::wire;

use super::{Site, install_etcd, on_site};

/// Has each member that starts from now on run this script before its etcd.
fn set_fault(site: &dyn Site, script: &str) {
    write_whole(&site.shared_dir().join("fault"), script);
}

fn remove_fault(site: &dyn Site) {
    fs::remove_file(site.shared_dir().join("fault")).unwrap();
}

#[test]
#[ignore = "for `make remedies`"]
fn an_upgrade_that_is_refused_is_held_back_or_fails_is_taken_back() {
    on_site(Engine::Etcd, |site| {
        let mut spec = site.spec_of(3);
        let etcd = site.shared_dir().join("etcd");
        site.start_healthy(&spec, &[]);

        install(&etcd, SKIPS_VERSIONS);
        site.act_as_told("EngineRefused", &mut |_| install_etcd(site.shared_dir()));
        site.wait_until_healthy(&spec);

        let store = site.shared_dir().join("missing");
        let backup =
            format!("backup: {{store: {{path: {}}}, drillSchedule: never}}", store.display());
        site.change(&site.file(&spec, &[&backup]));

        // Backups turn the v2 API off, so each member restarts once before the next etcd is installed.
        site.wait_until("failing backups", &|report| {
            report.problem("BackupFailing").is_some() && report.step.as_deref() == Some("done")
        });
        install(&etcd, PANICS);
        spec.rollout.push("waitForBackup: false".to_owned());
        site.edit_as_told("BackupRequired", &site.file(&spec, &[&backup]));

        // No copy is kept of a script, so nothing is rolled back.
        fs::create_dir(store).unwrap();
        site.act_as_told("ChangeFailed", &mut |problem| {
            assert!(problem.remedies[0].text.contains("the former binary"), "{problem:#?}");
            install_etcd(site.shared_dir());
        });
        site.wait_until_healthy(&spec);
    });
}

#[test]
#[ignore = "for `make remedies`"]
fn a_setting_with_which_etcd_does_not_start_is_taken_back() {
    on_site(Engine::Etcd, |site| {
        let plain = site.spec_of(3);
        let with_count = |count: u32| {
            let mut spec = plain.clone();
            spec.options = vec![format!("snapshotCount: {count}")];
            spec
        };
        let fail_with_count = |count: u32, message: &str| {
            let failure = format!("echo '{message}' >&2; exit 2");
            set_fault(
                site,
                &format!(r#"case "$*" in *--snapshot-count={count}*) {failure} ;; esac"#),
            );
        };

        // A rollback would end the problem before the person does.
        let delays = ("QUORATE_TEST_DELAYS", r#"{"canaryStartMs": 600000}"#);
        site.start_with(&with_count(5000), &[], &[delays]);
        site.wait_until_healthy(&plain);

        fail_with_count(6000, "panic: wal: crc mismatch");
        site.change(&site.file(&with_count(6000), &[]));
        site.edit_as_told("ChangeFailed", &site.file(&with_count(5000), &[]));
        site.wait_until_healthy(&plain);

        fail_with_count(5000, "flag provided but not defined: -snapshot-count");
        site.engine_of("etcd3").kill_9();
        site.edit_as_told("StartRefused", &site.file(&plain, &[]));
        site.wait_until_healthy(&plain);
    });
}

#[test]
#[ignore = "for `make remedies`"]
fn a_member_of_another_cluster_and_a_stuck_learner_are_replaced() {
    on_site(Engine::Etcd, |site| {
        let mut spec = site.spec_of(3);
        spec.remediation.push("learnerTimeoutSeconds: 10".to_owned());
        site.start_healthy(&spec, &[]);
        let replace = |problem: &Problem| {
            remove_fault(site);
            site.run_later_remedy(problem, "replace");
        };

        // The node checks the data before each start, so only the engine itself can be led astray.
        let other = site.shared_dir().join("other");
        let bootstrap = "--initial-cluster-token=other --initial-cluster-state=new";
        set_fault(site, &format!(r#"set -- "$@" {bootstrap} --data-dir={}"#, other.display()));
        site.engine_of("etcd3").kill_9();
        site.act_as_told("ClusterIdMismatch", &mut |problem| replace(problem));
        site.wait_until_healthy(&spec);

        set_fault(site, "exec sleep 600");
        site.command("replace etcd3 --yes --no-wait").ok();
        site.act_as_told("LearnerStuck", &mut |problem| replace(problem));
        site.wait_until_healthy(&spec);
    });
}

#[test]
#[ignore = "for `make remedies`"]
fn a_voter_that_is_listed_at_another_url_holds_up_a_repair_until_it_is_put_right() {
    on_site(Engine::Etcd, |site| {
        let spec = site.spec_of(3);
        site.start(&spec, &[]);
        let member = site.wait_until_healthy(&spec).row("etcd3").member.clone().unwrap();
        let list_at = |url: &str| {
            let update = ["member", "update", &member, "--peer-urls", url];
            eventually("the update by hand", SOON, || {
                let ran = etcdctl(3, &[spec.client_url("etcd1")], &update);
                if ran.code == Some(0) { Ok(()) } else { Err(ran.text()) }
            });
        };

        // The other spelling of its port still leads to the member, so it goes on voting.
        site.change(&site.file(&spec, &["paused: true"]));
        site.wait_until("the pause", &|report| report.problem("Paused").is_some());
        list_at(&spec.peer_url("etcd3").replace(":2380", ":02380"));
        site.kill_and_change("etcd2", &|home| delete_dir(home.join("data")));
        site.wait_until("a quorum", &|report| report.verdict == "degraded");
        site.change(&site.file(&spec, &[]));

        site.act_as_told("TooFewHealthy", &mut |_| list_at(&spec.peer_url("etcd3")));
        site.wait_until_healthy(&spec);
    });
}

/// The embedded engine would find a changed byte by its checksum.
#[test]
#[ignore = "for `make remedies`"]
fn of_three_members_with_different_keys_the_right_one_is_kept() {
    on_site(Engine::Etcd, |site| {
        let spec = site.spec_of(3);
        let endpoints = spec.endpoints();
        site.start_healthy(&spec, &[]);
        eventually("a put", SOON, || wire::put(&endpoints, "account", b"balance=100"));

        let change_balance = |node: &str, wrong: &[u8; 11]| {
            change_stored_bytes(&site.node_home(node).join("data"), b"balance=100", wrong);
            let keys = wire::local_keys(&spec.client_url(node), "account")?;
            if keys.values().eq([wrong]) { Ok(()) } else { Err(format!("{node} has {keys:?}")) }
        };
        eventually("the changed values", SOON, || {
            // etcd may serve its last writes from memory until it gets another. It commits that one a
            // moment after it has answered, which could undo a change in between.
            wire::put(&endpoints, "other", b"")?;
            sleep(Duration::from_secs(1));

            change_balance("etcd2", b"balance=200")?;
            change_balance("etcd3", b"balance=300")
        });

        // A check between the two changes would have the first member replaced.
        site.change(&site.file(&spec, &["maintenance: {hashCheckSeconds: 5}"]));
        site.act_as_told("KeysDiffer", &mut |_| {
            let right = site.report().unwrap().row("etcd1").member.clone().unwrap();
            etcdctl(3, &endpoints, &["move-leader", &right]).ok();
            for node in ["etcd2", "etcd3"] {
                site.command(&format!("replace {node} --yes --no-wait")).ok();
            }
        });

        for endpoint in &endpoints {
            eventually("the right value", SOON, || {
                let keys = wire::local_keys(endpoint, "account")?;
                if keys.values().eq([b"balance=100"]) { Ok(()) } else { Err(format!("{keys:?}")) }
            });
        }
        site.wait_until_healthy(&spec);
    });
}
