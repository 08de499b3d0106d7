//! The founding of a cluster, which needs every host, and the input that must not lead to one.

use std::fs;

use quorate_testkit::files::copy_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::on_both_engines;
use quorate_testkit::process::Signal;
use quorate_testkit::spec::PLAIN_TEXT;

use crate::agent::{ABORT, KILLED};
use crate::apart::in_lab;
use crate::host::{Host, delete_dir_if_exists};
use crate::lab::{CLUSTER, Lab, nodes, require, wait_for};

on_both_engines![
    all_wait_for_a_late_host_and_one_may_be_reinstalled_meanwhile,
    nothing_starts_while_a_file_differs_or_is_of_another_cluster,
    a_new_host_refuses_a_typo_and_a_file_without_its_address,
    an_address_that_is_nobodys_and_a_missing_choice_of_tls_are_named_and_can_be_corrected,
    a_host_that_is_killed_after_its_promise_takes_part,
    #[ignore = "for `make torture`"]
    a_host_that_is_reinstalled_after_its_promise_does_not_block_the_founding,
    #[ignore = "for `make torture`"]
    agents_that_are_killed_during_the_founding_finish_it,
    #[ignore = "for `make torture`"]
    foreign_data_blocks_the_founding_and_is_left_alone,
    #[ignore = "for `make torture`"]
    the_founders_of_a_grown_cluster_found_no_second_one_when_they_are_reinstalled,
    #[ignore = "for `make torture`"]
    no_cluster_is_founded_when_members_that_were_run_by_hand_stop_one_by_one,
];

fn all_wait_for_a_late_host_and_one_may_be_reinstalled_meanwhile(engine: Engine) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        let [first, second, late] = lab.three();
        // It has no agent yet. If it were off, each `status` would wait some seconds for it.
        late.power_on();
        for host in [second, first] {
            host.install(&lab.yaml());
        }
        for host in [first, second] {
            host.prints("etcd3");
            host.reports("the late host", |it| {
                it.code == Some(4) && it.host("etcd3")["answers"] == false
            });
        }
        lab.founds_nothing();

        let before = second.reports("a host ID", |it| it.host("etcd1")["hostId"].is_string());
        first.install(&lab.yaml());
        second.reports("a new host ID", |status| {
            let id = &status.host("etcd1")["hostId"];
            id.is_string() && *id != before.host("etcd1")["hostId"]
        });
        late.install(&lab.yaml());
        lab.healed();
        lab.verify(lab.writer());
    });
}

fn nothing_starts_while_a_file_differs_or_is_of_another_cluster(engine: Engine) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        let [first, second, odd] = lab.three();
        first.install(&lab.yaml());
        second.install(&lab.yaml());
        odd.install(&lab.yaml().replace(CLUSTER, "strangers"));
        first.prints("strangers");
        second.prints("strangers");
        odd.prints(CLUSTER);
        lab.founds_nothing();

        let marks = lab.three().map(|host| (host, host.printed().len()));
        odd.install(&lab.yaml().replace("4001", "4002"));
        for (host, mark) in marks {
            host.prints_after(mark, "file");
        }
        first.reports("whose file differs", |it| it.host("etcd3")["file"] == "differs");
        lab.founds_nothing();

        let mut reordered = lab.spec();
        reordered.nodes.reverse();
        odd.write_file(&format!("# The same in other words.\n{}", reordered.yaml()));
        lab.healed();
        lab.verify(lab.writer());
    });
}

fn a_new_host_refuses_a_typo_and_a_file_without_its_address(engine: Engine) {
    in_lab(engine, |lab| {
        let (listed, unlisted) = (&lab.hosts[0], &lab.hosts[3]);
        let typo = lab.yaml().replace("clientPorts", "clientProts");
        for (host, text, hint) in [(listed, typo, "clientProts"), (unlisted, lab.yaml(), "address")]
        {
            host.power_on();
            let ran = host.quorate_on("up", &text);
            assert_eq!(ran.code, Some(2), "{ran:#?}");
            assert!(ran.stderr.contains(hint), "{ran:#?}");
            assert!(!host.home().exists() && host.node().is_none(), "{ran:#?}");
        }
    });
}

fn an_address_that_is_nobodys_and_a_missing_choice_of_tls_are_named_and_can_be_corrected(
    engine: Engine,
) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        let hosts @ [first, second, third] = lab.three();
        for host in [first, second] {
            host.install(&lab.yaml().replace(&third.address(), "192.168.2.221"));
            host.prints("192.168.2.221");
        }
        lab.founds_nothing();

        let without_choice = lab.yaml().replace(PLAIN_TEXT, "");
        first.write_file(&without_choice);
        second.write_file(&without_choice);
        third.install(&without_choice);
        for host in hosts {
            host.reports("both ways", |status| {
                let ways = ["SpecRefused", "quorate create-ca", "mode: Disabled"];
                ways.iter().all(|words| status.mentions(words))
            });
        }
        lab.founds_nothing();

        lab.write_files();
        lab.healed();
        lab.verify(lab.writer());
    });
}

/// Holds the founding at its barrier, and does something to the first host after its promise.
fn after_a_promise(lab: &Lab, act: impl FnOnce(&Host)) {
    let [first, second, third] = lab.three();
    for host in lab.three() {
        host.write_file(&lab.yaml());
        host.power_on();
    }
    // The first node then hears the others at the barrier, and they do not hear it.
    first.close_port(2380);
    for host in [first, second, third] {
        host.start_agent(&[]);
    }
    wait_for("a promise", || fs::metadata(first.node_home().join("promise.json")));
    act(first);
    lab.healed();
    lab.verify(lab.writer());
}

fn a_host_that_is_killed_after_its_promise_takes_part(engine: Engine) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        after_a_promise(lab, |host| {
            host.power_off();
            host.boot();
        });
    });
}

fn a_host_that_is_reinstalled_after_its_promise_does_not_block_the_founding(engine: Engine) {
    in_lab(engine, |lab| after_a_promise(lab, |host| host.install(&lab.yaml())));
}

fn agents_that_are_killed_during_the_founding_finish_it(engine: Engine) {
    in_lab(engine, |lab| {
        for step in ["found:before", "found:after"] {
            for host in lab.three() {
                host.wipe();
            }
            let marks = lab.three().map(|host| (host, host.printed().len()));
            for host in lab.three() {
                host.write_file(&lab.yaml());
                host.power_on();
                host.start_agent(&[(ABORT, step)]);
            }
            lab.healed();
            let was_killed = marks.iter().any(|(host, at)| host.printed()[*at..].contains(KILLED));
            assert!(was_killed, "no agent was killed at {step}");
            lab.verify(lab.writer());
        }
    });
}

fn foreign_data_blocks_the_founding_and_is_left_alone(engine: Engine) {
    in_lab(engine, |lab| {
        let used = &lab.hosts[2];
        for host in lab.three() {
            host.install(&format!("{}  token: strangers\n", lab.yaml()));
        }
        used.reports("the other cluster as healthy", |status| status.code == Some(0));
        used.back_up(&used.data());
        if engine == Engine::Etcd {
            // An early copy has this marker, beside which the agent has to look into the log for each page.
            fs::write(used.path("backup/member/first-start"), "").unwrap();
        }
        for host in lab.three() {
            host.wipe();
            host.write_file(&lab.yaml());
        }
        fs::create_dir_all(used.node_home()).unwrap();
        copy_dir(&used.path("backup"), &used.data());
        for host in lab.three() {
            host.boot();
        }
        for host in lab.three() {
            host.reports("the foreign data", |status| status.mentions("ForeignData"));
        }
        lab.runs_nothing();
        let (copy, data) = (used.path("backup"), used.data());
        used.shell(&format!("diff -r '{}' '{}'", copy.display(), data.display()));

        delete_dir_if_exists(&used.data());
        lab.verify(lab.writer());
    });
}

fn the_founders_of_a_grown_cluster_found_no_second_one_when_they_are_reinstalled(engine: Engine) {
    in_lab(engine, |lab| {
        lab.found();
        let old_file = lab.yaml();
        lab.edit(|spec| spec.nodes = nodes(5));
        lab.hosts[0].apply_with_losses(&lab.yaml());
        for host in &lab.hosts[3..] {
            host.install(&lab.yaml());
        }
        lab.healed();
        for host in lab.three() {
            host.power_off();
        }
        // The two that are left have to keep asking, even after they have slowed down in a long silence.
        for host in &lab.hosts[3..] {
            wait_for("a long silence", || {
                let page = host.page().map_err(|error| error.to_string())?;
                let silent_ms = page["silentMs"][lab.hosts[0].address()].as_u64();
                require(silent_ms > Some(10_000), silent_ms)
            });
        }
        for host in lab.three() {
            host.install(&old_file);
        }
        lab.runs_nothing_on(&lab.three());
    });
}

fn no_cluster_is_founded_when_members_that_were_run_by_hand_stop_one_by_one(engine: Engine) {
    in_lab(engine, |lab| {
        let peers = lab
            .three()
            .map(|it| format!("{}={}", it.name, lab.spec().peer_url(&it.name)))
            .join(",");
        for host in lab.three() {
            let (name, peer, client) =
                (&host.name, lab.spec().peer_url(&host.name), host.endpoint());
            host.power_on();
            host.shell(&format!(
                "setsid --fork etcd --name {name} --data-dir /var/lib/etcd \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
                 --listen-client-urls {client} --advertise-client-urls {client} \
                 --initial-cluster {peers} --initial-cluster-token {CLUSTER} >/dev/null 2>&1"
            ));
        }
        wait_for("the cluster that is run by hand", || lab.ready_voters());
        lab.write_files();
        for host in lab.three() {
            host.start_agent(&[]);
        }
        lab.runs_nothing();
        for host in lab.three() {
            host.signal_engine(Signal::KILL);
            lab.founds_nothing();
        }
        lab.runs_nothing();
    });
}
