//! A node as a service: what those get who start it, collect its log and probe its health.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use quorate_cluster::{ExitKind, NodePhase};
use quorate_testkit::files::delete_dir;
use serde_json::Value;

use super::support::{
    Cluster, Engine, Node, QUORATE, Start, bare, eventually, on_both_engines, stop_all,
};

on_both_engines![a_service_manager_hears_of_a_node_that_serves_lives_and_stops,];
quorate_testkit::on_embedded_and_seldom_on_etcd![
    a_founder_that_waits_says_for_whom_and_its_health_pages_answer_meanwhile
];

/// A service manager that listens. It reads all the time, as systemd does, because the kernel may
/// queue only ten messages.
struct Manager {
    messages: Receiver<String>,
    path: PathBuf,
}

impl Manager {
    fn new(cluster: &Cluster) -> Manager {
        let path = cluster.dir().join("manager");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        let (sender, messages) = mpsc::channel();
        std::thread::spawn(move || {
            let mut message = [0; 4096];
            while let Ok(length) = socket.recv(&mut message)
                && sender.send(String::from_utf8_lossy(&message[..length]).into_owned()).is_ok()
            {
            }
        });
        Manager { messages, path }
    }

    /// The start of a unit with `Type=notify`.
    fn start(&self, start: Start) -> Start {
        start.set("NOTIFY_SOCKET", self.path.display().to_string())
    }

    fn next(&self) -> String {
        self.messages.recv_timeout(Duration::from_mins(2)).expect("a message in time")
    }

    /// The next message with this line.
    fn hears(&self, line: &str) -> String {
        std::iter::repeat_with(|| self.next())
            .find(|it| it.lines().any(|it| it == line))
            .expect("endless")
    }
}

fn a_service_manager_hears_of_a_node_that_serves_lives_and_stops(engine: Engine) {
    let cluster = Cluster::of(engine, 1);
    let node = &cluster.nodes[0];
    let manager = Manager::new(&cluster);
    node.run(manager.start(cluster.start(node)).set("WATCHDOG_USEC", "300000"));
    // Nothing comes before it but why it takes long, if it does.
    let first = std::iter::repeat_with(|| manager.next())
        .find(|it| !it.starts_with("EXTEND_TIMEOUT_USEC="))
        .expect("endless");
    assert!(first.lines().any(|it| it == "READY=1"), "{first}");
    assert!(first.contains(&format!("serves {}", node.client)), "{first}");
    node.ask(&["put", "k", "v"]);
    manager.hears("WATCHDOG=1");
    node.stop();
    manager.hears("STOPPING=1");
    manager.hears("STATUS=stopped");

    // Why it has ended stays to be read.
    delete_dir(node.home.data_dir());
    node.refuses(manager.start(cluster.start(node))).is(ExitKind::DataLost);
    let last = std::iter::repeat_with(|| manager.next()).find(|it| it.contains("DataLost"));
    assert!(last.expect("endless").starts_with("STATUS=DataLost: "));
    assert!(!node.home.dir().join("notify").exists());
}

/// What a page answers: its status and its body.
fn ask(url: &str, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a limit");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

fn a_founder_that_waits_says_for_whom_and_its_health_pages_answer_meanwhile(engine: Engine) {
    let cluster = Cluster::of(engine, 2);
    let [a, b] = [&cluster.nodes[0], &cluster.nodes[1]];
    let manager = Manager::new(&cluster);
    a.run(manager.start(cluster.start(a)));
    a.reaches(NodePhase::Barrier);
    let live = eventually("the client port answers", || ask(&a.client, "/livez"));
    assert_eq!(live, (200, "ok\n".to_owned()));
    assert_eq!(ask(&a.client, "/readyz").unwrap().0, 503);
    let (status, health) = ask(&a.client, "/health").unwrap();
    assert!(status == 503 && health.contains("\"health\":\"false\""), "{health}");
    eventually("the log says for whom it waits", || {
        let waits = format!(
            "waits for the other initial members, without which nothing is bootstrapped: {} at {}",
            b.name, b.peer
        );
        a.said().contains(&waits).then_some(())
    });
    // A unit that gives a start its usual minute and a half does not end it.
    let message = manager.next();
    let [patience, doing] = message.lines().collect::<Vec<_>>()[..] else { panic!("{message}") };
    let patience = patience.strip_prefix("EXTEND_TIMEOUT_USEC=").expect("more time");
    assert!(patience.parse::<u64>().unwrap() > 10_000_000);
    assert!(doing.starts_with("STATUS=waits for") && doing.contains(&b.peer), "{doing}");

    b.run(cluster.start(b));
    a.serves();
    b.serves();
    manager.hears("READY=1");
    // Alone it has no quorum, and is alive.
    stop_all([a, b]);
    a.run(cluster.start(a));
    if engine == Engine::Embedded {
        let live = eventually("the client port answers", || ask(&a.client, "/livez"));
        assert_eq!(live, (200, "ok\n".to_owned()));
        assert_eq!(ask(&a.client, "/health").unwrap().0, 503);
    }
}

/// The lines of a log that is to be JSON from its first to its last.
#[track_caller]
fn json(said: &str) -> Vec<Value> {
    let line = |line: &str| {
        let it: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        for field in ["level", "ts", "caller", "msg"] {
            assert!(it[field].as_str().is_some_and(|text| !text.is_empty()), "{field} in {line}");
        }
        it
    };
    said.lines().map(line).collect()
}

#[test]
fn all_that_a_node_says_is_in_the_form_of_its_log() {
    let cluster = Cluster::of(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    // What Kubernetes sets for a Service that is called etcd.
    let start = || {
        let start = cluster.start(node).set("ETCD_PORT", "tcp://10.0.0.1:2379");
        start.set("ETCD_SERVICE_HOST", "10.0.0.1").set("ETCD_LOG_FORMAT", "json")
    };
    node.run(start().arg("--name", &node.name).arg("--max-snapshots", 3));
    node.serves();
    node.stop();
    let lines = json(&node.said());
    for (level, text) in [
        ("warn", "unrecognized environment variable ETCD_PORT is ignored"),
        ("warn", "--name and ETCD_NAME are both given: the flag wins"),
        ("warn", "--max-snapshots is about a part that only upstream's engine has; it is ignored"),
        ("info", "the node has ended"),
    ] {
        assert!(
            lines.iter().any(|it| it["level"] == level && it["msg"] == text),
            "{text}: {lines:?}"
        );
    }
    // Refused before there is a configuration, after it, and by the command line itself.
    for (flag, value) in
        [("--nmae", "x"), ("--heartbeat-interval", "900"), ("--founding-id", "no hex")]
    {
        let mut command = bare(QUORATE);
        command.arg("node").args([flag, value, "--log-format=json"]).current_dir(cluster.dir());
        let output = command.output().expect("quorate runs");
        let said = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert_eq!(json(&said)[0]["level"], "error", "{said}");
    }
}

/// Many connections that say nothing.
fn connect(node: &Node, count: usize) -> Vec<TcpStream> {
    let address = node.client.trim_start_matches("http://");
    (0..count).map(|_| TcpStream::connect(address).expect("it listens")).collect()
}

#[test]
fn with_few_files_a_node_says_how_many_clients_it_serves_and_when_there_are_more() {
    let cluster = Cluster::of(Engine::Embedded, 1);
    let node = &cluster.nodes[0];
    let mut command = bare("sh");
    command.args(["-c", "ulimit -n 256; exec \"$0\" node \"$@\"", QUORATE]);
    node.spawn(command, cluster.start(node).arg("--node-home", node.home.dir().display()));
    node.serves();
    assert!(node.said().contains("only 256 files may be open, so 128 clients"), "{}", node.said());
    let full = "the maximum number of client connections is reached";
    let silent = connect(node, 300);
    eventually("it says that it is full", || node.said().contains(full).then_some(()));
    drop(silent);
    node.serves();
    assert_eq!(node.said().matches(full).count(), 1, "{}", node.said());
}
