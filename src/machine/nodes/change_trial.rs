//! Records with which binaries and settings a node is started, and whether it has served with them
//! (safety 43).
//!
//! ```text
//! HOME/NODE/programs.json   the binaries of the last start
//! HOME/NODE/restart.json    `spec.rollout.restartedAt` at the last start
//! HOME/NODE/trial.json      what the node has served with, while that differs from its last start
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_agent::home::read_config;
use quorate_cluster::render::NodeConfig;
use quorate_cluster::{Disk, RolloutPolicy};
use quorate_home::files::{read_json, write_json};
use quorate_home::{HomeError, NodeHome, RecordFile};
use serde::{Deserialize, Serialize};

use super::Engine;

const PROGRAMS_FILE: &str = "programs.json";
const RESTART_FILE: &str = "restart.json";

/// The size and the modification time of `quorate`, and then those of an upstream etcd.
pub(crate) type Programs = Vec<(u64, i64)>;

/// What a node is started with.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct Setup {
    programs: Option<Programs>,
    settings: Vec<(String, String)>,
}

impl Setup {
    fn new(programs: Option<Programs>, config: &NodeConfig) -> Setup {
        // These settings follow the member list, and have no effect on a node that has data.
        let lasting = |(name, _): &(String, String)| !name.starts_with("initial-cluster");
        Setup { programs, settings: config.settings().into_iter().filter(lasting).collect() }
    }
}

impl RecordFile for Setup {
    const FILE_NAME: &'static str = "trial.json";

    fn dir(home: &NodeHome) -> PathBuf {
        home.dir().to_owned()
    }
}

/// The binaries with which a node would be started now; `None` if one is missing.
pub(crate) fn present_programs(engine: &Engine) -> Option<Programs> {
    let mut paths = vec![Path::new("/proc/self/exe")];
    if let Engine::Upstream(path) = engine {
        paths.push(path);
    }
    paths
        .iter()
        .map(|path| path.metadata().ok().map(|metadata| (metadata.len(), metadata.mtime())))
        .collect()
}

/// The binaries with which a node was last started, if they are known.
pub(crate) fn last_programs(home: &NodeHome) -> Option<Programs> {
    read_json(&home.dir().join(PROGRAMS_FILE)).ok()?
}

/// `spec.rollout.restartedAt` at a node's last start.
pub(crate) fn last_restart_request(home: &NodeHome) -> Option<String> {
    read_json(&home.dir().join(RESTART_FILE)).ok()?
}

/// Begins a trial if this start is a change. Has to be called while the home still has the former
/// configuration.
///
/// Returns whether this start takes a change back. The trial has to last until the new process has replaced
/// the exit of the failed one, which would otherwise count against the data.
pub(super) fn record_start(
    home: &NodeHome,
    engine: &Engine,
    config: &NodeConfig,
    policy: &RolloutPolicy,
) -> Result<bool, HomeError> {
    if policy.asks_for_restart(last_restart_request(home).as_deref()) {
        write_json(home.dir(), RESTART_FILE, &policy.restarted_at)?;
    }

    let next = Setup::new(present_programs(engine), config);
    let last =
        read_config(home).ok().flatten().map(|config| Setup::new(last_programs(home), &config));
    let mut is_taken_back = false;
    match (Setup::read(home), last) {
        (Ok(None), Some(last)) if last != next => last.write(home)?,
        (Ok(Some(served)), last) => is_taken_back = served == next || last.is_none(),
        _ => {}
    }

    if last_programs(home) != next.programs {
        write_json(home.dir(), PROGRAMS_FILE, &next.programs)?;
    }
    Ok(is_taken_back)
}

/// Ends the trial of a node that serves, or runs as it has served. If that fails, a later turn tries again.
pub(crate) fn end_trial(home: &NodeHome) {
    if Setup::exists(home) {
        let _ = Setup::remove(home);
    }
}

/// Whether a node is on trial. It is also if this process finds its `disk` damaged and is another
/// binary than the node has run, because that may be why it cannot read the data.
pub(super) fn is_on_trial(home: &NodeHome, disk: &Disk) -> bool {
    let has_run_this_binary = || {
        let programs = last_programs(home).zip(present_programs(&Engine::Embedded));
        programs.is_some_and(|(last, own)| last.starts_with(&own))
    };
    Setup::exists(home) || matches!(disk, Disk::Damaged { .. }) && !has_run_this_binary()
}

#[cfg(test)]
mod tests {
    use quorate_agent::home::ClusterHome;
    use quorate_cluster::NodeName;
    use quorate_cluster::render::parse_env;

    use super::*;

    #[test]
    fn a_node_is_still_on_trial_just_before_its_former_setup_starts() {
        let dir = tempfile::tempdir().unwrap();
        let home = ClusterHome::new(dir.path()).node_home(&NodeName("etcd1".to_owned()));
        home.create().unwrap();
        let former = include_str!("../../../crates/cluster/tests/golden/three_hosts/etcd1.env");
        let changed = format!("{former}ETCD_SNAPSHOT_COUNT=7000\n");

        for (text, expected) in
            [(former, (false, false)), (&changed, (false, true)), (former, (true, true))]
        {
            let config = parse_env(text).unwrap();
            let policy = RolloutPolicy::default();
            let is_taken_back = record_start(&home, &Engine::Embedded, &config, &policy).unwrap();
            home.write_config_env(text).unwrap();
            assert_eq!((is_taken_back, is_on_trial(&home, &Disk::Empty)), expected);
        }
    }
}
