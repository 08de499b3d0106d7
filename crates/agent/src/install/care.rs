//! What an agent of external members has installed on this host, whose place another agent may take.

use std::path::Path;

use quorate_cluster::spec::ClusterSpec;

use crate::cluster_file::{self, last_spec};
use crate::home::care_home;
use crate::paths::CLUSTER_FILE;

/// The spec that this host's agent follows, if that has external members.
pub fn read_installed_care_spec() -> Option<ClusterSpec> {
    let file = cluster_file::read_spec(Some(Path::new(CLUSTER_FILE))).ok()?.spec;
    file.spec.external.as_ref()?;

    let in_force = last_spec::read_spec(&care_home(&file.metadata.name)).ok();
    Some(file.spec.succeeding(in_force.as_ref().map(|(saved, _)| &saved.spec)))
}
