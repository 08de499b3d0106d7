//! How far a founding node has come, according to its claim, its pod and its own report.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use quorate_cluster::NodePhase;

use super::interpret::{is_scheduled, member_container, was_never_bound};

/// The stages that a founding node reaches one after the other. Only the first time counts as
/// progress: a restarted container or the data that a node reads from its peers does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FoundingStage {
    /// The founding is recorded.
    Decided,
    /// The claim of the node has a volume, or is getting one.
    Bound,
    /// The pod has a machine.
    Scheduled,
    /// The container was started.
    Started,
    /// The node has reported that it waits at the founding barrier, or got further.
    Reported,
}

impl FoundingStage {
    pub(crate) fn of(
        claim: Option<&PersistentVolumeClaim>,
        pod: Option<&Pod>,
        phase: Option<NodePhase>,
    ) -> FoundingStage {
        let has_started = pod.and_then(member_container).is_some_and(|container| {
            container.started == Some(true) || container.restart_count > 0
        });

        if phase.is_some_and(|phase| phase != NodePhase::Preparing) {
            FoundingStage::Reported
        } else if has_started {
            FoundingStage::Started
        } else if pod.is_some_and(is_scheduled) {
            FoundingStage::Scheduled
        } else if claim.is_some_and(|claim| !was_never_bound(claim)) {
            FoundingStage::Bound
        } else {
            FoundingStage::Decided
        }
    }
}
