//! Asks systemd about units, and has it start the agent.

use std::path::Path;
use std::time::Duration;

use quorate_io::clock::Clock;

use super::renewal;
use crate::home::ClusterHome;
use crate::systemd::{is_booted, read_property, systemctl};
use crate::{BadInput, RunError};

const AGENT_UNIT: &str = "quorate.service";
/// How long a new agent may take to report. Its first turn may wait for hosts that do not answer.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks that systemd can start the agent.
///
/// # Errors
///
/// systemd does not run, or somebody has masked the agent's unit.
pub fn check_systemd() -> Result<(), BadInput> {
    let problem = if !is_booted() {
        "systemd does not run on this machine; have its init system run `quorate up -f FILE`"
    } else if read_property(AGENT_UNIT, "LoadState").is_some_and(|state| state == "masked") {
        "quorate.service is masked; allow it with `systemctl unmask quorate`"
    } else {
        return Ok(());
    };
    Err(BadInput(problem.to_owned()))
}

/// Whether systemd starts this unit at the next boot.
pub fn is_enabled(unit: &str) -> bool {
    read_property(unit, "UnitFileState").is_some_and(|state| state == "enabled")
}

/// The pid of the agent that systemd runs; `None` if it runs none.
pub fn agent_pid() -> Option<u32> {
    read_property(AGENT_UNIT, "MainPID")?.parse().ok().filter(|pid| *pid != 0)
}

/// Enables the unit, starts or restarts it, and waits until the new agent manages `home`. systemd
/// itself reports success as soon as the program was executed, even if that ends at once.
///
/// # Errors
///
/// systemd refuses a request, `up.json` cannot be read, or the agent ends or does not report in time.
pub fn restart_agent(home: &ClusterHome) -> Result<(), RunError> {
    systemctl(&["daemon-reload"])?;
    // `enable` would keep a link to the unit in /etc after the package's has taken its place.
    systemctl(&["reenable", AGENT_UNIT])?;
    if Path::new(renewal::TIMER_FILE).exists() {
        systemctl(&["enable", "--now", renewal::TIMER])?;
    }
    systemctl(&["restart", AGENT_UNIT])?;

    let deadline = Clock.monotonic().plus(START_TIMEOUT);
    while let Some(pid) = agent_pid()
        && Clock.monotonic() < deadline
    {
        if home.read_up_state()?.is_some_and(|state| state.process.pid == pid) {
            return Ok(());
        }
        std::thread::sleep(START_POLL_INTERVAL);
    }

    let what = "the agent is installed, but has not started; `journalctl -u quorate` says why";
    Err(RunError::Other(what.into()))
}
