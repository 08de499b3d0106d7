//! The delays of the planner that no field of the spec sets.

use serde::Deserialize;

/// How long the planner waits before it concludes something, in milliseconds. Only tests of real
/// clusters change these, so that they do not wait a real minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Delays {
    /// How long after a failed start the node is started again, if the reason can pass without a
    /// person, such as an address in use.
    pub retry_ms: u64,
    /// The same if a person has to solve the problem first. If the person changes the node's
    /// configuration, it is started at once.
    pub long_retry_ms: u64,
    /// How long a canary may fail to start. The kubelet repeats a failed pull after ten seconds.
    pub canary_start_ms: u64,
    /// How long a member that belongs to no node may take to start before it is removed.
    pub foreign_member_start_ms: u64,
    /// How long nodes must have run before a lost quorum is reported. Until then, a data directory
    /// that was put back can still be noticed.
    pub loss_report_ms: u64,
    /// How long a founding that no longer matches the spec may take without progress before it is
    /// given up.
    pub outdated_founding_ms: u64,
    /// A voter that is unhealthy for less than this is expected back, as in a rolling restart.
    pub brief_absence_ms: u64,
}

impl Default for Delays {
    fn default() -> Delays {
        Delays {
            retry_ms: 5_000,
            long_retry_ms: 60_000,
            canary_start_ms: 15_000,
            foreign_member_start_ms: 60_000,
            loss_report_ms: 10_000,
            outdated_founding_ms: 10_000,
            brief_absence_ms: 60_000,
        }
    }
}
