//! What an agent of external members has installed on this host, whose place another agent may take.

use std::path::Path;

use quorate_cluster::spec::ClusterSpec;

use super::files::CLUSTER_FILE;
use crate::local::home::ClusterHome;
use crate::local::{HOST_HOMES_DIR, cluster_file, last_spec};

/// No cluster's name has a dot, so an adoption or a move that follows gets another home.
pub(crate) fn care_home(name: &str) -> ClusterHome {
    ClusterHome::new(Path::new(HOST_HOMES_DIR).join(format!("{name}.care")))
}

/// The spec that this host's agent follows, if that has external members.
pub(crate) fn read_installed_care_spec() -> Option<ClusterSpec> {
    let file = cluster_file::read_spec(Some(Path::new(CLUSTER_FILE))).ok()?.spec;
    file.spec.external.as_ref()?;
    let in_force = last_spec::read_spec(&care_home(&file.metadata.name)).ok();
    Some(file.spec.succeeding(in_force.as_ref().map(|(saved, _)| &saved.spec)))
}
