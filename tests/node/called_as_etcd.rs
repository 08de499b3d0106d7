//! The binary under the name of etcd: its version, its command line, its log, its end.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use quorate_cluster::ExitKind;
use quorate_testkit::wire;
use rustix::process::{Pid, Signal, kill_process};

use super::settings::json_lines;
use super::support::{Cluster, Engine, Node, QUORATE, bare, eventually, now};

/// A link called `etcd`.
fn etcd(cluster: &Cluster) -> PathBuf {
    let link = cluster.dir().join("etcd");
    if !link.exists() {
        symlink(QUORATE, &link).expect("a link");
    }
    link
}

/// An election timeout under which nobody is elected in time unless the leadership is handed over.
const SLOW_ELECTION_MS: u32 = 20_000;
/// One under which a leader is elected within a second, and stays in office for a moment without a quorum.
const QUICK_ELECTION_MS: u32 = 2000;

fn run(cluster: &Cluster, node: &Node, election_timeout_ms: u32) {
    let start = cluster.start(node).set("ETCD_ELECTION_TIMEOUT", election_timeout_ms.to_string());
    node.spawn(bare(etcd(cluster)), start.set("ETCD_HEARTBEAT_INTERVAL", "200").into_flags());
}

fn three(election_timeouts_ms: [u32; 3]) -> Cluster {
    let cluster = Cluster::of(Engine::Embedded, 3);
    for (node, election_timeout_ms) in cluster.nodes.iter().zip(election_timeouts_ms) {
        run(&cluster, node, election_timeout_ms);
    }
    for node in &cluster.nodes {
        node.serves();
    }
    cluster
}

/// Who leads, as this node has it; 0 for nobody.
fn leader(node: &Node) -> Option<u64> {
    node.status()?["leader"].as_u64()
}

/// The leader, once all agree on one.
fn leading(cluster: &Cluster) -> usize {
    eventually("one leads and all know it", || {
        let known: Vec<_> = cluster.nodes.iter().map(leader).collect();
        let first = known[0].filter(|id| *id != 0 && known.iter().all(|it| *it == Some(*id)))?;
        cluster.nodes.iter().position(|it| Cluster::founder(it).0 == first)
    })
}

#[test]
fn it_says_its_version_as_etcd_does_in_four_lines() {
    let cluster = Cluster::of(Engine::Embedded, 1);
    for flag in ["--version", "-version", "--version=true"] {
        let output = bare(etcd(&cluster)).arg(flag).output().expect("it runs");
        assert!(output.status.success() && output.stderr.is_empty());
        let said = String::from_utf8(output.stdout).expect("text");
        let lines: Vec<_> = said.lines().collect();
        assert_eq!((lines.len(), lines[0]), (4, "etcd Version: 3.7.3"), "{said}");
        let begins = ["etcd Version: ", "Git SHA: ", "Go Version: ", "Go OS/Arch: linux/"];
        for (line, begin) in lines.iter().zip(begins) {
            assert!(line.len() > begin.len() && line.starts_with(begin), "{line}");
        }
    }
    for flag in ["-h", "-help", "--help"] {
        let output = bare(etcd(&cluster)).arg(flag).output().expect("it runs");
        assert!(output.status.success() && output.stdout.len() > 1000, "{flag}: {output:?}");
        let usage = String::from_utf8_lossy(&output.stdout).contains("Usage: etcd [OPTIONS]");
        assert!(usage, "{flag}: {output:?}");
    }
}

#[test]
fn it_serves_on_etcds_command_line_alone_and_logs_as_etcd_does() {
    let cluster = Cluster::of(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    node.spawn(bare(etcd(&cluster)), cluster.start(node).into_flags());
    node.serves();
    node.ask(&["put", "k", "v"]);
    node.signal(Signal::TERM);
    let ended = node.ended();
    ended.is(ExitKind::Clean);
    let lines = json_lines(&ended.printed);
    let ready = lines.iter().find(|it| it["msg"] == "ready to serve client requests");
    assert_eq!(ready.expect("a line that says so")["level"], "info");
    // The lock and the stamp lie beside the data, not in it.
    assert!(node.home.data_dir().join("member/quorate/log").is_dir());
    assert!(node.home.dir().join("member.json").is_file());

    // Text where it is asked for.
    let text = cluster.start(node).into_flags().arg("--log-format", "console");
    node.spawn(bare(etcd(&cluster)), text);
    node.serves();
    assert!(node.said().contains(" INFO ready to serve client requests"), "{}", node.said());
    node.signal(Signal::TERM);
    node.ended().is(ExitKind::Clean);

    // And etcd's refusals, with a code that its caller sees.
    node.spawn(bare(etcd(&cluster)), cluster.start(node).into_flags().arg("--nmae", "x"));
    node.ended().is(ExitKind::BadConfig).says("did you mean name?");
}

#[test]
fn it_warns_of_a_full_quota_and_ends_the_alarm_of_kubernetes_unless_that_is_turned_off() {
    let cluster = Cluster::of(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    let start = || cluster.start(node).into_flags().arg("--quota-backend-bytes", 2 << 20);
    let mut turned_off = bare(etcd(&cluster));
    turned_off.env("QUORATE_END_NOSPACE", "false");
    node.spawn(turned_off, start());
    node.serves();
    node.ask(&["put", "compact_rev_key", "1"]);
    wire::use_up_quota(std::slice::from_ref(&node.client));
    let warning = eventually("the warning", || {
        node.said().lines().find(|it| it.contains("space exceeded soon")).map(str::to_owned)
    });
    assert!(warning.contains("ballast"), "{warning}");
    // This is longer than a member takes to look at its alarm.
    std::thread::sleep(Duration::from_millis(1500));
    assert!(!node.said().contains("compacted the history"), "{}", node.said());
    node.kill();

    node.spawn(bare(etcd(&cluster)), start());
    node.serves();
    eventually("room", || node.ctl(&["put", "k", "v"]).status.success().then_some(()));
    assert!(node.ask(&["get", "ballast", "--keys-only"]).contains("ballast"));

    // Without the key of Kubernetes, nothing is compacted, and it takes a restart with a larger quota.
    node.ask(&["del", "compact_rev_key"]);
    wire::use_up_quota(std::slice::from_ref(&node.client));
    let mark = node.home.dir().join("quota-alarm.json");
    eventually("the mark", || fs::read_to_string(&mark).ok().filter(|it| it.trim() != "null"));
    node.kill();
    node.spawn(bare(etcd(&cluster)), cluster.start(node).into_flags());
    node.serves();
    eventually("more room", || node.ctl(&["put", "k", "v"]).status.success().then_some(()));
}

#[test]
#[ignore = "slow, so the release check runs it"]
fn the_alarm_of_a_lost_member_is_ended_by_the_leader_and_that_of_a_running_one_is_not() {
    let cluster = Cluster::of(Engine::Embedded, 3);
    let [full, other, _] = &cluster.nodes[..] else { panic!("three nodes") };
    for node in &cluster.nodes {
        // Only the first member reaches its quota, and it leaves its alarm standing.
        let mut start = cluster.start(node).into_flags();
        let mut program = bare(etcd(&cluster));
        if node.client == full.client {
            start = start.arg("--quota-backend-bytes", 2 << 20);
            program.env("QUORATE_END_NOSPACE", "false");
        }
        node.spawn(program, start);
    }
    for node in &cluster.nodes {
        node.serves();
    }
    let accepts_puts = || other.ctl(&["put", "k", "v"]).status.success();

    wire::use_up_quota(std::slice::from_ref(&full.client));
    std::thread::sleep(Duration::from_secs(12));
    assert!(!accepts_puts());

    full.kill();
    let killed_at = now();
    eventually("the end of the alarm", || accepts_puts().then_some(()));
    assert!(killed_at.elapsed() >= Duration::from_secs(10));
}

#[test]
fn a_stopped_leader_hands_over_and_is_gone_within_a_second_and_a_half() {
    // The first node becomes the leader, and only its successor has to be slow to campaign.
    let cluster = three([QUICK_ELECTION_MS, SLOW_ELECTION_MS, SLOW_ELECTION_MS]);
    // The machine may be busy with something else: of five ends one is to be in time, and ten times
    // as long as it takes to start etcdctl and have an answer (some 40 ms) is for the machine.
    let mut took = Vec::new();
    for _ in 0..5 {
        let at = leading(&cluster);
        let (node, own) = (&cluster.nodes[at], Cluster::founder(&cluster.nodes[at]).0);
        let other = &cluster.nodes[(at + 1) % 3];
        let begun = now();
        eventually("an answer", || other.status());
        let limit = Duration::from_millis(1500) + 10 * begun.elapsed();
        let asked = now();
        node.signal(Signal::TERM);
        node.ended().is(ExitKind::Clean);
        let end = asked.elapsed();
        // An election of their own would take the others fourteen seconds at the least.
        eventually("another leads", || leader(other).filter(|it| *it != 0 && *it != own));
        assert!(asked.elapsed() < Duration::from_secs(12), "it was elected, not handed over");
        other.ask(&["put", "k", "goes on"]);
        if end < limit {
            return;
        }
        took.push((end, limit));
        run(&cluster, node, SLOW_ELECTION_MS);
        node.serves();
    }
    panic!("it took {took:?}");
}

#[test]
fn a_second_signal_ends_it_at_once() {
    let cluster = three([QUICK_ELECTION_MS; 3]);
    // It waits for half a second at most, within which a busy machine may not get to the second
    // signal: of five, one is to come in time.
    let mut went_on = Vec::new();
    for _ in 0..5 {
        let at = leading(&cluster);
        let others = cluster.nodes.iter().enumerate().filter(|(i, _)| *i != at).map(|(_, it)| it);
        let pids: Vec<_> = others.map(pid).collect();
        // Frozen, nobody takes the leadership over, and the end would wait for it.
        let thawed = Thaw(&pids);
        for it in &pids {
            kill_process(*it, Signal::STOP).expect("ours");
        }
        let node = &cluster.nodes[at];
        node.signal(Signal::TERM);
        eventually("it has heard", || node.said().contains("asked to stop").then_some(()));
        node.signal(Signal::INT);
        let ended = node.ended();
        ended.is(ExitKind::Clean);
        drop(thawed);
        let lines = json_lines(&ended.printed);
        let asked =
            lines.iter().position(|it| it["msg"].as_str().unwrap().starts_with("asked to stop"));
        let after = lines[asked.expect("a line that says so") + 1..].to_vec();
        // It died as by a power loss: what it had acknowledged is there.
        assert!(fs::read_dir(node.home.data_dir().join("member/quorate/log")).unwrap().count() > 0);
        run(&cluster, node, QUICK_ELECTION_MS);
        node.serves();
        if after.is_empty() {
            return;
        }
        went_on.push(after);
    }
    panic!("it went on: {went_on:?}");
}

fn pid(node: &Node) -> Pid {
    Pid::from_raw(i32::try_from(node.pid()).expect("a PID")).expect("not 0")
}

/// Lets frozen processes go on, whatever becomes of the test.
struct Thaw<'a>(&'a [Pid]);

impl Drop for Thaw<'_> {
    fn drop(&mut self) {
        for it in self.0 {
            let _ = kill_process(*it, Signal::CONT); // gone already
        }
    }
}
