//! Runs `quorate bench` against a member, and reads its report.

use std::process::{Child, Command, Stdio};

use quorate_testkit::process::{Process, Signal};
use quorate_testkit::quorate_binary;

/// A running `quorate bench`.
pub(crate) struct Load(Child);

impl Load {
    /// Starts a load on the member with this client URL. Spaces separate the arguments.
    pub(crate) fn start(url: &str, arguments: &str) -> Load {
        let child = Command::new(quorate_binary())
            .arg("bench")
            .args(arguments.split_whitespace())
            .args(["--endpoints", url, "-o", "json"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        Load(child.expect("the program under test can be started"))
    }

    /// Runs a load to its end.
    pub(crate) fn run(url: &str, arguments: &str) -> Report {
        Load::start(url, arguments).wait()
    }

    /// Writes this many different keys below `bench/`, with values of 256 B.
    pub(crate) fn fill(url: &str, keys: u64) {
        Load::run(
            url,
            &format!("put --sequential --clients 100 --total {keys} --key-space {keys}"),
        );
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.0.try_wait().expect("a child can be waited for").is_none()
    }

    /// Ends the load early, and returns the report on the operations until then.
    pub(crate) fn stop(self) -> Report {
        let process = i32::try_from(self.0.id()).ok().and_then(Process::of);
        process.expect("a load runs until it is stopped").signal(Signal::INT);
        self.wait()
    }

    /// Panics if any operation failed, because the results cannot be compared then.
    pub(crate) fn wait(self) -> Report {
        let output = self.0.wait_with_output().expect("a child can be waited for");
        assert!(output.status.success(), "a load failed: {output:?}");
        Report(serde_json::from_slice(&output.stdout).expect("a report"))
    }
}

/// What `quorate bench -o json` prints.
pub(crate) struct Report(serde_json::Value);

impl Report {
    /// The number at a JSON pointer, such as `/operations`.
    pub(crate) fn number(&self, pointer: &str) -> f64 {
        let number = self.0.pointer(pointer).and_then(serde_json::Value::as_f64);
        number.unwrap_or_else(|| panic!("{pointer} is not in {:#}", self.0))
    }

    /// Operations per second.
    pub(crate) fn rate(&self) -> f64 {
        self.number("/opsPerSecond")
    }

    /// The latency at a percentile, such as `p99` or `max`.
    pub(crate) fn latency_ms(&self, percentile: &str) -> f64 {
        self.number(&format!("/latencyMs/{percentile}"))
    }
}
