//! Tells the homes of agents from that of a cluster on one machine, and says where they are by default.

use std::path::Path;

use super::ClusterHome;
use crate::paths::HOST_HOMES_DIR;

/// The file that only the home of one host among several has.
pub const HOST_FILE: &str = "host.json";
/// The file that only the home of an agent of external members has.
pub const CARE_FILE: &str = "external.json";

/// Whether this is the home of one host among several.
pub fn is_host_home(home: &ClusterHome) -> bool {
    home.dir().join(HOST_FILE).exists()
}

/// Whether this is the home of an agent of external members.
pub fn is_care_home(home: &ClusterHome) -> bool {
    home.dir().join(CARE_FILE).exists()
}

/// The home of the cluster with this name on each of its hosts, unless `--home` names another.
pub fn host_home(name: &str) -> ClusterHome {
    // `homes` is the directory that records where homes are. No cluster's name has a dot.
    let name = if name == "homes" { "homes.cluster" } else { name };
    ClusterHome::new(Path::new(HOST_HOMES_DIR).join(name))
}

/// The same for an agent of external members.
/// No cluster's name has a dot, so an adoption or a move that follows gets another home.
pub fn care_home(name: &str) -> ClusterHome {
    ClusterHome::new(Path::new(HOST_HOMES_DIR).join(format!("{name}.care")))
}
