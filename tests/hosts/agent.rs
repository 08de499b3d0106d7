//! Quorate on a host: its cluster file, agent and node, and what they report.

use std::error::Error;
use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_testkit::client_threads::choose_client_threads;
use quorate_testkit::process::{Process, Ran, Signal};
use quorate_testkit::spec::write_whole;
use serde_json::Value;

use crate::host::Host;
use crate::lab::{require, wait_for};
use crate::turns::METRICS_PORT;

/// Stands in for systemd, and restarts an agent that fails. Only the first agent aborts.
const SERVICE: &str = r#"while :; do
        "$@"; code=$?
        echo "service: the agent has ended with $code"
        [ $code = 0 ] || [ -n "$ONCE" ] && exit
        unset QUORATE_TEST_ABORT
        sleep 0.5
    done"#;

/// The variable that names the step at which an agent kills itself.
pub(crate) const ABORT: &str = "QUORATE_TEST_ABORT";
/// With this variable, the service does not restart its agent.
pub(crate) const ONCE: (&str, &str) = ("ONCE", "yes");
/// What the service prints when its agent was killed.
pub(crate) const KILLED: &str = "the agent has ended with 137";

/// What `quorate status -o json` has answered.
pub(crate) struct Status {
    pub(crate) code: Option<i32>,
    pub(crate) json: Value,
}

impl Status {
    /// The row of a node in the table of hosts, or null.
    pub(crate) fn host(&self, node: &str) -> &Value {
        let mut rows = self.json["hosts"].as_array().into_iter().flatten();
        rows.find(|row| row["node"] == node).unwrap_or(&Value::Null)
    }

    /// The problem with this reason that is about a node, or null.
    pub(crate) fn problem(&self, reason: &str, node: &str) -> &Value {
        let mut problems = self.json["problems"].as_array().into_iter().flatten();
        problems.find(|it| it["reason"] == reason && it["node"] == node).unwrap_or(&Value::Null)
    }

    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.json.to_string().contains(text)
    }
}

fn connect(address: &str, port: u16) -> std::io::Result<TcpStream> {
    let address = SocketAddr::new(address.parse().unwrap(), port);
    TcpStream::connect_timeout(&address, Duration::from_secs(3))
}

/// The body of a page that is served in plain text.
pub(crate) fn http_get(address: &str, port: u16, path: &str) -> Result<String, Box<dyn Error>> {
    let mut stream = connect(address, port)?;
    stream.set_read_timeout(Some(Duration::from_secs(3)))?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;

    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").ok_or("no body")?;
    Ok(body.to_owned())
}

impl Host {
    pub(crate) fn write_file(&self, text: &str) {
        write_whole(&self.disk().join("etc/cluster.yaml"), text);
    }

    /// Turns the host on and starts its agent.
    pub(crate) fn boot(&self) {
        self.power_on();
        self.start_agent(&[]);
    }

    /// Boots the host with nothing on its disk but this cluster file.
    pub(crate) fn install(&self, text: &str) {
        self.wipe();
        self.write_file(text);
        self.boot();
    }

    /// Has the agents that start from now on run their node as this user.
    pub(crate) fn set_member_user(&self, user: &str) {
        self.variables.borrow_mut().push(("QUORATE_MEMBER_USER", user.into()));
    }

    pub(crate) fn start_agent(&self, variables: &[(&str, &str)]) {
        let log = OpenOptions::new().create(true).append(true).open(self.path("agent.log"));
        let mut log = log.unwrap();
        writeln!(log, "service: starting {variables:?}").unwrap();
        let mut command = self.enter();
        command.args(["setsid", "--fork", "sh", "-c", SERVICE, "service"]);
        command.arg(self.lab_dir.join("quorate")).args(["up", "-f"]);
        command.arg(self.lab_dir.join("etc/cluster.yaml")).args(&*self.up_arguments.borrow());
        command.env("QUORATE_METRICS_LISTEN", format!("0.0.0.0:{METRICS_PORT}"));
        command.envs(self.variables.borrow().clone()).envs(variables.iter().copied());
        choose_client_threads(&mut command);
        assert!(command.stdout(log.try_clone().unwrap()).stderr(log).status().unwrap().success());
    }

    /// Kills the agent, and the service so that it stays down.
    pub(crate) fn kill_agent(&self) {
        let find = || self.processes(|args| args.iter().any(|arg| arg == "up"));
        while let Some(process) = find().first() {
            process.kill_9();
        }
    }

    /// Stops the agent as `systemctl stop` does.
    pub(crate) fn stop_agent(&self) {
        let mark = self.printed().len();
        self.agent().signal(Signal::TERM);
        self.prints_after(mark, "the agent has ended with 0");
    }

    pub(crate) fn restart_agent(&self, variables: &[(&str, &str)]) {
        self.kill_agent();
        self.start_agent(variables);
    }

    fn find(&self, subcommand: &str) -> Option<Process> {
        self.processes(|args| args.get(1).is_some_and(|arg| arg == subcommand)).first().copied()
    }

    #[track_caller]
    pub(crate) fn agent(&self) -> Process {
        wait_for("an agent", || self.find("up").ok_or(format!("{} has none", self.name)))
    }

    /// Whether an agent runs, or its service is about to start one.
    pub(crate) fn has_agent(&self) -> bool {
        !self.processes(|args| args.iter().any(|arg| arg == "up")).is_empty()
    }

    /// The `quorate node` that runs here.
    pub(crate) fn node(&self) -> Option<Process> {
        self.find("node")
    }

    /// The process that serves: an upstream etcd or the node.
    pub(crate) fn engine(&self) -> Option<Process> {
        let upstream = self.processes(|args| args.first().is_some_and(|it| it.ends_with("etcd")));
        upstream.first().copied().or_else(|| self.node())
    }

    /// Sends a signal to the process that serves, if there is one.
    pub(crate) fn signal_engine(&self, signal: Signal) {
        if let Some(engine) = self.engine() {
            engine.signal(signal);
        }
    }

    /// Whether the node runs with this setting, such as `ETCD_SNAPSHOT_COUNT=500`.
    pub(crate) fn runs_with(&self, setting: &str) -> bool {
        let read = |node: Process| fs::read_to_string(format!("/proc/{}/environ", node.pid)).ok();
        self.node().and_then(read).is_some_and(|all| all.split('\0').any(|it| it == setting))
    }

    pub(crate) fn connect(&self, port: u16) -> std::io::Result<TcpStream> {
        connect(&self.address(), port)
    }

    /// The agent's page.
    pub(crate) fn page(&self) -> Result<Value, Box<dyn Error>> {
        Ok(serde_json::from_str(&http_get(&self.address(), 2378, "/host")?)?)
    }

    /// What all agents of this host have printed.
    pub(crate) fn printed(&self) -> String {
        fs::read_to_string(self.path("agent.log")).unwrap_or_default()
    }

    #[track_caller]
    pub(crate) fn prints(&self, text: &str) {
        self.prints_after(0, text);
    }

    /// Waits until the agent prints the text, after the first `mark` bytes of its log.
    #[track_caller]
    pub(crate) fn prints_after(&self, mark: usize, text: &str) {
        let what = format!("{} to print {text:?}", self.name);
        wait_for(&what, || require(self.printed()[mark..].contains(text), "it has not"));
    }

    /// The steps that have stopped a node or changed the members, after `mark` bytes of the log.
    pub(crate) fn steps_after(&self, mark: usize) -> Vec<String> {
        let verbs = ["stop ", "remove ", "add learner ", "promote "];
        let printed = self.printed();
        let lines = printed[mark..].lines().filter_map(|line| Some(line.split_once("  ")?.1));
        lines
            .filter(|line| verbs.iter().any(|verb| line.starts_with(verb)))
            .filter(|line| !line.contains(": not now, "))
            .map(str::to_owned)
            .collect()
    }

    pub(crate) fn quorate(&self, args: &[&str]) -> Ran {
        self.run(&self.lab_dir.join("quorate"), args)
    }

    /// Runs a command such as `apply` on a file with this text, which is not the host's own file.
    pub(crate) fn quorate_on(&self, command: &str, text: &str) -> Ran {
        write_whole(&self.disk().join("etc/other.yaml"), text);
        self.quorate(&[command, "-f", "other.yaml"])
    }

    /// Applies a cluster file, whatever the cluster loses by it. That has to succeed.
    #[track_caller]
    pub(crate) fn apply_with_losses(&self, text: &str) {
        write_whole(&self.disk().join("etc/other.yaml"), text);
        self.quorate(&["apply", "-y", "-f", "other.yaml"]).ok();
    }

    /// Waits until the status on this host passes the test.
    #[track_caller]
    pub(crate) fn reports(&self, what: &str, test: impl Fn(&Status) -> bool) -> Status {
        wait_for(&format!("{} to report {what}", self.name), || {
            let ran = self.quorate(&["status", "-o", "json"]);
            let json = serde_json::from_str(&ran.stdout).map_err(|_| ran.text())?;
            let status = Status { code: ran.code, json };
            if test(&status) { Ok(status) } else { Err(format!("{:?} {}", ran.code, status.json)) }
        })
    }
}
