//! Decides how a cluster stops all of its nodes on purpose, and how it wakes up (safety 51).
//!
//! Stopped members look like an outage, which the planner would end by starting them. So the
//! hibernation is recorded first, and no planned step is taken while that record stands. Once it is
//! removed, the cluster wakes up as it does after a power loss.

use std::collections::BTreeMap;

use quorate_cluster::NodeName;

use super::step::Step;

/// The facts on which a hibernation is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hibernation {
    /// Whether the spec asks for it.
    pub is_wanted: bool,
    /// Whether the spec forbids changes.
    pub is_paused: bool,
    /// How far it has come.
    pub stage: HibernationStage,
}

/// How far a hibernation has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HibernationStage {
    /// None is recorded.
    Awake {
        /// Whether a replacement is being prepared that the planner does not see yet.
        has_successors: bool,
        /// Whether the backup job may still run.
        has_backup_job: bool,
    },
    /// It is recorded.
    Recorded {
        /// The nodes that are not stopped yet.
        remaining: BTreeMap<NodeName, DataOnStop>,
    },
}

/// What becomes of the data of a node if it is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataOnStop {
    /// It stays on its volume.
    Kept,
    /// The node has no volume, or one that somebody has deleted and that exists only as long as the
    /// node runs (safety 10).
    Lost,
}

/// The next thing to do about a hibernation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HibernationStep {
    /// None is wanted, and the backup job may run.
    StayAwake,
    /// The planner has to finish its work first, and the backup job may run meanwhile.
    AwaitHealth,
    /// End the backup job, which needs the members to store its last changes.
    StopBackupJob,
    /// Record the hibernation.
    Record,
    /// Report the cluster as hibernated, and then stop these nodes. There may be none.
    StopNodes(Vec<NodeName>),
    /// Remove the record, so that the planner starts the members again.
    Wake,
}

impl Hibernation {
    /// Whether the hibernation takes the place of the planner's steps.
    pub fn is_recorded(&self) -> bool {
        matches!(self.stage, HibernationStage::Recorded { .. })
    }

    /// The next step, given the one that the planner would take; `None` while an awake cluster is
    /// paused.
    pub fn next_step(&self, planned: &Step) -> Option<HibernationStep> {
        Some(match &self.stage {
            HibernationStage::Recorded { .. } if !self.is_wanted => HibernationStep::Wake,
            HibernationStage::Recorded { remaining } => {
                let safe =
                    remaining.iter().filter(|(_, it)| !self.is_paused && **it == DataOnStop::Kept);
                HibernationStep::StopNodes(safe.map(|(node, _)| node.clone()).collect())
            }
            HibernationStage::Awake { .. } if self.is_paused => return None,
            HibernationStage::Awake { .. } if !self.is_wanted => HibernationStep::StayAwake,
            HibernationStage::Awake { has_successors, .. }
                if *has_successors || !planned.is_settled() =>
            {
                HibernationStep::AwaitHealth
            }
            HibernationStage::Awake { has_backup_job: true, .. } => HibernationStep::StopBackupJob,
            HibernationStage::Awake { .. } => HibernationStep::Record,
        })
    }
}
