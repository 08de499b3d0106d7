//! Which data that no node uses may be deleted without a person (safety 13). The rule is the same
//! for set-asides in homes and for volume claims.

use super::{ClusterId, DataOwner, FoundingId, MemberList};

impl DataOwner {
    /// Whether the data belongs to this cluster. Two foundings with the same addresses and token
    /// have the same cluster ID, so the foundings are compared too where both are known.
    pub fn is_of_cluster(&self, cluster: ClusterId, founding: Option<FoundingId>) -> bool {
        self.cluster == cluster && self.founding.zip(founding).is_none_or(|(a, b)| a == b)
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
        let is_listed = list.members.iter().any(|it| it.id == self.member);
        is_listed.then(|| format!("data of member {}, which has not been removed", self.member))
    }
}
