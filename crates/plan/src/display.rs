//! The texts of steps and their reasons, as `quorate up`, `quorate plan` and the operator show
//! them.

use std::fmt;

use super::obstacle::comma_separated;
use super::step::{RemoveReason, Step, StopReason, Upkeep, WaitReason};

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Found { nodes, .. } => {
                write!(f, "bootstrap the cluster with {}", comma_separated(nodes))
            }
            Step::Start { nodes } => {
                let names: Vec<_> = nodes.iter().map(|n| n.node.clone()).collect();
                write!(f, "start {} as existing", comma_separated(&names))?;
                let sets_aside = nodes.iter().any(|n| n.replaces.is_some());
                if sets_aside { f.write_str(", former data set aside") } else { Ok(()) }
            }
            Step::Stop { node, why, .. } => write!(f, "stop {node} ({why})"),
            Step::MoveLeader { from, to } => write!(f, "move the leadership from {from} to {to}"),
            Step::Remove { member, node: Some(node), why } => {
                write!(f, "remove {member} of {node} ({why})")
            }
            Step::Remove { member, node: None, why } => write!(f, "remove {member} ({why})"),
            Step::AddLearner { node, .. } => write!(f, "add learner for {node}"),
            Step::Promote { member, node } => write!(f, "promote {member} of {node}"),
            Step::UpdatePeerUrls { member, node, peer_urls } => {
                write!(f, "move {member} of {node} to {}", peer_urls.join(","))
            }
            Step::ForgetNode { node, .. } => write!(f, "forget {node}, its data set aside"),
            Step::Upkeep(Upkeep::Defragment { node, .. }) => write!(f, "defragment {node}"),
            Step::Upkeep(Upkeep::RaiseNoSpace) => f.write_str("raise the alarm NOSPACE"),
            Step::Upkeep(Upkeep::DisarmNoSpace) => f.write_str("disarm the alarm NOSPACE"),
            Step::Upkeep(Upkeep::DisarmCorrupt(id)) => {
                write!(f, "disarm the alarm CORRUPT of {id}")
            }
            Step::Wait { what, .. } => write!(f, "wait for {what}"),
            Step::Blocked { why } => write!(f, "blocked: {why}"),
            Step::Done => f.write_str("done"),
        }
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StopReason::Retired => "its member is gone",
            StopReason::FoundingGivenUp => "its bootstrap is abandoned",
            StopReason::Restart => "to restart it",
            StopReason::Silent => "silent, by force",
        })
    }
}

impl fmt::Display for RemoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RemoveReason::Replace(evidence) => evidence.fmt(f),
            RemoveReason::Unwanted => f.write_str("not wanted any more"),
            RemoveReason::NoProgress => f.write_str("the learner makes no progress"),
            RemoveReason::LearnerMoves => f.write_str("the learner is to have another address"),
            RemoveReason::NeverVotes => f.write_str("listed as a voter, but a learner in raft"),
            RemoveReason::ForeignUnstarted => f.write_str("belongs to no node, and never started"),
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::Starting(nodes) => write!(f, "{} to be ready", comma_separated(nodes)),
            WaitReason::Quorum(known) => write!(f, "a quorum to answer: {known}"),
            WaitReason::Unknown(what) => write!(f, "missing information: {what}"),
            WaitReason::Agents(what) => f.write_str(what),
            WaitReason::Defragmentation(node) => write!(f, "the defragmentation of {node}"),
            WaitReason::Backup => f.write_str("a backup of the state before the change"),
            WaitReason::Canary { node, seconds } => {
                write!(f, "the canary {node} to serve for {seconds} s")
            }
            WaitReason::Pause => f.write_str("the end of the pause: spec.paused is true"),
            WaitReason::OtherClusters => f.write_str("the upgrades of other clusters"),
            WaitReason::CatchUp(member) => write!(f, "catch-up of {member}"),
            WaitReason::RemediationDelay { node, .. } => {
                write!(f, "{node} to answer; past the remediation delay it is replaced")
            }
            WaitReason::Stall { node, until: Some(_) } => {
                write!(
                    f,
                    "{node} to store entries again; past the remediation delay it is replaced"
                )
            }
            WaitReason::Stall { node, until: None } => {
                write!(f, "{node} to store entries again; the others are no quorum without it")
            }
            WaitReason::HealthyVoters(why) => write!(f, "healthy voters: {why}"),
            WaitReason::Retry { node, detail } => {
                write!(f, "another try to start {node}: {detail}")
            }
            WaitReason::ForeignMember(member) => {
                write!(f, "{member}, which somebody added: to start, or to be removed after 60 s")
            }
        }
    }
}
