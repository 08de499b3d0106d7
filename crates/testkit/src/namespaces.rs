//! Runs a test once more in namespaces of its own, so that its mounts, addresses and packet filters
//! are nobody else's. That takes root.

use std::io::{Read, Seek};
use std::process::{Command, Stdio};

/// The arguments of `unshare` for a machine of its own. Its command is the first process of a PID
/// namespace. However that ends, the kernel ends all others, and their mounts and devices go too.
pub const MACHINE: &[&str] = &["--net", "--mount", "--pid", "--mount-proc"];

/// The start of a command line that runs in these new namespaces, and ends with the calling thread.
pub fn unshare(namespaces: &[&str]) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--fork", "--kill-child"]).args(namespaces);
    command.stdin(Stdio::null());
    command
}

/// Whether this script succeeds in these new namespaces.
pub fn can_run(namespaces: &[&str], script: &str) -> bool {
    unshare(namespaces).args(["sh", "-ec", script]).output().is_ok_and(|it| it.status.success())
}

/// The command that runs one test of this program in these new namespaces.
pub fn test_in(namespaces: &[&str], test: &str) -> Command {
    let mut command = unshare(namespaces);
    command.arg(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", test, "--include-ignored", "--nocapture", "--quiet"]);
    command
}

/// Runs a command of [`test_in`], and returns what the test has printed. Panics with that unless
/// the test has run and passed.
#[track_caller]
pub fn printed_by(test: &mut Command) -> String {
    let (mut log, mut bytes) = (tempfile::tempfile().unwrap(), Vec::new());
    test.stdout(log.try_clone().unwrap()).stderr(log.try_clone().unwrap());
    let status = test.status().expect("setpriv runs");
    log.rewind().and_then(|()| log.read_to_end(&mut bytes)).unwrap();
    let printed = String::from_utf8_lossy(&bytes);
    assert!(status.success() && printed.contains(" 1 passed;"), "it has failed:\n{printed}");
    let is_of_harness = |line: &str| {
        matches!(line.trim(), "" | "." | "running 1 test") || line.starts_with("test ")
    };
    printed.split_inclusive('\n').filter(|line| !is_of_harness(line)).collect()
}

/// Panics unless this process is the first of a new [`MACHINE`]. A test asks before it mounts or
/// takes addresses, because only a variable has told it where it is.
#[track_caller]
pub fn assert_on_own_machine() {
    let is_own = std::process::id() == 1 && shell("ip -o address").is_empty();
    assert!(is_own, "a variable of the process inside is set outside of the namespaces");
}

/// Runs a script that has to succeed, and returns its output.
#[track_caller]
pub fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("there is a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
