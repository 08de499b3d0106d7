//! The names and IDs of nodes, members, clusters and foundings, and points in time.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The stable name of a node, such as `etcd1`. It is unique within a cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeName(pub String);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for NodeName {
    fn from(name: &str) -> Self {
        NodeName(name.to_owned())
    }
}

macro_rules! hex_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// Printed in lower-case hexadecimal without `0x` or leading zeros, as etcdctl does.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(into = "String", try_from = "String")]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:x}", self.0)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                u64::from_str_radix(text, 16).map($name)
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> String {
                id.to_string()
            }
        }

        impl TryFrom<String> for $name {
            type Error = std::num::ParseIntError;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }
    };
}

hex_id! {
    /// The ID that a member got when it was added. No later member of the same cluster gets this
    /// ID.
    MemberId
}
hex_id! {
    /// The ID of a cluster, derived from its founding members (see [`super::etcd_ids`]).
    ClusterId
}
hex_id! {
    /// A random ID of one founding, the recorded decision to create a cluster. If the same nodes
    /// found a cluster a second time, it has the same cluster and member IDs as the first one, and
    /// only this ID differs.
    FoundingId
}
hex_id! {
    /// A random number that is drawn when the data of a member is created. It distinguishes this
    /// data from older data with the same cluster and member IDs.
    Incarnation
}
hex_id! {
    /// A random ID of the home on one host of a cluster. A host that is reinstalled gets a new one.
    HostId
}

/// A point in time, in milliseconds since the Unix epoch.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The milliseconds from `earlier` until this time; zero if `earlier` is later.
    pub fn since(self, earlier: Timestamp) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Whether this recorded time is so far ahead of `now` that one of the two clocks was wrong.
    /// Anything less is an ordinary difference between two machines, and is waited for.
    pub fn is_in_future(self, now: Timestamp) -> bool {
        const MAX_SKEW_MS: u64 = 60_000;
        self.since(now) > MAX_SKEW_MS
    }
}
