//! Identifies a process by its pid and start time, so that a later process with the same pid is not
//! mistaken for it.

use std::io;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};

/// A process, identified by its pid and its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessRef {
    /// The process ID. The system gives it to another process once this one is gone.
    pub pid: u32,
    /// When it started, in clock ticks since boot (field 22 of `/proc/PID/stat`).
    pub start: u64,
}

impl ProcessRef {
    /// This process.
    ///
    /// # Errors
    ///
    /// If `/proc` cannot be read.
    pub fn current() -> io::Result<Self> {
        Self::of(std::process::id())
    }

    /// The process that has this pid now.
    ///
    /// # Errors
    ///
    /// If there is no such process.
    pub fn of(pid: u32) -> io::Result<Self> {
        let (_, start) = read_stat(pid)?;
        Ok(ProcessRef { pid, start })
    }

    /// Whether it still runs. A zombie, which only waits for its parent to collect its exit status,
    /// does not.
    pub fn is_alive(&self) -> bool {
        self.state().is_some_and(|state| !matches!(state, 'Z' | 'X'))
    }

    /// Whether it was stopped by a signal (SIGSTOP), and so does nothing.
    pub fn is_frozen(&self) -> bool {
        self.state().is_some_and(|state| matches!(state, 'T' | 't'))
    }

    /// The real user ID of the process that has this pid; `None` if there is none.
    pub fn user_id(&self) -> Option<u32> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
        ids.split_whitespace().next()?.parse().ok()
    }

    /// Sends it a signal, unless it is gone.
    ///
    /// # Errors
    ///
    /// The system's error, such as a lack of permission. A process that is gone is no error.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let gone = rustix::io::Errno::SRCH;
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else {
            return Ok(());
        };

        // The process is opened before its start time is compared, so that the signal cannot reach
        // a process that gets the pid in between.
        let handle = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(error) if error == gone => return Ok(()),
            other => other?,
        };
        if !self.is_alive() {
            return Ok(());
        }

        match pidfd_send_signal(handle, signal) {
            Err(error) if error != gone => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// The state letter of `/proc/PID/stat`; `None` if this process is gone.
    fn state(&self) -> Option<char> {
        let (state, start) = read_stat(self.pid).ok()?;
        (start == self.start).then_some(state)
    }
}

/// The state letter and the start time of the process that has this pid.
fn read_stat(pid: u32) -> io::Result<(char, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let malformed = || io::Error::other(format!("/proc/{pid}/stat is malformed"));

    // The second field is the command's name in parentheses, which may contain anything. So the
    // fields are counted from its end.
    let (_, after_name) = text.rsplit_once(") ").ok_or_else(malformed)?;
    let mut fields = after_name.split(' ');
    let state = fields.next().and_then(|field| field.chars().next()).ok_or_else(malformed)?;
    let start = fields.nth(18).and_then(|field| field.parse().ok()).ok_or_else(malformed)?;
    Ok((state, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_distinguished_from_a_later_one_with_the_same_pid() {
        let me = ProcessRef::current().unwrap();
        assert!(me.is_alive() && !me.is_frozen());
        let other = ProcessRef { start: me.start + 1, ..me };
        assert!(!other.is_alive());
        // That process is gone, so the signal is sent to nobody.
        other.signal(Signal::KILL).unwrap();
    }
}
