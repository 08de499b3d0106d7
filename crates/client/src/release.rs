//! Finds out which release of Quorate a member runs.
//!
//! The embedded engine names its release in the metadata of its answer to a Status call. Releases before 0.5
//! do not, and so answer like one version of an upstream etcd. Only the platform can tell these two apart.

use std::collections::BTreeMap;

use quorate_cluster::spec::Engine;
use quorate_cluster::{EngineRelease, NodeName, ObservedReleases, Release};

use super::Status;

/// The version of etcd that all releases before 0.5 report as theirs.
const VERSION_OF_UNNAMED_RELEASES: &str = "3.7.3";

/// The releases of the members that have given these answers. `engine_of` says which engine a node runs,
/// if the platform knows that.
pub fn observed_releases(
    statuses: &BTreeMap<NodeName, Status>,
    engine_of: impl Fn(&NodeName) -> Option<Engine>,
) -> ObservedReleases {
    let mut releases = ObservedReleases::default();
    for (node, status) in statuses {
        let release = engine_release(status.release, &status.version, engine_of(node));
        releases.members.insert(node.clone(), release);
    }
    releases
}

fn engine_release(named: Option<Release>, version: &str, engine: Option<Engine>) -> EngineRelease {
    if let Some(release) = named {
        return EngineRelease::Quorate(release);
    }
    if version != VERSION_OF_UNNAMED_RELEASES {
        return EngineRelease::Upstream;
    }

    match engine {
        Some(Engine::Embedded) => EngineRelease::Unnamed,
        Some(Engine::Etcd) => EngineRelease::Upstream,
        None => EngineRelease::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_names_no_release_is_told_from_an_upstream_etcd_and_never_guessed() {
        let named = Release::OLDEST_SUPPORTED;
        for engine in [None, Some(Engine::Embedded), Some(Engine::Etcd)] {
            assert_eq!(engine_release(Some(named), "3.7.3", engine), EngineRelease::Quorate(named));
            assert_eq!(engine_release(None, "3.7.5", engine), EngineRelease::Upstream);
        }

        assert_eq!(engine_release(None, "3.7.3", Some(Engine::Embedded)), EngineRelease::Unnamed);
        assert_eq!(engine_release(None, "3.7.3", Some(Engine::Etcd)), EngineRelease::Upstream);
        assert_eq!(engine_release(None, "3.7.3", None), EngineRelease::Unknown);
    }

    /// Whoever sets a new version has to raise the oldest supported release with it.
    #[test]
    fn the_oldest_supported_release_is_the_one_before_this() {
        let own = Release::from_number(quorate_io::version::NUMBER).unwrap();
        assert_eq!(Release::OLDEST_SUPPORTED, Release { minor: own.minor - 1, ..own });
    }
}
