//! The ways in which a node can start, and the refusals that all kinds of data share.

use quorate_cluster::{DataOwner, ExitKind, MemberId, MemberList};

/// How a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The node has its own data. It starts from that, and the initial cluster settings have no
    /// effect.
    StartFromData {
        /// The member whose data it is.
        member: MemberId,
    },
    /// The node helps to create a cluster: it waits until all nodes of the initial cluster are
    /// there, and then starts as `new`.
    StartNewCluster,
    /// The node joins an existing cluster, as a member that has not run yet.
    JoinCluster {
        /// The member that the node runs.
        member: MemberId,
        /// The former member whose data has to be set aside first.
        set_aside: Option<MemberId>,
    },
    /// The node does not start.
    Refuse {
        /// The reason, in a form that programs can evaluate.
        kind: ExitKind,
        /// A text for people, with what was found and what to do.
        detail: String,
    },
}

pub(super) fn refuse(kind: ExitKind, detail: impl Into<String>) -> Decision {
    Decision::Refuse { kind, detail: detail.into() }
}

pub(super) fn refuse_other_cluster(own: &DataOwner, list: &MemberList) -> Decision {
    refuse(
        ExitKind::ClusterIdMismatch,
        format!(
            "the data is of cluster {}, the peers are cluster {}. If theirs was restored or forced since, \
             move this data aside, and join them as a new member",
            own.cluster, list.cluster
        ),
    )
}

pub(super) fn refuse_removed_member(own: &DataOwner) -> Decision {
    refuse(
        ExitKind::Removed,
        format!(
            "the member has been permanently removed from the cluster: {} is not in its list; \
             the data-dir used by this member must be removed",
            own.member
        ),
    )
}
