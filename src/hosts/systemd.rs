//! Runs `systemctl`. All calls but `is_shutting_down` block the thread until systemd has answered.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::HostError;

/// How long systemd may take to say whether the machine is shutting down.
const SHUTDOWN_QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this machine was booted with systemd; see `sd_booted(3)`.
pub fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Whether systemd is shutting the machine down.
pub(super) async fn is_shutting_down() -> bool {
    let mut command = tokio::process::Command::new("systemctl");
    let output = command.arg("is-system-running").kill_on_drop(true).output();
    let output = tokio::time::timeout(SHUTDOWN_QUERY_TIMEOUT, output).await;
    output.is_ok_and(|it| it.is_ok_and(|it| it.stdout.trim_ascii() == b"stopping"))
}

/// A property of a unit, such as `MainPID`; `None` if systemd does not answer.
pub fn read_property(unit: &str, name: &str) -> Option<String> {
    systemctl(&["show", "--value", "--property", name, unit]).ok()
}

/// Runs `systemctl`, and returns what it has printed.
///
/// # Errors
///
/// [`HostError::Systemctl`].
pub fn systemctl(args: &[&str]) -> Result<String, HostError> {
    let fail = |reason| HostError::Systemctl { arguments: args.join(" "), reason };
    let output =
        Command::new("systemctl").args(args).output().map_err(|it| fail(it.to_string()))?;
    if !output.status.success() {
        return Err(fail(String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
