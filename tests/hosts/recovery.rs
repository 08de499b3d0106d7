//! `quorate recover`, and hosts that return after it.

use std::thread::sleep;

use serde_json::Value;

use crate::agent::{ABORT, KILLED};
use crate::apart::in_lab;
use crate::host::Host;
use crate::lab::{A_WHILE, Lab, fill, nodes, require, wait_for};
use crate::support::cluster::etcdctl;
use crate::support::process::{Ran, Signal};
use crate::support::wire;

fn recover(from: &Host, lost: &[&Host]) -> Ran {
    let mut args = vec!["recover", "-y", "--from", &from.name];
    args.extend(lost.iter().flat_map(|it| ["--lost", &it.name]));
    from.quorate(&args)
}

#[track_caller]
fn is_refused(ran: &Ran, reason: &str) {
    assert!(ran.code == Some(2) && ran.stderr.contains(reason), "{}", ran.text());
}

fn put(host: &Host, key: &str) {
    wait_for("a write", || wire::put(&[host.endpoint()], key, b"x"));
}

fn has_key(host: &Host, key: &str) -> bool {
    !etcdctl(3, &[host.endpoint()], &["get", key]).ok().is_empty()
}

/// Waits until all hosts are in one healthy cluster, which is not the one that they were in before.
#[track_caller]
fn healed_as_new_cluster(lab: &Lab) {
    let old = lab.cluster_id.take();
    wait_for("a healthy cluster with a new ID", || {
        lab.cluster_id.set(None);
        lab.ready_voters()?;
        require(lab.cluster_id.get() != old, old)
    });
}

#[test]
fn story_37_a_recovery_keeps_the_uncommitted_tail_and_lost_hosts_return_as_new_members() {
    in_lab(|lab| {
        // The log is purged, so that the data is partly in a snapshot.
        lab.set_snapshot_count(50);
        lab.set_remediation("keepAside: 1");
        let (ids, writer) = (lab.found(), lab.writer());
        let [survivor, returning, reinstalled] = lab.leader_first();
        fill(survivor, 300);
        is_refused(&recover(survivor, &[returning, reinstalled]), "nothing to recover");
        let written = writer.stop();
        returning.power_off();
        // The leader steps down a second after its last follower, so the write has to come at once.
        reinstalled.signal_engine(Signal::STOP);
        wire::put(&[survivor.endpoint()], "uncommitted", b"x").unwrap_err();
        reinstalled.power_off();

        is_refused(&recover(survivor, &[returning]), "name it in --lost");
        recover(survivor, &[returning, reinstalled]).ok();
        assert!(has_key(survivor, "uncommitted"));
        put(survivor, "afterwards");
        returning.boot();
        reinstalled.install(&lab.yaml());
        healed_as_new_cluster(lab);
        let recovered = lab.replaced(&ids, &[returning, reinstalled]);
        // A repair sets newer data aside, which does not displace that of the former cluster.
        survivor.quorate(&["replace", &returning.name, "-y"]).ok();
        lab.replaced(&recovered, &[returning]);
        lab.verify_written(&written);
        for host in [survivor, returning] {
            let kept = host.quorate(&["aside", "list"]).ok();
            assert!(kept.contains(&format!("{:x}", ids[&host.name])), "{kept}");
        }
    });
}

#[test]
#[ignore = "for `make torture`"]
fn hosts_that_went_on_writing_behind_a_partition_join_only_when_a_person_says_so() {
    in_lab(|lab| {
        lab.found();
        let written = lab.verify(lab.writer());
        let [leader, other, cut_off] = lab.leader_first();
        cut_off.isolate();
        put(leader, "behind");
        recover(cut_off, &[leader, other]).ok();
        cut_off.open_firewall();
        leader.reports("both clusters", |it| it.mentions("both accept writes"));
        cut_off.reports("the old cluster", |it| it.mentions("before the recovery"));
        leader.prints("RecoveredElsewhere");
        other.prints("RecoveredElsewhere");
        assert!(has_key(leader, "behind") && !has_key(cut_off, "behind"));

        // Having seen the recovery, they do not start the old cluster again while its host is off.
        lab.three().into_iter().for_each(Host::power_off);
        leader.boot();
        other.boot();
        lab.runs_nothing(A_WHILE);
        cut_off.boot();
        for host in [leader, other] {
            host.reports("its newer log", |it| it.mentions("the recovered one had ended at"));
            assert_eq!(host.node(), None);
            is_refused(&recover(host, &[cut_off]), "runs a recovered cluster already");
            host.quorate(&["recover", "-y", "--join", &cut_off.name]).ok();
        }
        healed_as_new_cluster(lab);
        lab.verify_written(&written);
    });
}

#[test]
#[ignore = "for `make torture`"]
fn of_two_survivors_only_the_newer_one_is_accepted_and_the_other_joins_it() {
    in_lab(|lab| {
        lab.edit(|spec| spec.nodes = nodes(5));
        let (_, writer) = (lab.found(), lab.writer());
        let [leader, second, third, newer, older] = lab.leader_first();
        older.power_off();
        fill(leader, 12_000);
        // From here on, every acknowledged write is in the log of `newer`.
        third.power_off();
        writer.goes_on(50);
        leader.power_off();
        second.power_off();
        let (written, lost) = (writer.stop(), [leader, second, third]);
        older.boot();
        wait_for("its node", || older.node().ok_or("there is none"));

        let shown = older.quorate(&["recover", "-o", "json"]);
        let json: Value = serde_json::from_str(&shown.stdout).unwrap();
        let rows = json["nodes"].as_array().unwrap();
        assert_eq!(rows.iter().filter(|it| it["unknown"] == true).count(), 3, "{json}");
        assert_eq!(shown.code, Some(4));
        is_refused(&recover(older, &lost), &format!("recover from {}", newer.name));
        recover(newer, &lost).ok();
        for host in lost {
            host.install(&lab.yaml());
        }
        healed_as_new_cluster(lab);
        lab.verify_written(&written);
    });
}

#[test]
#[ignore = "for `make torture`"]
fn a_recovery_is_completed_wherever_the_agents_are_killed_and_can_follow_another() {
    in_lab(|lab| {
        lab.found();
        let written = lab.verify(lab.writer());
        for point in ["recover:before", "recover:decided", "recover:after"] {
            let [survivor, returning, reinstalled] = lab.leader_first();
            returning.power_off();
            put(survivor, point);
            reinstalled.install(&lab.yaml());
            survivor.reports("the loss", |it| it.mentions("no quorum (2 of 3)"));
            let marks = [survivor, returning].map(|it| it.printed().len());
            survivor.restart_agent(&[(ABORT, point)]);
            recover(survivor, &[returning]).ok();
            survivor.prints_after(marks[0], KILLED);
            returning.power_on();
            returning.start_agent(&[(ABORT, point)]);
            returning.prints_after(marks[1], KILLED);
            healed_as_new_cluster(lab);
            assert!(has_key(returning, point));
            lab.verify_written(&written);
        }
    });
}

#[test]
#[ignore = "for `make torture`"]
fn two_recoveries_that_did_not_know_of_each_other_are_not_mixed() {
    in_lab(|lab| {
        lab.found();
        let written = lab.verify(lab.writer());
        let [first, second, third] = lab.three();
        third.power_off();
        second.isolate();
        recover(first, &[second, third]).ok();
        recover(second, &[first, third]).ok();
        put(second, "given up");
        second.open_firewall();
        // A host that gets an answer from only one of the two joins that one.
        first.prints("another recovery");
        second.prints("another recovery");
        third.boot();
        for host in lab.three() {
            host.reports("the other recovery", |it| it.mentions("another recovery"));
        }
        sleep(A_WHILE);
        assert_eq!(third.node(), None);
        for host in [third, second] {
            host.quorate(&["recover", "-y", "--join", &first.name]).ok();
        }
        healed_as_new_cluster(lab);
        assert!(!has_key(second, "given up"));
        lab.verify_written(&written);
    });
}

#[test]
#[ignore = "for `make torture`"]
fn an_etcd_with_an_intact_log_and_a_damaged_store_is_not_recovered_from() {
    in_lab(|lab| {
        for host in lab.three() {
            *host.up_arguments.borrow_mut() = vec!["--engine=etcd".to_owned()];
        }
        lab.found();
        let written = lab.verify(lab.writer());
        let [damaged, good, lost] = lab.three();
        lab.three().into_iter().for_each(Host::power_off);
        let store = damaged.data().join("member/snap/db");
        let mut bytes = std::fs::read(&store).unwrap();
        bytes[8192..].fill(0);
        std::fs::write(store, bytes).unwrap();
        damaged.boot();
        good.boot();
        sleep(A_WHILE);
        is_refused(&recover(damaged, &[lost]), "but its node fails");
        recover(good, &[damaged, lost]).ok();
        lost.boot();
        healed_as_new_cluster(lab);
        lab.verify_written(&written);
    });
}
