//! The cluster's member list, and how many of its voters are a quorum.

use serde::{Deserialize, Serialize};

use super::{ClusterId, MemberId};

/// Whether a member is a voter or a learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The member votes in elections, and its acknowledgement counts towards the quorum.
    Voter,
    /// The member receives the log, but neither votes nor counts towards the quorum.
    Learner,
}

/// One entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The ID that the member got when it was added.
    pub id: MemberId,
    /// The name that the member has published; empty until it has started.
    pub name: String,
    /// The URLs at which other members reach this one.
    pub peer_urls: Vec<String>,
    /// The URLs at which clients reach this member; empty until it has published them.
    pub client_urls: Vec<String>,
    /// Whether the member list has the member as a voter or as a learner.
    pub role: Role,
}

impl Member {
    /// True once the member has started and published its name. etcdctl shows it as `started`.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// True once the member has published its client URLs. etcd refuses a member as "already
    /// bootstrapped" by the same condition (`etcdserver/cluster_util.go`).
    pub fn has_client_urls(&self) -> bool {
        !self.client_urls.is_empty()
    }
}

/// A member list that a quorum has confirmed: just before it was read, a linearizable read
/// succeeded on the same endpoint.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberList {
    /// The ID of the cluster that answered.
    pub cluster: ClusterId,
    /// The members of the cluster, sorted by ID.
    pub members: Vec<Member>,
    /// The leader, if the endpoint that answered knew one.
    pub leader: Option<MemberId>,
}

/// The smallest number of voters that is a strict majority of `voters`.
///
/// ```
/// use quorate_types::quorum;
/// assert_eq!([1, 2, 3, 4, 5].map(quorum), [1, 2, 2, 3, 3]);
/// ```
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Data cannot become a new cluster, because its own member list lacks its member.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("its member was removed, or had not finished joining")]
pub struct NotAMember;

impl NotAMember {
    /// Whether this is the cause of an I/O error.
    pub fn is_in(error: &std::io::Error) -> bool {
        error.get_ref().is_some_and(|it| it.downcast_ref::<NotAMember>().is_some())
    }
}
