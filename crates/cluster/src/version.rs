//! The versions of an upstream etcd, and which of them may run in one cluster (safety 42).

use std::fmt;

use serde::{Deserialize, Serialize};

/// A version of etcd: major and minor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EtcdVersion(pub u32, pub u32);

impl EtcdVersion {
    /// Reads a version such as `3.4.23`.
    pub fn from_number(number: &str) -> Option<Self> {
        let mut parts = number.trim().split('.');
        let mut next = || parts.next()?.parse().ok();
        Some(EtcdVersion(next()?, next()?))
    }

    /// Reads the first line of `etcd --version`, `etcd Version: 3.4.23`.
    pub fn parse(output: &str) -> Option<Self> {
        EtcdRelease::parse(output).map(|it| it.version)
    }

    /// Whether this version has the setting `enable-v2`.
    pub fn has_v2_api(self) -> bool {
        self < EtcdVersion(3, 6)
    }

    /// The following minor version.
    #[must_use]
    pub fn next_minor(self) -> Self {
        EtcdVersion(self.0, self.1.saturating_add(1))
    }

    /// Checks that a cluster of this version admits a member that runs `engine`.
    ///
    /// etcd itself refuses only older members (`allowedVersionRange` in `cluster_util.go`). One that
    /// is two versions ahead can propose entries at which all others panic, at every start.
    ///
    /// # Errors
    ///
    /// Why it does not, and what to run instead.
    pub fn check_admits(self, engine: EtcdVersion) -> Result<(), String> {
        let next = self.next_minor();
        if engine < self {
            return Err(format!(
                "etcd {engine} is older than the cluster's version, which is {self}; run {self}"
            ));
        }
        if engine > next {
            return Err(format!(
                "etcd {engine} skips a version, because the cluster's version is {self}; go back \
                 to {self}, or upgrade all members to {next} first"
            ));
        }
        Ok(())
    }
}

/// A release of etcd, such as 3.4.23.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdRelease {
    /// Its major and minor version.
    pub version: EtcdVersion,
    /// Its patch level; `None` if that is not known.
    pub patch: Option<u32>,
}

/// The patch levels that etcd's upgrade guides ask of all members before the next minor version.
const MIN_PATCH_FOR_UPGRADE: [(EtcdVersion, u32); 2] =
    [(EtcdVersion(3, 5), 32), (EtcdVersion(3, 6), 11)];

impl EtcdRelease {
    /// Reads a number such as `3.4.23` or `3.6.0-rc.1`.
    pub fn from_number(number: &str) -> Option<Self> {
        let patch = number.trim().split(['.', '-', '+']).nth(2).and_then(|it| it.parse().ok());
        Some(EtcdRelease { version: EtcdVersion::from_number(number)?, patch })
    }

    /// Reads the first line of `etcd --version`, `etcd Version: 3.4.23`.
    pub fn parse(output: &str) -> Option<Self> {
        EtcdRelease::from_number(output.lines().next()?.strip_prefix("etcd Version: ")?)
    }

    /// The worst fault of this release that can lose or corrupt data, and the first release without any.
    /// No release of 3.4 is without one.
    ///
    /// Source: etcd's changelogs, its issues 13766, 14370, 14571, 14685 and 20271, and `defrag` in the
    /// `backend.go` of each release.
    pub fn known_fault(self) -> Option<(&'static str, &'static str)> {
        let patch = self.patch?;
        let (first_good_patch, fixed_in) = match self.version {
            EtcdVersion(3, 4) => (u32::MAX, "3.5.37"),
            EtcdVersion(3, 5) => (37, "3.5.37"),
            EtcdVersion(3, 6) => (18, "3.6.18"),
            EtcdVersion(3, 7) => (5, "3.7.5"),
            _ => return None,
        };
        let fault = match (self.version.1, patch) {
            (4, ..21) => "a crash can lose an acknowledged write while there is only one member",
            (4, 21) => "with authentication, a new member can get other data than the rest",
            (5, ..3) => "a member that is killed under load can lack committed writes",
            (5, 3..6) => "a crash during a defragmentation can make the members differ",
            (4, ..38) | (5, ..23) | (6, ..5) => {
                "a member that is defragmented while it gets a snapshot can corrupt its data"
            }
            _ => "a power loss soon after a defragmentation can bring back a member's former file",
        };
        (patch < first_good_patch).then_some((fault, fixed_in))
    }

    /// If a crash during a defragmentation can corrupt this release, the first one without that fault.
    /// Unlike the other faults of a defragmentation, nothing outside of etcd prevents it (safety 47).
    ///
    /// Source: etcd's pull requests 11613 and 14733.
    pub fn first_safe_to_defragment(self) -> Option<&'static str> {
        match (self.version, self.patch.unwrap_or(0)) {
            (EtcdVersion(3, 4), ..4) => Some("3.4.4"),
            (EtcdVersion(3, 5), ..6) => Some("3.5.6"),
            _ => None,
        }
    }

    /// Checks that a cluster with a member of this release may be upgraded to `engine`.
    ///
    /// # Errors
    ///
    /// The release to install first.
    pub fn check_upgrade_to(self, engine: EtcdVersion) -> Result<(), String> {
        let EtcdRelease { version, patch } = self;
        let needed = MIN_PATCH_FOR_UPGRADE.iter().find(|it| it.0 == version && version < engine);
        match needed.zip(patch) {
            Some((&(_, needed), patch)) if patch < needed => Err(format!(
                "etcd {engine} needs all members on {version}.{needed} or later first, and one has \
                 {version}.{patch}; install the newest {version} before {engine}"
            )),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_upgrade_to_a_later_minor_version_needs_a_patch_level() {
        for (from, minor, is_allowed) in [
            ("3.4.23", 5, true),
            ("3.5.31", 6, false),
            ("3.5.32", 6, true),
            ("3.5.16", 5, true),
            ("3.6.0-rc.1", 7, false),
            ("3.6.10", 7, false),
            ("3.6.11", 7, true),
            ("3.6.10", 5, true),
        ] {
            let release = EtcdRelease::from_number(from).unwrap();
            assert_eq!(
                release.check_upgrade_to(EtcdVersion(3, minor)).is_ok(),
                is_allowed,
                "{from}"
            );
        }
    }
}
