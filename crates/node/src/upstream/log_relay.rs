//! Copies the log of an upstream etcd to standard error in a container, where `kubectl logs` and
//! log collectors look for it. etcd itself writes to a file, in which the reason of its exit is found.

use std::io::{Write, stderr};

use crate::home::LogFile;

/// How many bytes of the log are read at a time.
const MAX_READ_BYTES: u64 = 256 << 10;

/// How far the log has been copied.
pub(super) struct LogRelay {
    position: u64,
}

impl LogRelay {
    pub(super) fn new(position: u64) -> LogRelay {
        LogRelay { position }
    }

    /// Copies the lines that were logged since the last call, if this is the main process of a
    /// container. Elsewhere, standard error may be that very log.
    pub(super) fn copy_new_lines(&mut self, log: &LogFile) {
        if std::process::id() != 1 {
            return;
        }
        let end = log.end_position();
        while self.position < end
            && let Ok(lines) = log.read_lines(&mut self.position, MAX_READ_BYTES)
            && !lines.is_empty()
        {
            // The member has to serve even if nobody takes its log.
            let _ = stderr().write_all(&lines);
        }
    }
}
