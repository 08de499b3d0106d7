//! A member of either engine that can be restored from a snapshot, stopped and started again.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Output};
use std::time::Duration;

use quorate_io::proto::etcdserverpb::RangeRequest;
use quorate_io::proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::lone_etcd::urls;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::differential::watches::PATIENCE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    Quorate,
    Etcd,
}

impl Engine {
    /// The program that calls a running member.
    pub fn tool(self) -> Command {
        let mut command = Command::new(match self {
            Engine::Quorate => program("QUORATE", env!("CARGO_BIN_EXE_quorate")),
            Engine::Etcd => "etcdctl".to_owned(),
        });
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
        // A small machine would otherwise never serve these calls from several threads.
        command.env("QUORATE_CLIENT_THREADS", "2");
        command
    }

    /// The program that checks and restores snapshot files, which since etcd 3.5 is etcdutl.
    pub fn file_tool(self) -> Command {
        match (self, std::env::var_os("ETCDUTL")) {
            (Engine::Etcd, Some(etcdutl)) => Command::new(etcdutl),
            _ => self.tool(),
        }
    }
}

fn program(variable: &str, default: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| default.to_owned())
}

pub struct Member {
    engine: Engine,
    name: &'static str,
    pub client_url: String,
    pub peer_url: String,
    pub initial_cluster: String,
    pub dir: TempDir,
    process: Option<Child>,
}

impl Member {
    /// The only member of its initial cluster. It does not run yet.
    pub fn new(engine: Engine, name: &'static str) -> Member {
        let [client_url, peer_url] = urls();
        let (initial_cluster, dir) = (format!("{name}={peer_url}"), TempDir::new().unwrap());
        Member { engine, name, client_url, peer_url, initial_cluster, dir, process: None }
    }

    pub async fn started(engine: Engine) -> Member {
        let mut member = Member::new(engine, "only");
        member.start(&[]).wait_ready().await;
        member
    }

    fn add_identity(&self, command: &mut Command) {
        command.current_dir(&self.dir).args(["--name", self.name, "--data-dir", "data"]);
        command.args(["--initial-cluster", &self.initial_cluster]);
        command.args(["--initial-advertise-peer-urls", &self.peer_url]);
    }

    pub fn restore(&self, file: &Path, flags: &[&str]) -> Output {
        let mut command = self.engine.file_tool();
        self.add_identity(command.args(["snapshot", "restore"]).arg(file).args(flags));
        command.output().unwrap()
    }

    pub fn start(&mut self, flags: &[&str]) -> &mut Member {
        let mut command = Command::new(program("ETCD", "etcd"));
        if self.engine == Engine::Quorate {
            command = Engine::Quorate.tool();
            command.arg("node");
        } else {
            // A single etcd waits for an election timeout before it serves.
            command.env_clear().args(["--heartbeat-interval=20", "--election-timeout=200"]);
        }
        self.add_identity(&mut command);
        command.args(["--listen-peer-urls", &self.peer_url]);
        command.args(["--listen-client-urls", &self.client_url]);
        command.args(["--advertise-client-urls", &self.client_url]).args(flags);
        let log = File::create(self.dir.path().join("stderr")).unwrap();
        self.process = Some(command.stderr(log).spawn().unwrap());
        self
    }

    pub async fn wait_ready(&self) {
        let any = RangeRequest { key: "k".into(), ..RangeRequest::default() };
        self.wait_until(async || self.kv().range(any.clone()).await.is_ok()).await;
    }

    pub async fn wait_until(&self, is_done: impl AsyncFn() -> bool) {
        let polling = async {
            while !is_done().await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(tokio::time::timeout(PATIENCE, polling).await.is_ok(), "{}", self.log());
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("stderr")).unwrap()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(self.process.as_ref().expect("it runs")), signal).unwrap();
    }

    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    pub fn channel(&self) -> Channel {
        Endpoint::from_shared(self.client_url.clone()).unwrap().connect_lazy()
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel())
    }

    /// Runs `etcdctl` or `quorate` with this member as its endpoint, in the member's directory.
    #[track_caller]
    pub fn run(&self, tool: Engine, args: &[&str]) -> String {
        let mut command = tool.tool();
        command.env("ETCDCTL_ENDPOINTS", &self.client_url).env("ETCDCTL_DIAL_TIMEOUT", "20s");
        succeeded(command.current_dir(&self.dir).args(args).output().unwrap())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The standard output of a command that has to succeed.
#[track_caller]
pub fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}
