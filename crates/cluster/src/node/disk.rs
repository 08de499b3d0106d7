//! What a node's data directory holds, whose data that is, and whether it may be deleted without a
//! person once no node uses it (safety 13). The rule is the same for set-asides in homes and for
//! volume claims.

use serde::{Deserialize, Serialize};

use crate::{ClusterId, FoundingId, MemberId, MemberList};

/// What a node's data directory holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Disk {
    /// The directory could not be read, which is not the same as empty; the sentence says why.
    Unknown(String),
    /// There is no data directory, or nothing is in it.
    Empty,
    /// Data whose owner is certain. The stamp, a file in the node's home that names the owner, has
    /// the same IDs as its copy beside the data and as the log.
    Holds(DataOwner),
    /// Data whose log has other IDs than the stamp, the file in the node's home that names the
    /// owner. This happens, for example, if somebody puts back the data of a former member.
    Stale {
        /// The owner according to the log. This is checked again before the data is moved away.
        log: DataOwner,
    },
    /// Data of a known member whose log cannot be read.
    Damaged {
        /// The owner according to the stamp, a file in the node's home. This is checked again
        /// before the data is moved away.
        stamp: DataOwner,
    },
    /// Data whose owner is unknown, because there is no stamp, the file that names the owner. The
    /// sentence describes the data. It is never moved automatically.
    Foreign(String),
}

impl Disk {
    /// Whether a node can start from its data, as the word that tables and JSON show.
    pub fn word(&self) -> &'static str {
        match self {
            Disk::Unknown(_) => "unknown",
            Disk::Empty => "empty",
            Disk::Holds(_) => "holds",
            Disk::Stale { .. } => "stale",
            Disk::Damaged { .. } => "damaged",
            Disk::Foreign(_) => "foreign",
        }
    }
}

/// The cluster and member that data on a disk belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataOwner {
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// The member that the log belongs to.
    pub member: MemberId,
    /// The ID of the founding, the recorded decision to create the cluster; `None` if it is
    /// unknown.
    pub founding: Option<FoundingId>,
}

impl DataOwner {
    /// Whether the data belongs to this cluster. Two foundings with the same addresses and token
    /// have the same cluster ID, so the foundings are compared too where both are known.
    pub fn is_of_cluster(&self, cluster: ClusterId, founding: Option<FoundingId>) -> bool {
        self.cluster == cluster
            && self.founding.zip(founding).is_none_or(|(own, other)| own == other)
    }

    /// What the data is if it must be kept; `None` if it belongs to a removed member of the cluster
    /// whose quorum has confirmed `list`.
    pub fn reason_to_keep(
        &self,
        list: &MemberList,
        founding: Option<FoundingId>,
    ) -> Option<String> {
        if self.cluster != list.cluster {
            return Some(format!("data of another cluster, {}", self.cluster));
        }
        if !self.is_of_cluster(list.cluster, founding) {
            return Some(format!("data of another bootstrap of cluster {}", self.cluster));
        }
        let is_listed = list.members.iter().any(|member| member.id == self.member);
        is_listed.then(|| format!("data of member {}, which has not been removed", self.member))
    }
}
