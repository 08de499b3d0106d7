//! What goes into the preparation of a start, and what comes out of it.

use quorate_cluster::render::NodeConfig;
use quorate_cluster::{FoundingId, MemberId};
use quorate_home::{Layout, NodeHome};

/// What `quorate up`, the operator or a person asks for when starting a node, in addition to its
/// configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartRequest {
    /// The ID of the founding, which is the recorded decision to create this cluster.
    pub founding: Option<FoundingId>,
    /// The member that the node is to run.
    pub expected_member: Option<MemberId>,
    /// The removed member whose data may be set aside, which means renamed and kept.
    pub replaced_member: Option<MemberId>,
    /// The member that ran on this node before. The request has it even if the whole disk of the
    /// node is lost.
    pub previous_member: Option<MemberId>,
    /// The member whose data the user trusts to be its only data (`--trust-data`).
    pub trusted_member: Option<MemberId>,
    /// The layout that new data gets. Existing data keeps its own.
    pub layout: Layout,
}

impl StartRequest {
    /// Whether a person started the node. The requests of `quorate up` and the operator always name
    /// a member, or the founding (the decision to create a cluster).
    pub(super) fn is_manual(&self) -> bool {
        let StartRequest {
            founding,
            expected_member,
            replaced_member,
            previous_member,
            trusted_member: _,
            layout: _,
        } = self;

        founding.is_none()
            && expected_member.is_none()
            && replaced_member.is_none()
            && previous_member.is_none()
    }

    /// Whether `quorate up` or the operator has started the node in this home, now or before.
    pub(crate) fn is_managed(&self, home: &NodeHome) -> bool {
        !self.is_manual() || home.config_env_path().exists()
    }
}

/// A node that is ready for its engine.
#[derive(Clone, Debug)]
pub(crate) struct PreparedNode {
    /// The configuration to start the engine with.
    pub(crate) config: NodeConfig,
    /// The member that the node runs.
    pub(crate) member: MemberId,
    /// Whether the member runs for the first time. If not, the engine must not start without its
    /// log, because it would vote again under an ID that has already voted.
    pub(crate) is_first_start: bool,
}
