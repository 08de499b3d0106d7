//! Copies the log of an upstream etcd to standard error in a container, where `kubectl logs` and
//! log collectors look for it. etcd itself writes to a file, in which the reason of its exit is found.

use std::io::{Write, stderr};

use quorate_home::LogFile;
use tokio::task::{JoinHandle, spawn_blocking};

/// How many bytes of the log are read at a time.
const MAX_READ_BYTES: u64 = 256 << 10;

/// How far the log has been copied.
pub(super) struct LogRelay {
    position: u64,
    /// Returns the position up to which it has copied.
    copying: Option<JoinHandle<u64>>,
}

impl LogRelay {
    pub(super) fn new(position: u64) -> LogRelay {
        LogRelay { position, copying: None }
    }

    /// Begins to copy the new lines, if this is the main process of a container. Elsewhere, standard
    /// error may be that very log. etcd has to be supervised even if nobody reads standard error,
    /// so this does not wait.
    pub(super) async fn copy_new_lines(&mut self, log: &LogFile) {
        if std::process::id() == 1 && self.copying.as_ref().is_none_or(JoinHandle::is_finished) {
            self.wait_for_copy().await;
            let (log, position) = (log.clone(), self.position);
            self.copying = Some(spawn_blocking(move || copy_from(&log, position)));
        }
    }

    /// Copies the last lines of an etcd that has ended.
    pub(super) async fn finish(mut self, log: &LogFile) {
        self.wait_for_copy().await;
        self.copy_new_lines(log).await;
        self.wait_for_copy().await;
    }

    async fn wait_for_copy(&mut self) {
        if let Some(copying) = self.copying.take() {
            self.position = copying.await.unwrap_or(self.position);
        }
    }
}

fn copy_from(log: &LogFile, mut position: u64) -> u64 {
    let end = log.end_position();
    while position < end
        && let Ok(lines) = log.read_lines(&mut position, MAX_READ_BYTES)
        && !lines.is_empty()
    {
        // There is no other place to report that standard error cannot be written.
        let _ = stderr().write_all(&lines);
    }
    position
}
