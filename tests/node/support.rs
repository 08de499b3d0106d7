//! Nodes of one small cluster, each in a home of its own, run by the real `quorate node` on its own
//! engine or on the real etcd.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::slice::from_ref;
use std::time::{Duration, Instant};

use quorate_cluster::{MemberId, NodePhase, founding_member_id};
use quorate_home::{NodeHome, NodeState, data, wal};
use quorate_testkit::member::{Ended, Member, free_url};
pub(crate) use quorate_testkit::member::{Engine, bare};
pub(crate) use quorate_testkit::on_both_engines;

use quorate_testkit::small_disk::SmallDisk;
pub(crate) use quorate_testkit::wait::now;
use quorate_testkit::{ports, wire};
use rustix::process::Signal;
use serde_json::Value;

/// Far more than anything here takes; who waits this long has failed.
const LONG: Duration = Duration::from_mins(2);
pub(crate) const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");
pub(crate) const HOST: &str = "127.9.3.1";

/// Waits until `found` has something.
#[track_caller]
pub(crate) fn eventually<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let begun = now();
    // A look may itself take long.
    while begun.elapsed() < LONG {
        if let Some(it) = found() {
            return it;
        }
        pause(begun);
    }
    panic!("not within {LONG:?}: {what}");
}

/// Sleeps between two looks. A look may start a process, so they become rarer in a long wait.
fn pause(waiting_since: Instant) {
    let pause = waiting_since.elapsed() / 8;
    std::thread::sleep(pause.clamp(Duration::from_millis(10), Duration::from_millis(200)));
}

/// Makes a call of [`wire`], which blocks on a runtime. The thread of an async test may not do that.
fn on_own_thread<T: Send>(call: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(call).join()).expect("no panic")
}

/// A port of the host of all nodes here.
pub(crate) fn free_port() -> u16 {
    ports::free_port(HOST)
}

/// Where an engine keeps its log.
pub(crate) fn log_dir(engine: Engine, data: &Path) -> PathBuf {
    match engine {
        Engine::Etcd => wal::wal_dir(data),
        Engine::Embedded => data::log_dir(data),
    }
}

/// Stops nodes that all run. The leader comes last, because an etcd would wait for seconds to hand
/// over to a member that can no longer be elected.
#[track_caller]
pub(crate) fn stop_all<'a>(nodes: impl IntoIterator<Item = &'a Node>) {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    nodes.sort_by_cached_key(|node| node.leads());
    for node in nodes {
        node.stop();
    }
}

/// Nodes `n1`, `n2`, … of one cluster.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    /// Of one of the nodes, dropped after all of them.
    pub(crate) disk: Option<SmallDisk>,
    // Dropped last: the nodes' homes say which engines are left to end.
    root: tempfile::TempDir,
}

/// A member with a home, which `quorate node` runs on either engine.
pub(crate) struct Node {
    member: Member,
    pub(crate) home: NodeHome,
    /// Further flags for etcdctl, such as its certificates.
    pub(crate) ctl_flags: Vec<String>,
}

impl Deref for Node {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.member
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Member {
        &mut self.member
    }
}

/// How a node is started: its environment and its arguments.
#[derive(Clone)]
pub(crate) struct Start {
    env: BTreeMap<String, String>,
    args: Vec<String>,
}

impl Start {
    /// These flags and nothing else.
    pub(crate) fn of<const N: usize>(flags: [(&str, String); N]) -> Start {
        let start = Start { env: BTreeMap::new(), args: Vec::new() };
        flags.into_iter().fold(start, |start, (flag, value)| start.arg(flag, value))
    }

    pub(crate) fn set(mut self, variable: &str, value: impl Into<String>) -> Start {
        self.env.insert(variable.to_owned(), value.into());
        self
    }

    pub(crate) fn arg(mut self, flag: &str, value: impl ToString) -> Start {
        self.args.extend([flag.to_owned(), value.to_string()]);
        self
    }

    /// With the flag that chooses this engine.
    pub(crate) fn on(self, engine: Engine) -> Start {
        match engine {
            Engine::Etcd => self.arg("--exec", engine.program()),
            Engine::Embedded => self,
        }
    }

    /// Gives another start the value that one of etcd's variables has in this one.
    pub(crate) fn lend(&self, to: Start, setting: &str) -> Start {
        let variable = format!("ETCD_{setting}");
        let value = self.env[&variable].clone();
        to.set(&variable, value)
    }

    pub(crate) fn existing(self) -> Start {
        self.set("ETCD_INITIAL_CLUSTER_STATE", "existing")
    }

    /// The same with all of it on the command line.
    pub(crate) fn into_flags(self) -> Start {
        Start { args: [self.flags(), self.args].concat(), env: BTreeMap::new() }
    }

    /// The environment as flags, for an etcd that is started without `quorate node`.
    pub(crate) fn flags(&self) -> Vec<String> {
        let flag = |(name, value): (&String, &String)| {
            let name = name.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
            format!("--{name}={value}")
        };
        self.env.iter().map(flag).collect()
    }
}

impl Cluster {
    /// Nodes that do not run yet. A single one has its peer URL on 127.0.0.1, because at any other
    /// address it would listen for former peers for 1.5 s before it first serves.
    pub(crate) fn of(engine: Engine, count: usize) -> Cluster {
        let mut cluster = Cluster::named(engine, (1..=count).map(|i| format!("n{i}")));
        if let [only] = &mut cluster.nodes[..] {
            only.peer = free_url();
        }
        cluster
    }

    /// One place for a node that is to join another cluster, or that listens for former peers.
    pub(crate) fn spare(engine: Engine) -> Cluster {
        Cluster::named(engine, ["spare".to_owned()])
    }

    fn named(engine: Engine, names: impl IntoIterator<Item = String>) -> Cluster {
        let root = tempfile::tempdir().expect("a directory");
        let node = |name: String| {
            let mut member = Member::new(engine, &name);
            member.patience = LONG;
            [member.peer, member.client] =
                [(); 2].map(|()| format!("http://{HOST}:{}", free_port()));
            Node { member, home: NodeHome::new(root.path().join(name)), ctl_flags: Vec::new() }
        };
        let nodes = names.into_iter().map(node).collect();
        Cluster { nodes, disk: None, root }
    }

    /// A founded cluster with all its nodes running.
    pub(crate) fn running(engine: Engine, count: usize) -> Cluster {
        let cluster = Cluster::of(engine, count);
        for node in &cluster.nodes {
            node.run(cluster.start(node));
        }
        for node in &cluster.nodes {
            node.serves();
        }
        cluster
    }

    pub(crate) fn dir(&self) -> &Path {
        self.root.path()
    }

    /// How a founder is started.
    pub(crate) fn start(&self, node: &Node) -> Start {
        let members: Vec<_> = self.nodes.iter().map(|it| it.named_peer()).collect();
        Start { env: node.variables().into(), args: Vec::new() }
            .set("ETCD_DATA_DIR", node.home.data_dir().display().to_string())
            .set("ETCD_INITIAL_CLUSTER", members.join(","))
            .set("ETCD_INITIAL_CLUSTER_STATE", "new")
            .set("ETCD_INITIAL_CLUSTER_TOKEN", "story")
            // Spares the tests etcd's five seconds before each change.
            .set("ETCD_STRICT_RECONFIG_CHECK", "false")
            .set("ETCD_HEARTBEAT_INTERVAL", "50")
            .set("ETCD_ELECTION_TIMEOUT", "500")
    }

    /// The member that this node became when it founded the cluster.
    pub(crate) fn founder(node: &Node) -> MemberId {
        founding_member_id([node.peer.as_str()], "story")
    }

    /// Removes a member, asking another one.
    #[track_caller]
    pub(crate) fn remove(by: &Node, member: MemberId) {
        eventually(&format!("{member} is removed"), || Cluster::is_removed(by, member));
    }

    /// Tries to remove a member. It may be done although nobody said so in time.
    pub(crate) fn is_removed(by: &Node, member: MemberId) -> Option<()> {
        let output = by.ctl(&["member", "remove", &member.to_string()]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success() || said.contains("member not found")).then_some(())
    }

    /// Adds a node's peer URL as a learner; its ID.
    #[track_caller]
    pub(crate) fn add_learner(by: &Node, node: &Node) -> MemberId {
        Cluster::add(by, node, &["--learner"])
    }

    /// `member add` with these flags; the ID. That, too, may be done although nobody said so.
    #[track_caller]
    pub(crate) fn add(by: &Node, node: &Node, flags: &[&str]) -> MemberId {
        let urls = format!("--peer-urls={}", node.peer);
        let mut args = vec!["member", "add", node.name.as_str(), urls.as_str()];
        args.extend(flags);
        let id = eventually(&format!("{} is added", node.name), || {
            let output = by.ctl(&args);
            if output.status.success() {
                let said = String::from_utf8_lossy(&output.stdout).into_owned();
                return said.strip_prefix("Member ")?.split_whitespace().next().map(str::to_owned);
            }
            let list = by.ask(&["member", "list"]);
            let line = list.lines().find(|line| line.contains(&format!(" {},", node.peer)))?;
            line.split(',').next().map(str::to_owned)
        });
        id.parse().expect("hex")
    }

    /// Waits until a learner has caught up and votes.
    #[track_caller]
    pub(crate) fn promote(by: &Node, member: MemberId) {
        eventually("the learner has caught up and votes", || Cluster::is_promoted(by, member));
    }

    /// Tries to make a learner a voter; it is one already if that was done and nobody said so.
    pub(crate) fn is_promoted(by: &Node, member: MemberId) -> Option<()> {
        let output = by.ctl(&["member", "promote", &member.to_string()]);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let votes = said.contains("can only promote a learner member") && !said.contains("sync");
        (output.status.success() || votes).then_some(())
    }
}

impl Node {
    /// What the node and its engine said so far.
    pub(crate) fn said(&self) -> String {
        self.log() + &fs::read_to_string(self.home.log_path()).unwrap_or_default()
    }

    /// Starts `quorate node` with the node's engine.
    pub(crate) fn run(&self, start: Start) {
        self.run_on(self.engine, start);
    }

    /// Starts `quorate node` with this engine, whichever the node's is.
    pub(crate) fn run_on(&self, engine: Engine, start: Start) {
        let home = self.home.dir().display();
        self.run_exactly(start.arg("--node-home", home).on(engine));
    }

    /// Starts `quorate node` with these arguments and no others.
    pub(crate) fn run_exactly(&self, start: Start) {
        let mut command = bare(QUORATE);
        command.arg("node");
        self.spawn(command, start);
    }

    /// Starts a command that is this node, however it is called.
    pub(crate) fn spawn(&self, mut command: Command, start: Start) {
        fs::create_dir_all(self.home.dir()).expect("a home");
        self.member.spawn(command.args(&start.args).envs(&start.env).current_dir(self.home.dir()));
    }

    /// Starts it and waits for it to end.
    #[track_caller]
    pub(crate) fn refuses(&self, start: Start) -> Ended {
        self.run(start);
        self.ended()
    }

    /// What it says of itself; `None` if it cannot be asked.
    pub(crate) fn status(&self) -> Option<Value> {
        let output = self.ctl(&["endpoint", "status", "-w", "json"]);
        let list: Value = serde_json::from_slice(&output.stdout).ok()?;
        Some(list.get(0)?["Status"].clone())
    }

    /// Waits until the node answers a quorum read itself, in plain text. This does not use etcdctl,
    /// which pauses for a second after each connection that fails.
    #[track_caller]
    pub(crate) fn serves(&self) {
        let endpoints = from_ref(&self.client);
        eventually(&format!("{} serves\n{}", self.name, self.said()), || {
            assert!(!self.has_ended(), "{} has ended:\n{}", self.name, self.said());
            on_own_thread(|| wire::linear_revision(endpoints)).ok()
        });
    }

    pub(crate) fn ctl(&self, args: &[&str]) -> Output {
        let flags: Vec<_> = self.ctl_flags.iter().map(String::as_str).collect();
        Node::ctl_on(&self.client, &[&flags, args].concat())
    }

    pub(crate) fn ctl_on(endpoint: &str, args: &[&str]) -> Output {
        let mut ctl = bare("etcdctl");
        ctl.env("ETCDCTL_API", "3").args(["--endpoints", endpoint, "--command-timeout=5s"]);
        ctl.args(args).output().expect("etcdctl")
    }

    /// As [`Node::ctl`], for a call that has to succeed, and may be made again until it does: with
    /// timings as short as here, a busy machine holds an election at any time.
    #[track_caller]
    pub(crate) fn ask(&self, args: &[&str]) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let begun = now();
        loop {
            let output = self.ctl(args);
            if output.status.success() {
                return text(&output.stdout);
            }
            let why = || format!("{args:?}: {}\n{}", text(&output.stderr), self.said());
            assert!(begun.elapsed() < LONG, "{}", why());
            pause(begun);
        }
    }

    /// Writes a key in plain text until that succeeds. It is for many keys, because it starts no etcdctl.
    #[track_caller]
    pub(crate) fn put(&self, key: &str, value: &str) {
        let endpoints = from_ref(&self.client);
        eventually(&format!("{} stores {key}", self.name), || {
            on_own_thread(|| wire::put(endpoints, key, value.as_bytes())).ok()
        });
    }

    /// Whether it says that it leads, when it is asked in plain text.
    pub(crate) fn leads(&self) -> bool {
        let endpoint = &self.client;
        on_own_thread(|| wire::status(endpoint)).is_ok_and(|status| status.leader == status.member)
    }

    pub(crate) fn state(&self) -> Option<NodeState> {
        self.home.read_state().expect("a state that can be read")
    }

    /// Waits until its engine has read its log back: its peer port lists `count` members that
    /// have published where they serve.
    #[track_caller]
    pub(crate) fn remembers(&self, count: usize) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        eventually(&format!("{} remembers its cluster", self.name), || {
            let limit = std::time::Duration::from_secs(1);
            let list = runtime.block_on(quorate_client::peer::members(&self.peer, limit)).ok()?;
            let published = list.members.iter().filter(|m| m.has_client_urls()).count();
            (published == count).then_some(())
        });
    }

    pub(crate) fn reaches(&self, phase: NodePhase) {
        eventually(&format!("{} is {phase:?}", self.name), || {
            self.state().filter(|state| state.phase == phase)
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
        if let Some(engine) = self.home.read_state().ok().flatten().and_then(|s| s.engine) {
            let _ = engine.signal(Signal::KILL);
            while engine.is_alive() {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
    }
}

/// Turns bytes of a file around.
pub(crate) fn spoil(path: &Path, at: u64, length: usize) {
    let file = OpenOptions::new().read(true).write(true).open(path).expect("a file");
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, at).expect("so many bytes");
    for byte in &mut bytes {
        *byte = !*byte;
    }
    file.write_all_at(&bytes, at).expect("written");
}

/// Runs another command of quorate's; its code and what it printed.
pub(crate) fn quorate(args: &[&str]) -> (i32, String) {
    let output = bare(QUORATE).args(args).output().expect("quorate runs");
    let text = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    (output.status.code().unwrap_or(-1), text.concat())
}

/// The files of a log that end so, in order.
pub(crate) fn segments(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let dir = fs::read_dir(dir).expect("a log");
    let mut paths: Vec<_> = dir.map(|entry| entry.expect("a file").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|it| it == extension));
    paths.sort();
    paths
}
