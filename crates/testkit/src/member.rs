//! One member of either engine, which a test or a benchmark starts without `quorate up`.
//!
//! ```text
//! let member = Member::new(Engine::Etcd, "only");
//! member.start(&["--snapshot-count=100"]).serves();
//! member.kill();
//! member.start(&[]).serves(); // from its data
//! ```
//!
//! A member inherits only `PATH` from the environment. It is killed when it is dropped, and its
//! directory is then removed, unless `QUORATE_TEST_KEEP` keeps it as it keeps a
//! [`Home`](crate::home::Home).

use std::cell::{Cell, RefCell};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use quorate_cluster::ExitKind;
use quorate_io::proto::etcdserverpb::RangeRequest;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

use crate::client_threads::choose_client_threads;
use crate::home::keeps_directories;
use crate::ports::free_port;
use crate::process::Process;
use crate::wait::{eventually, now};
use crate::{quorate_binary, wire};

/// How long one read may take while a member starts. It may have gone to a leader that is gone.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// What serves a member's clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// Quorate's own engine, in the process of `quorate node`.
    Embedded,
    /// An unmodified etcd.
    Etcd,
}

impl Engine {
    /// The program under test, or the etcd that `ETCD` names, by default that on the `PATH`.
    pub fn program(self) -> String {
        match self {
            Engine::Embedded => quorate_binary().to_owned(),
            Engine::Etcd => std::env::var("ETCD").unwrap_or_else(|_| "etcd".to_owned()),
        }
    }

    /// The arguments with which `quorate up` runs this engine.
    pub fn up_arguments(self) -> Vec<String> {
        match self {
            Engine::Embedded => Vec::new(),
            Engine::Etcd => vec!["--engine".to_owned(), self.program()],
        }
    }

    /// The engine's program for calls to a running member: `quorate` or etcdctl.
    pub fn tool(self) -> Command {
        bare(if self == Engine::Etcd { "etcdctl" } else { quorate_binary() })
    }

    /// The engine's program for snapshot files. Since etcd 3.5 that is etcdutl, which `ETCDUTL` names.
    pub fn file_tool(self) -> Command {
        match (self, std::env::var_os("ETCDUTL")) {
            (Engine::Etcd, Some(etcdutl)) => Command::new(etcdutl),
            _ => self.tool(),
        }
    }

    pub fn other(self) -> Engine {
        match self {
            Engine::Embedded => Engine::Etcd,
            Engine::Etcd => Engine::Embedded,
        }
    }
}

/// A command without standard input that inherits only `PATH`, and so no `ETCD_*` variable.
pub fn bare(program: impl AsRef<Path>) -> Command {
    let mut command = Command::new(program.as_ref());
    let path = std::env::var_os("PATH").unwrap_or_default();
    command.env_clear().env("PATH", path).stdin(Stdio::null());
    command
}

/// The standard output of a command that has to succeed.
#[track_caller]
pub fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A URL on 127.0.0.1 at which nobody listens.
pub fn free_url() -> String {
    format!("http://127.0.0.1:{}", free_port("127.0.0.1"))
}

/// A member's settings, its directory, and its process if it has one.
///
/// The public fields may be changed at any time, and apply from the next start on.
pub struct Member {
    pub engine: Engine,
    pub name: String,
    /// The URL that it listens on for clients, and advertises.
    pub client: String,
    /// The URL that it listens on for peers, and advertises.
    pub peer: String,
    /// The value of `--initial-cluster`. `None` if it founds a cluster alone.
    pub initial_cluster: Option<String>,
    /// The value of `--data-dir`. A relative path starts at [`Member::dir`].
    pub data_dir: PathBuf,
    /// Flags for every start. They replace settings of the same name.
    pub flags: Vec<String>,
    /// Environment variables for every start.
    pub env: Vec<(String, String)>,
    /// How long a start or an end may take. The default of a minute is for members with little data.
    pub patience: Duration,
    program: RefCell<PathBuf>,
    child: RefCell<Option<Child>>,
    /// The length of the log file at the latest start, in bytes.
    log_start: Cell<usize>,
    dir: TempDir,
}

impl Member {
    /// A member on free ports of 127.0.0.1 that founds a cluster alone. It does not run yet.
    pub fn new(engine: Engine, name: &str) -> Member {
        Member {
            engine,
            name: name.to_owned(),
            client: free_url(),
            peer: free_url(),
            initial_cluster: None,
            data_dir: "data".into(),
            flags: Vec::new(),
            env: Vec::new(),
            patience: Duration::from_mins(1),
            program: RefCell::new(engine.program().into()),
            child: RefCell::new(None),
            log_start: Cell::new(0),
            dir: TempDir::new().expect("a directory"),
        }
    }

    /// As [`Member::new`], for tests of calls and not for measuring: an etcd, which waits for an
    /// election before it serves, holds that soon.
    pub fn tuned(engine: Engine, name: &str) -> Member {
        let member = Member::new(engine, name);
        match engine {
            Engine::Embedded => member,
            Engine::Etcd => {
                member.with_flags(&["--heartbeat-interval=20", "--election-timeout=200"])
            }
        }
    }

    /// A [`Member::tuned`] that serves.
    pub async fn started(engine: Engine) -> Member {
        let member = Member::tuned(engine, "only");
        member.start(&[]).wait_ready().await;
        member
    }

    /// Uses etcd's standard ports on an address that the caller has claimed.
    pub fn on_host(mut self, host: &str) -> Member {
        (self.client, self.peer) = (format!("http://{host}:2379"), format!("http://{host}:2380"));
        self
    }

    /// Has its directory below `parent`. The default, `TMPDIR`, may not be on a real disk.
    pub fn below(mut self, parent: &Path) -> Member {
        self.dir = TempDir::with_prefix_in(format!("{}-", self.name), parent).expect("a directory");
        self
    }

    pub fn with_flags(mut self, flags: &[&str]) -> Member {
        self.flags.extend(flags.iter().map(ToString::to_string));
        self
    }

    pub fn with_env(mut self, variable: &str, value: &str) -> Member {
        self.env.push((variable.to_owned(), value.to_owned()));
        self
    }

    /// Runs another binary of its engine from the next start on.
    pub fn use_program(&self, program: impl Into<PathBuf>) {
        self.program.replace(program.into());
    }

    /// Its working directory, which holds its log and by default its data.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The absolute path of its data directory.
    pub fn data(&self) -> PathBuf {
        self.dir().join(&self.data_dir)
    }

    /// Leaves its directory in place when it is dropped.
    pub fn keep_dir(&mut self) {
        self.dir.disable_cleanup(true);
        eprintln!("kept: {}", self.dir().display());
    }

    /// Its entry in an initial cluster.
    pub fn named_peer(&self) -> String {
        format!("{}={}", self.name, self.peer)
    }

    /// Makes its initial cluster that of `other` and itself, as `member add` prints it.
    pub fn joining(mut self, other: &Member) -> Member {
        self.initial_cluster = Some(format!("{},{}", other.initial_peers(), self.named_peer()));
        self
    }

    fn initial_peers(&self) -> String {
        self.initial_cluster.clone().unwrap_or_else(|| self.named_peer())
    }

    /// The names and values of the flags that say which member it is (the first four), and where
    /// it listens.
    pub fn settings(&self) -> [(&'static str, String); 7] {
        [
            ("name", self.name.clone()),
            ("data-dir", self.data_dir.display().to_string()),
            ("initial-cluster", self.initial_peers()),
            ("initial-advertise-peer-urls", self.peer.clone()),
            ("listen-peer-urls", self.peer.clone()),
            ("listen-client-urls", self.client.clone()),
            ("advertise-client-urls", self.client.clone()),
        ]
    }

    /// Its settings as etcd's environment variables.
    pub fn variables(&self) -> [(String, String); 7] {
        let variable = |flag: &str| format!("ETCD_{}", flag.to_uppercase().replace('-', "_"));
        self.settings().map(|(flag, value)| (variable(flag), value))
    }

    /// The command that runs its program with its `env`, without any flags.
    pub fn command(&self) -> Command {
        let mut command = bare(&*self.program.borrow());
        command.args((self.engine == Engine::Embedded).then_some("node"));
        command.envs(self.env.iter().cloned());
        command
    }

    /// Makes its data directory from a snapshot file, with the tool of its engine. Unless a flag raises it,
    /// the revision stays that of the file with both tools.
    pub fn restore(&self, file: &Path, flags: &[&str]) -> Output {
        let mut command = self.restore_command(file);
        let has_bump = flags.iter().any(|flag| flag.starts_with("--bump-revision"));
        if self.engine == Engine::Embedded && !has_bump {
            command.arg("--bump-revision=0");
        }
        command.args(flags).output().unwrap()
    }

    /// The command that restores a snapshot file as this member, with the defaults of its tool.
    pub fn restore_command(&self, file: &Path) -> Command {
        let mut command = self.engine.file_tool();
        command.current_dir(self.dir()).args(["snapshot", "restore"]).arg(file);
        command.args(self.settings()[..4].iter().map(|(flag, value)| format!("--{flag}={value}")));
        command
    }

    /// Runs the tool of an engine in its directory, with it as the endpoint. That has to succeed.
    #[track_caller]
    pub fn run(&self, tool: Engine, args: &[&str]) -> String {
        let mut command = tool.tool();
        command.env("ETCDCTL_ENDPOINTS", &self.client).env("ETCDCTL_DIAL_TIMEOUT", "20s");
        succeeded(command.current_dir(self.dir()).args(args).output().unwrap())
    }

    /// Starts it, with these flags after its own, and does not wait.
    #[track_caller]
    pub fn start(&self, flags: &[&str]) -> &Member {
        let settings = self.settings().map(|(flag, value)| format!("--{flag}={value}"));
        self.spawn(self.command().args(settings).args(&self.flags).args(flags))
    }

    /// Starts any command as this member, by default in its directory. Panics if it runs already.
    #[track_caller]
    pub fn spawn(&self, command: &mut Command) -> &Member {
        assert!(self.has_ended(), "{} runs already", self.name);
        let log = File::options().create(true).append(true).open(self.log_path()).expect("a log");
        self.log_start.set(log.metadata().expect("a log").len().try_into().expect("a length"));
        if command.get_current_dir().is_none() {
            command.current_dir(self.dir());
        }
        choose_client_threads(command);
        let child = command.stdout(log.try_clone().expect("a log")).stderr(log).spawn();
        self.child.replace(Some(child.unwrap_or_else(|error| panic!("{command:?}: {error}"))));
        self
    }

    /// Whether it was started, and has not been killed or waited for since.
    pub fn is_started(&self) -> bool {
        self.child.borrow().is_some()
    }

    /// Whether it has no living process.
    pub fn has_ended(&self) -> bool {
        !self.is_started() || self.exit_status().is_some()
    }

    /// How its process has ended by itself; `None` while it runs.
    #[track_caller]
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.child.borrow_mut().as_mut().expect("it was started").try_wait().expect("a child")
    }

    /// Panics, with the end of its log, if it has ended by itself.
    #[track_caller]
    pub fn assert_alive(&self) {
        let status = self.exit_status();
        assert!(status.is_none(), "{} has ended, {status:?}:\n{}", self.name, self.log_tail());
    }

    #[track_caller]
    pub fn pid(&self) -> u32 {
        self.child.borrow().as_ref().expect("it was started").id()
    }

    /// Its living process, for the figures in `/proc`.
    #[track_caller]
    pub fn process(&self) -> Process {
        Process::of(self.pid().cast_signed()).expect("it runs")
    }

    #[track_caller]
    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(self.child.borrow().as_ref().expect("it was started"));
        kill_process(pid, signal).expect("it runs");
    }

    /// Ends its process, if it has one, with `kill -9`, and waits until that is gone.
    pub fn kill(&self) {
        if let Some(mut child) = self.child.take() {
            // Both fail only for a process that is gone already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Asks `quorate node` to stop, and panics unless it ends cleanly.
    #[track_caller]
    pub fn stop(&self) {
        self.signal(Signal::TERM);
        self.ended().is(ExitKind::Clean);
    }

    /// Waits until its process has ended by itself.
    #[track_caller]
    pub fn wait(&self) -> ExitStatus {
        let what = format!("{} to end", self.name);
        let status =
            eventually(&what, self.patience, || self.exit_status().ok_or_else(|| self.log_tail()));
        self.child.take();
        status
    }

    /// Waits until `quorate node` has ended by itself, with its JSON line.
    #[track_caller]
    pub fn ended(&self) -> Ended {
        let status = self.wait();
        let printed = self.log();
        let exit = printed.lines().rev().find_map(|line| serde_json::from_str(line).ok());
        let exit = exit.unwrap_or_else(|| panic!("no JSON line, {status}:\n{printed}"));
        Ended { code: status.code().unwrap_or(-1), exit, printed }
    }

    /// The file with its standard output and error, of all starts.
    pub fn log_path(&self) -> PathBuf {
        self.dir().join("output")
    }

    /// What it has printed since its latest start.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes[self.log_start.get()..]).into_owned()
    }

    /// The end of [`Member::log`], for the message of a failure.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// A connection in plain text, on the caller's runtime. It is made when it is first used.
    pub fn channel(&self) -> Channel {
        Endpoint::from_shared(self.client.clone()).expect("a URL").connect_lazy()
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    /// Waits until it answers a quorum read. Panics if it ends before.
    pub async fn wait_ready(&self) {
        let (begun, read) = (now(), RangeRequest { key: "k".into(), ..RangeRequest::default() });
        loop {
            self.assert_alive();
            let answer = timeout(READ_TIMEOUT, self.kv().range(read.clone())).await;
            if matches!(answer, Ok(Ok(_))) {
                return;
            }
            assert!(
                begun.elapsed() < self.patience,
                "{}: {answer:?}\n{}",
                self.name,
                self.log_tail()
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits, for a minute at most, until something holds. Its process may end meanwhile.
    pub async fn wait_until(&self, is_done: impl AsyncFn() -> bool) {
        let polling = async {
            while !is_done().await {
                sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(timeout(Duration::from_mins(1), polling).await.is_ok(), "{}", self.log());
    }

    /// As [`Member::wait_ready`], for callers that have no runtime.
    pub fn serves(&self) {
        wire::block_on(self.wait_ready());
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if keeps_directories() {
            self.keep_dir();
        }
    }
}

/// Gives each of these members all of them as its initial cluster.
pub fn found_together(members: &mut [Member]) {
    let all = members.iter().map(Member::named_peer).collect::<Vec<_>>().join(",");
    for member in members {
        member.initial_cluster = Some(all.clone());
    }
}

/// How `quorate node` has ended.
#[derive(Debug)]
pub struct Ended {
    /// Its exit code, or -1 if a signal has ended it.
    pub code: i32,
    /// The last line of JSON that it has printed.
    pub exit: Value,
    /// All that it has printed since its latest start.
    pub printed: String,
}

impl Ended {
    /// Panics unless both the exit code and the JSON line give this reason.
    #[track_caller]
    pub fn is(&self, kind: ExitKind) -> &Ended {
        assert_eq!(self.exit["exit"], kind.to_string(), "{}", self.printed);
        assert_eq!(self.code, i32::from(kind.code()), "{}", self.printed);
        self
    }

    /// Panics unless the detail of the JSON line contains this text.
    #[track_caller]
    pub fn says(&self, text: impl AsRef<str>) -> &Ended {
        let (detail, text) = (self.exit["detail"].as_str().unwrap_or_default(), text.as_ref());
        assert!(detail.contains(text), "{text:?} is not in {detail:?}");
        self
    }
}
