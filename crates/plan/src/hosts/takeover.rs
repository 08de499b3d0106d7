//! Decides who takes the leadership from a node whose agent does not work, because only the agent beside
//! the leader changes the member list (safety 26).

use quorate_cluster::{MemberId, quorum};

/// An agent that has completed no observation for this long hangs, or fails in each turn.
const STALLED_AGENT_MS: u64 = 10_000;

/// What the page of an agent shows of its work.
#[derive(Clone, Copy, Debug)]
pub struct AgentState {
    /// How long ago it has last observed the cluster.
    pub observation_age_ms: u64,
    /// Whether no other agent shows a newer spec.
    pub has_newest_spec: bool,
    /// The number of voters whose pages it reads.
    pub voters_read: usize,
    /// Whether it reports that the present leader has no working agent.
    pub misses_lead_agent: bool,
}

impl AgentState {
    /// Whether the agent could do the work of the lead agent.
    pub fn can_lead(self, voters: usize) -> bool {
        self.observation_age_ms <= STALLED_AGENT_MS
            && self.has_newest_spec
            && self.voters_read >= voters.div_ceil(2)
    }
}

/// The first of the voting `followers` that can take over, if as many agents as a quorum has voters miss
/// the lead agent. With fewer `reports`, these may be the ones that are cut off, and the leadership would
/// move back and forth.
pub fn choose_new_leader(
    mut followers: impl Iterator<Item = (MemberId, AgentState)>,
    voters: usize,
    reports: usize,
) -> Option<MemberId> {
    let (member, _) = followers.find(|(_, it)| it.misses_lead_agent && it.can_lead(voters))?;
    (reports >= quorum(voters)).then_some(member)
}
