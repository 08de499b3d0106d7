//! `quorate adopt` and `quorate release`, on three upstream etcds set up by hand. A script
//! stands in for systemd.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_testkit::cluster::verify_at;
use quorate_testkit::member::Engine;
use quorate_testkit::on_etcd;
use quorate_testkit::process::Process;

use crate::agent::{ABORT, KILLED};
use crate::apart::in_lab;
use crate::host::{Host, delete_dir_if_exists};
use crate::lab::{CLUSTER, Ids, Lab, nodes, require, wait_for};
use crate::remedies::Site;

on_etcd![
    a_cluster_set_up_by_hand_is_adopted_and_released_without_a_failed_write,
    #[ignore = "for `make torture`"]
    nothing_is_adopted_with_a_wrong_file_or_while_an_agent_is_missing,
    #[ignore = "for `make torture`"]
    an_adopted_cluster_is_repaired_released_and_taken_back_although_its_agents_are_killed,
    #[ignore = "for `make torture`"]
    a_single_etcd_is_adopted_and_released,
];

const CONFIG: &str = "/etc/etcd.conf";
const BLOCK: &str = "/etc/systemd/system/etcd.service.d/zz-quorate.conf";
pub(crate) const NOBODY: u32 = 65534;

/// Gives a host its own `/run` and `/etc`, in which changes last until it is turned off.
const SET_UP_HOST: &str = "mount -t tmpfs host /run
    mkdir -p /run/upper /run/scratch /run/systemd/system /run/bin
    mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/scratch host /etc
    install /var/lib/systemctl /run/bin";

/// Knows one unit, which runs etcd with the file and the user of its drop-in, or else those
/// of `/etc/etcd.unit`, or else the default one.
const SYSTEMCTL: &str = r#"#!/bin/sh
drop_ins=/etc/systemd/system/etcd.service.d
case "$1 $4" in
"show MainPID") [ "$5" = etcd.service ] && cat /run/etcd.pid ;;
"show EnvironmentFiles") echo "/etc/etcd.conf (ignore_errors=no)" ;;
"start ")
    [ -e $drop_ins/zz-quorate.conf ] && exit
    kill -0 "$(cat /run/etcd.pid)" && exit
    EnvironmentFile=/etc/etcd.conf User=65534 ExecStart=etcd
    eval "$(grep -hs = /etc/etcd.unit $drop_ins/released.conf)"
    cd /; set -a; . $EnvironmentFile
    setpriv --reuid $User --regid $User --clear-groups $ExecStart >>/var/lib/etcd.log 2>&1 &
    echo $! >/run/etcd.pid ;;
esac
"#;

pub(crate) fn power_on_with_systemd(host: &Host) {
    fs::write(host.disk().join("var/systemctl"), SYSTEMCTL).unwrap();
    host.power_on();
    host.shell(SET_UP_HOST);
    let path = format!("/run/bin:{}", std::env::var("PATH").unwrap());
    host.variables.borrow_mut().push(("PATH", path.into()));
}

/// Sets up three etcds by hand, which also listen on loopback and do not run as root.
fn set_up_by_hand(lab: &Lab) -> Ids {
    let hosts = &lab.hosts[..lab.spec().nodes.len()];
    let peers = hosts.iter().map(|it| format!("{}=http://{}:2380", it.name, it.address()));
    let peers = peers.collect::<Vec<_>>().join(",");
    for host in hosts {
        power_on_with_systemd(host);
        let (name, url) = (&host.name, format!("http://{}", host.address()));
        host.shell(&format!(
            "install -d -o {NOBODY} /var/lib/etcd /var/lib/disk; mount --bind /var/lib/disk /var/lib/etcd
             printf '%s\n' GOMAXPROCS=2 ETCD_NAME={name} ETCD_DATA_DIR=/var/lib/etcd/{name}/db \
                 ETCD_LISTEN_PEER_URLS={url}:2380 ETCD_INITIAL_ADVERTISE_PEER_URLS={url}:2380 \
                 ETCD_LISTEN_CLIENT_URLS={url}:2379,{url}:4001,http://localhost:2379 \
                 ETCD_ADVERTISE_CLIENT_URLS={url}:2379,{url}:4001 ETCD_INITIAL_CLUSTER={peers} \
                 ETCD_INITIAL_CLUSTER_STATE=new ETCD_INITIAL_CLUSTER_TOKEN={CLUSTER} \
                 ETCD_SNAPSHOT_COUNT=777 ETCD_LOGGER=zap ETCD_AUTO_TLS=false ETCD_PROXY=off >{CONFIG}
             /run/bin/systemctl start"
        ));
    }
    wait_for("the cluster", || lab.ready_voters())
}

pub(crate) fn etcd(host: &Host) -> Option<Process> {
    host.processes(|args| args.first().is_some_and(|it| it.ends_with("etcd"))).first().copied()
}

pub(crate) fn user_of_etcd(host: &Host) -> u32 {
    fs::metadata(format!("/proc/{}", etcd(host).unwrap().pid)).unwrap().uid()
}

/// Adopts the cluster, and returns its file.
fn adopt(lab: &Lab, variables: &[(&str, &str)]) -> String {
    let file = lab.hosts[0].quorate(&["adopt"]).ok();
    for host in lab.listed() {
        host.write_file(&file);
        host.start_agent(variables);
    }
    lab.rolled(|host| host.runs_with("ETCD_SNAPSHOT_COUNT=777"));

    lab.hosts[0].reports("the user and the release of the adopted etcd", |status| {
        status.json["members"][0]["user"] == "nobody" && status.mentions("FaultyRelease")
    });
    file
}

pub(crate) fn release(lab: &Lab) {
    lab.hosts[0]
        .shell(&format!("{} release -y >/run/printed 2>&1 &", lab.dir.join("quorate").display()));
    let prints = |text: &str| {
        wait_for(text, || {
            let printed = lab.hosts[0].run(Path::new("cat"), &["/run/printed"]).stdout;
            require(printed.contains(text), printed)
        });
    };
    prints("the members restart one at a time");
    lab.rolled(|host| host.node().is_none() && etcd(host).is_some());
    prints("all members are released");
}

fn a_cluster_set_up_by_hand_is_adopted_and_released_without_a_failed_write(engine: Engine) {
    in_lab(engine, |lab| {
        lab.shorten_delays();
        let (ids, writer) = (set_up_by_hand(lab), lab.writer());
        let file = adopt(lab, &[]);
        assert!(file.contains("2a787c81fe23f900"), "{file}");
        assert_eq!(lab.healed(), ids);
        for host in lab.three() {
            assert_eq!(user_of_etcd(host), NOBODY);
            assert!(!host.data().exists());
            assert!(!host.quorate(&["inspect"]).ok().contains("lost"));
            host.shell(&format!("test -e {BLOCK}; etcdctl --endpoints 127.0.0.1:2379 get a"));
        }

        release(lab);
        for host in lab.three() {
            host.shell(&format!(
                "test ! -e {BLOCK}; grep -x ETCD_INITIAL_CLUSTER_STATE=new {CONFIG}.before-release
                 for line in ETCD_INITIAL_CLUSTER_STATE=existing ETCD_LOGGER=zap GOMAXPROCS=2; do
                     grep -x $line {CONFIG}
                 done"
            ));
            let before = etcd(host);
            host.quorate(&["down", "--delete-data", "-y"]).ok();
            assert_eq!(etcd(host), before);
        }
        writer.goes_on(20);
        assert_eq!(lab.ids(), ids);
        verify_at(&lab.endpoints(), writer.stop().none_failed());
    });
}

fn nothing_is_adopted_with_a_wrong_file_or_while_an_agent_is_missing(engine: Engine) {
    in_lab(engine, |lab| {
        let ids = set_up_by_hand(lab);
        let [first, second, third] = lab.three();
        let (file, processes) = (first.quorate(&["adopt"]).ok(), lab.three().map(etcd));
        let embedded = first.quorate_on("up", &file);
        assert!(
            embedded.code == Some(2) && embedded.stderr.contains("--engine"),
            "{}",
            embedded.text()
        );
        for host in [first, second] {
            host.write_file(&file);
            host.start_agent(&[]);
        }
        first.prints("to adopt the cluster: etcd3");
        first
            .reports("the wait", |it| it.code == Some(3) && it.mentions("is not adopted yet, and"));
        for (at, (right, wrong, reason)) in [
            ("2a787c81", "2a787c82", "the etcd here is of cluster 2a787c81fe23f900"),
            (
                "snapshotCount: 777",
                "maxRequestBytes: 777",
                "snapshot-count=777, which the file lacks",
            ),
            ("2.212", "2.213", "no node has the URLs of the member etcd3"),
        ]
        .into_iter()
        .enumerate()
        {
            lab.three().iter().for_each(|it| it.write_file(&file.replace(right, wrong)));
            first.prints(reason);
            if at == 0 {
                third.start_agent(&[]);
            }
            lab.runs_nothing();
        }
        assert_eq!(lab.three().map(etcd), processes);
        for host in lab.three() {
            host.shell(&format!(
                "test ! -e {BLOCK}; test \"$(ls -A /var/lib/etcd/*/db)\" = member"
            ));
        }
        lab.three().iter().for_each(|it| it.write_file(&file));
        lab.rolled(|host| host.node().is_some());
        assert_eq!(lab.healed(), ids);
    });
}

fn an_adopted_cluster_is_repaired_released_and_taken_back_although_its_agents_are_killed(
    engine: Engine,
) {
    in_lab(engine, |lab| {
        let (ids, writer) = (set_up_by_hand(lab), lab.writer());
        let file = adopt(lab, &[(ABORT, "adopt:stamped")]);
        lab.three().iter().for_each(|it| it.prints(KILLED));
        lab.healed();
        let [leader, emptied, reinstalled] = lab.leader_first();
        emptied.quorate(&["down"]).ok();
        emptied.shell("umount /var/lib/etcd");
        emptied.start_agent(&[]);
        leader.reports("the missing disk", |it| it.mentions("/var/lib/etcd is not mounted"));
        lab.stays(&ids);
        emptied.shell("mount --bind /var/lib/disk /var/lib/etcd");
        assert_eq!(lab.healed(), ids);
        delete_dir_if_exists(&emptied.disk().join("var/disk").join(&emptied.name));
        let ids = lab.replaced(&ids, &[emptied]);
        assert_eq!(user_of_etcd(emptied), NOBODY);
        reinstalled.wipe();
        reinstalled.write_file(&file);
        power_on_with_systemd(reinstalled);
        reinstalled.set_member_user("nobody");
        reinstalled.start_agent(&[]);
        let ids = lab.replaced(&ids, &[reinstalled]);

        emptied.restart_agent(&[(ABORT, "release:recorded")]);
        lab.healed();
        release(lab);
        assert_eq!(user_of_etcd(reinstalled), NOBODY);
        let refused = reinstalled.quorate(&["down", "--delete-data", "-y"]);
        assert!(refused.stderr.contains("systemd runs"), "{}", refused.text());
        etcd(emptied).unwrap().kill_9();
        lab.runs_nothing();
        assert_eq!(etcd(emptied), None);

        emptied.shell(&format!(
            "echo ETCD_MAX_REQUEST_BYTES=9000000 >>{CONFIG}; /run/bin/systemctl start"
        ));
        wait_for("the cluster", || lab.ready_voters());
        leader.quorate_on("apply", &file).ok();
        emptied.prints("max-request-bytes=9000000, which the file lacks");
        let file = file.replace("snapshotCount:", "maxRequestBytes: 9000000\n    snapshotCount:");
        leader.quorate_on("apply", &file).ok();
        lab.rolled(|host| host.node().is_some());
        assert_eq!(lab.healed(), ids);
        let written = lab.verify(writer);

        release(lab);
        etcd(leader).unwrap().kill_9();
        // The data of a recovery is written by the agent, and has to belong to etcd's user.
        emptied.power_off();
        reinstalled.power_off();
        let lost = format!("{},{}", emptied.name, reinstalled.name);
        leader.quorate(&["recover", "-y", "--from", &leader.name, "--lost", &lost]).ok();
        assert_eq!(user_of_etcd(leader), NOBODY);
        assert!(
            leader.quorate(&["aside", "list"]).ok().contains(&format!("{:x}", ids[&leader.name]))
        );
        // A recovered cluster begins at its compacted revision, for which etcd computes no hash.
        crate::recovery::put(leader, "recovered");
        verify_at(&[leader.endpoint()], &written);
    });
}

fn a_single_etcd_is_adopted_and_released(engine: Engine) {
    in_lab(engine, |lab| {
        lab.edit(|spec| spec.nodes = nodes(1));
        let (ids, writer) = (set_up_by_hand(lab), lab.writer());
        adopt(lab, &[]);
        lab.healed();
        release(lab);
        assert_eq!(lab.ids(), ids);

        lab.run_remedy("Released");
        assert_eq!(lab.healed(), ids);
        verify_at(&lab.endpoints(), &writer.stop());
    });
}
