//! The releases of Quorate that run in a cluster, and which of them this one can run beside.

use std::collections::BTreeMap;
use std::fmt;

use quorate_types::NodeName;

/// A release of Quorate. Its patch releases run beside the same others, and are not told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    /// The first part of its number.
    pub major: u32,
    /// The second part.
    pub minor: u32,
}

impl Release {
    /// The release before this one. No older one may run in the same cluster, as in etcd and Kubernetes.
    pub const OLDEST_SUPPORTED: Release = Release { major: 0, minor: 5 };

    /// Reads a number such as `0.6.0`; `None` for any other text.
    pub fn from_number(number: &str) -> Option<Release> {
        let mut parts = number.split('.');
        let major = parts.next()?.parse().ok()?;
        let minor = parts.next()?.parse().ok()?;
        Some(Release { major, minor })
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Which engine a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EngineRelease {
    /// The embedded engine of this release.
    Quorate(Release),
    /// The embedded engine of a release before 0.5, which does not name itself and is too old.
    Unnamed,
    /// An upstream etcd, whose versions have rules of their own (safety 42).
    Upstream,
    /// The member names no release, and its platform does not know which engine it runs.
    Unknown,
}

/// What is known of the releases on a cluster's nodes. A member or an agent that does not answer has no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObservedReleases {
    /// The member of each node.
    pub members: BTreeMap<NodeName, EngineRelease>,
    /// The agent of each node's host.
    pub agents: BTreeMap<NodeName, Release>,
}
