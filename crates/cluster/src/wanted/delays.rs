//! The delays of the planner and of the agents that no field of the spec sets.

use serde::{Deserialize, Serialize};

/// How long the planner and the agents wait, in milliseconds. Only tests of real clusters change
/// these, so that they do not wait a real minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
    /// The pause of `quorate up` after a turn that had nothing to do.
    pub idle_pause_ms: u64,
    /// How long after the beginning of an observation the agent of a host may act on it. The lead
    /// agent's quiet time follows from this and the next one, so all hosts need the same (safety 30).
    pub max_observation_age_ms: u64,
    /// How long the lead agent's permit for a restart is valid.
    pub permit_validity_ms: u64,
    /// How long the leader may be without a working agent before another node takes the leadership.
    /// A restart of the agent takes less.
    pub unattended_leader_ms: u64,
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
            idle_pause_ms: 1_000,
            max_observation_age_ms: 1_500,
            permit_validity_ms: 2_000,
            unattended_leader_ms: 10_000,
        }
    }
}
