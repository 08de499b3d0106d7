//! Hosts that have only IPv6 addresses.

use std::path::Path;

use quorate_testkit::files::delete_dir;
use quorate_testkit::member::Engine;
use quorate_testkit::on_both_engines;
use quorate_testkit::spec::write_whole;

use crate::apart::in_lab;
use crate::host::Host;
use crate::lab::{require, wait_for};
use crate::security::with_fields;

on_both_engines![hosts_on_ipv6_are_repaired_and_keep_their_tls_when_its_section_is_left_bare];

fn address(host: &Host) -> String {
    format!("fd00::{}", host.number.get())
}

/// Repeats a command of etcdctl as root, from this host, until it prints these words.
#[track_caller]
fn answers(host: &Host, endpoint: &str, command: &str, words: &str) {
    let dir = host.home().join("tls/root");
    let dir = dir.display();
    let line = format!(
        "--endpoints=https://{endpoint}:2379 --cacert={dir}/ca.crt --cert={dir}/tls.crt \
         --key={dir}/tls.key {command}"
    );
    wait_for(&format!("{command} at {endpoint} to print {words}"), || {
        let text = host.run(Path::new("etcdctl"), &line.split(' ').collect::<Vec<_>>()).text();
        require(text.contains(words), text)
    });
}

fn hosts_on_ipv6_are_repaired_and_keep_their_tls_when_its_section_is_left_bare(engine: Engine) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        let hosts @ [first, second, third] = lab.three();
        lab.edit(|spec| spec.nodes = hosts.map(|it| (it.name.clone(), address(it))).into());
        let wildcard = "hosts: {clientListenAddress: 0.0.0.0}";
        let file = with_fields(lab, &[wildcard, "backup:", "tls:", "  formerCaDays: 3"]);
        for host in hosts {
            host.write_file(&file);
            host.power_on_without_address();
            let address = address(host);
            host.shell(&format!("ip address add {address}/64 dev eth0 nodad; ip link set eth0 up"));
        }
        let ca = first.create_ca(&[]);
        for host in hosts {
            write_whole(&host.ca_file(), &ca);
            host.start_agent(&[]);
        }
        first.is_healthy();
        first.prints("spec.backup: this has no value, so it counts as left out");
        // The wildcard serves both families.
        answers(first, &format!("[{}]", address(second)), "put a kept", "OK");
        answers(first, "127.0.0.1", "get a", "kept");

        let bare = file.replace("    formerCaDays", "#   formerCaDays");
        let line = bare.lines().position(|it| it.trim() == "tls:").unwrap() + 1;
        let refusal = format!(".yaml:{line}: spec.tls: this has no value, which would turn off");
        for command in ["plan", "apply"] {
            let ran = first.quorate_on(command, &bare);
            assert!(ran.code == Some(2) && ran.stderr.contains(&refusal), "{ran:#?}");
        }
        third.kill_agent();
        for host in hosts {
            host.write_file(&bare);
        }
        third.start_agent(&[]);
        first.reports("three refused files", |status| {
            hosts.iter().all(|it| status.host(&it.name)["file"] == "invalid")
        });

        let mark = third.printed().len();
        delete_dir(third.data());
        third.prints_after(mark, "start etcd3");
        answers(third, &format!("[{}]", address(third)), "get a", "kept");
        for host in hosts {
            host.write_file(&file);
        }
        first.is_healthy();
        first.reaches("Required", "Settled");
    });
}
