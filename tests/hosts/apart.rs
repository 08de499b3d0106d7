//! Runs a test once more in namespaces of its own, where its lab is built.
//!
//! The second process is the first of a PID namespace. However it ends, the kernel then ends all
//! processes of the lab, and its mounts and network devices go with them.

use std::env;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use quorate_testkit::home::Home;
use quorate_testkit::{skip_outside_ci, test_name};

use crate::lab::Lab;

/// The directory of the lab. It is set only for the process inside.
const LAB_VARIABLE: &str = "QUORATE_LAB_INSIDE";

/// The arguments of `unshare` for a lab, and for each of its hosts.
pub(crate) const NAMESPACES: [&str; 6] =
    ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Tells the story of the calling test in a lab. A test can call this only once.
pub(crate) fn in_lab(story: impl FnOnce(&Lab)) {
    if let Some(lab) = lab_of_this_process() {
        story(&lab);
    } else if is_possible() {
        print!("{}", run_apart(&test_name(), &[]));
    }
}

/// Builds the lab, if this process was started for one.
pub(crate) fn lab_of_this_process() -> Option<Lab> {
    let dir = PathBuf::from(env::var_os(LAB_VARIABLE)?);
    // The lab's addresses may be somebody's in the machine's own network.
    let is_apart = std::process::id() == 1 && shell("ip -o address").is_empty();
    assert!(is_apart, "{LAB_VARIABLE} is set outside of a lab");
    // The empty /run keeps the machine's systemd out of the agents' reach. The bridge has a fixed
    // hardware address because it would otherwise take that of a port, and lose it with the port.
    shell(
        "mount -t tmpfs lab /run
         ip link set lo up
         ip link add switch address 02:00:00:00:00:01 type bridge
         ip address add 192.168.2.1/24 dev switch
         ip link set switch up",
    );
    Some(Lab::new(dir))
}

/// Runs a test in a new lab, and returns what it printed. Panics with that if it fails.
pub(crate) fn run_apart(test: &str, variables: &[(&str, String)]) -> String {
    let home = Home::new();
    let log = home.dir().join("test.log");
    let output = File::create(&log).unwrap();
    let status = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "unshare"])
        .args(NAMESPACES)
        .arg(env::current_exe().unwrap())
        .args(["--exact", test, "--include-ignored", "--nocapture", "--quiet"])
        .env(LAB_VARIABLE, home.dir())
        .env("TMPDIR", home.dir())
        // A proxy of the machine cannot be reached from the lab.
        .envs([("NO_PROXY", "*"), ("no_proxy", "*")])
        .envs(variables.iter().cloned())
        .stdin(Stdio::null())
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .status()
        .expect("setpriv was just there");
    let printed = fs::read_to_string(log).unwrap();
    assert!(status.success() && printed.contains(" 1 passed;"), "the lab has failed:\n{printed}");
    let is_of_harness = |line: &str| {
        matches!(line.trim(), "" | "." | "running 1 test") || line.starts_with("test ")
    };
    printed.split_inclusive('\n').filter(|line| !is_of_harness(line)).collect()
}

/// Whether this machine can build a lab. If not, the calling test is reported as skipped.
pub(crate) fn is_possible() -> bool {
    static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
        let probe = "ip link add switch type bridge
                     ip link add port type veth peer name eth0
                     iptables -w -A INPUT -p tcp --dport 2378 -j DROP";
        let mut command = Command::new("setpriv");
        command.arg("unshare").args(NAMESPACES).args(["sh", "-ec", probe]);
        command.output().is_ok_and(|output| output.status.success())
    });
    if !*IS_POSSIBLE {
        skip_outside_ci("a lab needs root, namespaces and a kernel with a packet filter");
    }
    *IS_POSSIBLE
}

/// Runs a script that has to succeed, and returns its output.
#[track_caller]
pub(crate) fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("there is a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
