//! The stamp, which says whose data a node has, and its copy in the data directory.

use quorate_cluster::{ClusterId, DataOwner, FoundingId, Incarnation, MemberId};
use serde::{Deserialize, Serialize};

use crate::error::HomeError;

/// The name of the stamp in a home.
pub(crate) const STAMP_FILE: &str = "member.json";
/// The version of the format in which the stamp, the record of whose data this is, is written.
const STAMP_FORMAT_VERSION: u32 = 1;

/// The stamp, which says whose data a node has. It is kept in the node's home and copied into the
/// data directory, so that data that was put there from elsewhere can be recognised (safety 12).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    format: u32,
    /// The cluster to which the data belongs.
    pub cluster: ClusterId,
    /// The member to which the data belongs.
    pub member: MemberId,
    /// A random number that was drawn when the data directory was created. It distinguishes this
    /// data from older data of the same member.
    pub incarnation: Incarnation,
    /// The founding, which is the recorded decision to create this cluster; `None` if the node was
    /// started without one.
    pub founding: Option<FoundingId>,
}

impl Stamp {
    /// Makes the stamp of a member, which says that a node has its data, before the member runs for
    /// the first time.
    pub fn new(
        cluster: ClusterId,
        member: MemberId,
        incarnation: Incarnation,
        founding: Option<FoundingId>,
    ) -> Self {
        Stamp { format: STAMP_FORMAT_VERSION, cluster, member, incarnation, founding }
    }

    /// Whose data it is: the cluster, the member and the founding. The incarnation, a random
    /// number, is left out.
    pub fn data_owner(&self) -> DataOwner {
        DataOwner { cluster: self.cluster, member: self.member, founding: self.founding }
    }
}

/// The copy of the stamp in the data directory, which says whose data this is. In addition, it has
/// the member's peer URLs. If the node is not reached at one of them, the data was moved or copied
/// from elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StampCopy {
    /// The stamp, which says whose data this is. It is the same as in the node's home.
    #[serde(flatten)]
    pub stamp: Stamp,
    /// The member's last known peer URLs; empty in data of earlier releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peer_urls: Vec<String>,
}

/// Treats a stamp or its copy as missing if it cannot be parsed.
pub(crate) fn ignore_corrupt_stamp<T>(
    read: Result<Option<T>, HomeError>,
) -> Result<Option<T>, HomeError> {
    match read {
        Err(HomeError::Corrupt { .. }) => Ok(None),
        other => other,
    }
}
