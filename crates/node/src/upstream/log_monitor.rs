//! Follows the log of a running upstream etcd until it serves clients.
//!
//! If the peers of an etcd refuse its connections, it goes on running but never becomes ready, and
//! only its log says why.

use quorate_home::LogFile;

use super::messages::{CLUSTER_ID_MISMATCH, OWN_PROPOSAL_REFUSED, SERVING_MESSAGES};

/// How many bytes of the log are read at a time.
const MAX_READ_BYTES: u64 = 1 << 20;
/// Refusals by peers are reported as a problem when there are at least this many. A single one may
/// be a passing error.
const MIN_REFUSALS: u32 = 2;

/// What the log of a running etcd has told so far.
#[derive(Debug)]
pub struct LogMonitor {
    position: u64,
    serves: bool,
    refusals: u32,
    needs_log_entry: bool,
}

impl LogMonitor {
    /// A monitor that reads the log from this position on.
    pub fn new(from: u64) -> Self {
        LogMonitor { position: from, serves: false, refusals: 0, needs_log_entry: false }
    }

    /// Reads what was logged since the last call. Returns what prevents etcd from serving, if its
    /// peers refuse it.
    pub fn check_for_complaint(&mut self, log: &LogFile) -> Option<&'static str> {
        self.needs_log_entry = false;
        if !self.serves {
            // If the log cannot be read now, the next call reads these lines.
            let lines = log.read_lines(&mut self.position, MAX_READ_BYTES).unwrap_or_default();
            let lines = String::from_utf8_lossy(&lines);
            self.serves = SERVING_MESSAGES.iter().any(|text| lines.contains(text));
            let refusals = lines.lines().filter(|line| line.contains(CLUSTER_ID_MISMATCH)).count();
            self.refusals =
                self.refusals.saturating_add(u32::try_from(refusals).unwrap_or(u32::MAX));
            let has_all = |line: &str| OWN_PROPOSAL_REFUSED.iter().all(|text| line.contains(text));
            self.needs_log_entry = !self.serves && lines.lines().any(has_all);
        }
        let complains = !self.serves && self.refusals >= MIN_REFUSALS;
        complains.then_some("its peers refuse it: they belong to another cluster")
    }

    /// Whether etcd has logged that it serves clients.
    pub fn serves(&self) -> bool {
        self.serves
    }

    /// Whether the lines that the last check has read say that etcd refused its own proposal. It
    /// can only go on when the cluster commits a new log entry.
    pub fn needs_log_entry(&self) -> bool {
        self.needs_log_entry
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use quorate_home::NodeHome;

    use super::*;

    #[test]
    fn repeated_refusals_by_peers_are_reported_until_the_engine_serves() {
        let root = tempfile::tempdir().unwrap();
        let home = NodeHome::new(root.path());
        let mut log = File::create(home.log_path()).unwrap();
        let read = LogFile::new(home.log_path());
        let mut monitor = LogMonitor::new(0);
        let refusal = b"{\"msg\":\"request cluster ID mismatch\"}\n";
        log.write_all(refusal).unwrap();
        assert_eq!(monitor.check_for_complaint(&read), None);
        // An incomplete line is read once it is complete.
        log.write_all(&refusal[..20]).unwrap();
        assert_eq!(monitor.check_for_complaint(&read), None);
        log.write_all(&refusal[20..]).unwrap();
        assert!(monitor.check_for_complaint(&read).is_some());
        // The only message in JSON lines with which etcd 3.4.23 says that it serves.
        log.write_all(b"{\"msg\":\"published local member to cluster through raft\"}\n").unwrap();
        assert_eq!(monitor.check_for_complaint(&read), None);
        assert!(monitor.serves());
    }

    #[test]
    fn an_engine_that_refuses_its_own_proposal_needs_an_entry_until_it_serves() {
        let root = tempfile::tempdir().unwrap();
        let home = NodeHome::new(root.path());
        let mut log = File::create(home.log_path()).unwrap();
        let read = LogFile::new(home.log_path());
        let mut monitor = LogMonitor::new(0);
        let mut needs_log_entry_after = |error: &str, ends: &str| {
            let msg = "failed to publish local member to cluster through raft";
            let line = format!("{{\"msg\":\"{msg}\",\"error\":\"etcdserver: {error}\"}}\n{ends}");
            log.write_all(line.as_bytes()).unwrap();
            assert_eq!(monitor.check_for_complaint(&read), None);
            monitor.needs_log_entry()
        };
        assert!(!needs_log_entry_after("request timed out", ""));
        assert!(
            needs_log_entry_after("too many requests", "")
                && needs_log_entry_after("too many requests", "")
        );
        assert!(!needs_log_entry_after("request timed out", ""), "it has not been refused again");
        assert!(!needs_log_entry_after("too many requests", "ready to serve client requests\n"));
        assert!(
            !needs_log_entry_after("too many requests", ""),
            "the log is not read once etcd serves"
        );
    }
}
