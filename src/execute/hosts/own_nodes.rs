//! Finds the nodes that belong to this host, and reads their state for the agent's page.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::page::{AgedExit, NodePage, StartSettings};
use crate::clock::Clock;
use crate::cluster::{Disk, MemberId, NodeName, Process, Wanted};
use crate::execute::history::ObservationHistory;
use crate::execute::local::home::{ClusterHome, ClusterHomeError};
use crate::execute::local::network::{host_of, is_local};
use crate::execute::local::{Engine, UnreportedExits, read_config, read_node};
use crate::node::home::{HomeError, NodeHome, ServiceState, read_json, write_json};

/// The file in a node's home that identifies the binaries with which the node was started.
const PROGRAMS_FILE: &str = "programs.json";

/// The nodes of this host, each with its address. These are the nodes whose address in the spec
/// belongs to this machine, and those that were last started at such an address. A home that was
/// cloned to a machine with another address therefore has none.
///
/// This resolves host names, and so may block.
pub(super) fn find_own_addresses(
    home: &ClusterHome,
    wanted: &Wanted,
) -> Result<BTreeMap<NodeName, String>, ClusterHomeError> {
    let last_started = home.nodes()?.into_iter().filter_map(|name| {
        let config = read_config(&home.node_home(&name)).ok()??;
        Some((name, config.initial_advertise_peer_urls.into_iter().next()?))
    });
    let in_spec = wanted.nodes.iter().map(|(name, it)| (name.clone(), it.peer_url.clone()));
    let local_address = |url: &str| host_of(url).filter(|it| is_local(it)).map(str::to_owned);
    let nodes = last_started.chain(in_spec);
    Ok(nodes.filter_map(|(name, url)| Some((name, local_address(&url)?))).collect())
}

/// The nodes of this host, and what its agent knows of them beside their files.
#[derive(Debug)]
pub(super) struct OwnNodes {
    home: ClusterHome,
    /// The address of each node.
    pub(super) addresses: BTreeMap<NodeName, String>,
    /// The nodes whose engines answered in the last observation.
    pub(super) answering: BTreeSet<NodeName>,
    /// The node that is being stopped. It may go on answering for some seconds, but no other agent
    /// may count on its vote.
    pub(super) stopping: Option<NodeName>,
    /// The members whose logs lack entries that they have acknowledged (safety 34).
    pub(super) short_logs: BTreeSet<MemberId>,
    /// Whether the spec in force gives the nodes to systemd.
    pub(super) is_releasing: bool,
    /// The fingerprints of the CAs that the nodes are to trust.
    pub(super) cas: BTreeSet<String>,
    /// The binaries with which a node would be started now. Empty outside of an agent.
    programs: Vec<PathBuf>,
    unreported_exits: UnreportedExits,
    /// Converts the times of exits to the steady clock.
    history: ObservationHistory,
}

impl OwnNodes {
    pub(super) fn new(home: ClusterHome) -> OwnNodes {
        OwnNodes {
            home,
            addresses: BTreeMap::new(),
            answering: BTreeSet::new(),
            stopping: None,
            short_logs: BTreeSet::new(),
            is_releasing: false,
            cas: BTreeSet::new(),
            programs: Vec::new(),
            unreported_exits: UnreportedExits::default(),
            history: ObservationHistory::default(),
        }
    }

    /// Says that this process starts the nodes: with which engine, and where it records their
    /// exits.
    pub(super) fn supervise(&mut self, engine: &Engine, unreported_exits: UnreportedExits) {
        self.unreported_exits = unreported_exits;
        self.programs = vec![PathBuf::from("/proc/self/exe")];
        if let Engine::Upstream(path) = engine {
            self.programs.push(path.clone());
        }
    }

    pub(super) fn homes(&self) -> Vec<(NodeName, NodeHome)> {
        self.addresses.keys().map(|it| (it.clone(), self.home.node_home(it))).collect()
    }

    /// Reads the present state of all nodes from their homes.
    pub(super) fn read(&mut self) -> BTreeMap<NodeName, NodePage> {
        let names: Vec<_> = self.addresses.keys().cloned().collect();
        names.into_iter().map(|name| (name.clone(), self.read_one(&name))).collect()
    }

    fn read_one(&mut self, name: &NodeName) -> NodePage {
        let home = self.home.node_home(name);
        let node = read_node(&home);
        let now = Clock.steady_now();
        let exit = node.exit(self.unreported_exits.get(name)).map(|exit| {
            let exit = self.history.with_steady_time(name, exit, Clock.now(), now);
            let age_ms = now.since(exit.at);
            AgedExit { kind: exit.kind, member: exit.member, detail: exit.detail, age_ms }
        });
        let service = home.read_service().ok().flatten().map(|it| it.state);
        let process = if self.stopping.as_ref() == Some(name) {
            Process::Unknown("it is being stopped".to_owned())
        } else if let Err(lost) = self.home.check_lock() {
            Process::Unknown(lost.to_string())
        } else {
            self.process_during_handover(&home, service, node.process())
        };
        NodePage {
            exit,
            service,
            data_gone: node.is_data_gone(),
            read_mib: node.read_mib(),
            has_newer_program: self.has_newer_program(home.dir())
                || node.tls().is_some_and(|it| it.needs_restart(&self.cas)),
            tls: node.tls().cloned(),
            answers_locally: self.answering.contains(name),
            disk: match node.disk {
                Disk::Holds(log) if self.short_logs.contains(&log.member) => Disk::Stale { log },
                disk => disk,
            },
            process,
            stamp: node.stamp,
            promised: node.promised,
            started_with: node.config.map(StartSettings::of),
        }
    }

    /// A node's process as the planner is to see it. The planner restarts a node that has no
    /// supervisor, and during a release the supervisor has to be systemd (safety 38, 39).
    fn process_during_handover(
        &self,
        home: &NodeHome,
        service: Option<ServiceState>,
        process: &Process,
    ) -> Process {
        let unknown = |why: &str| Process::Unknown(why.to_owned());
        match (service, process) {
            (Some(ServiceState::Found), _) => unknown("its etcd is not adopted yet"),
            (Some(ServiceState::Releasing | ServiceState::Released), _) if !self.is_releasing => {
                unknown("its etcd is not adopted again yet")
            }
            (Some(ServiceState::Released), Process::Stopped) => {
                unknown("it is released, and systemd does not run it at present")
            }
            (_, Process::Running { .. }) if self.is_releasing => {
                let runs_by_itself = matches!(home.is_locked(), Ok(false));
                Process::Running {
                    supervised: runs_by_itself && service != Some(ServiceState::Managed),
                }
            }
            _ => process.clone(),
        }
    }

    /// Records with which binaries a node is about to be started.
    pub(super) fn record_programs(&self, name: &NodeName) -> Result<(), HomeError> {
        let home = self.home.node_home(name);
        home.create()?;
        let path = home.dir().join(PROGRAMS_FILE);
        let versions = self.program_versions();
        if read_json(&path).is_ok_and(|it| it == versions) {
            return Ok(());
        }
        write_json(home.dir(), PROGRAMS_FILE, &versions).inspect_err(|_| {
            // With the old file, the node would count as outdated after every restart.
            let _ = std::fs::remove_file(&path);
        })
    }

    /// Whether the node was started with other binaries than it would be now. False if that is
    /// unknown, so that no node is stopped while its engine is uninstalled.
    fn has_newer_program(&self, node_dir: &Path) -> bool {
        let recorded: Option<Vec<(u64, i64)>> =
            read_json(&node_dir.join(PROGRAMS_FILE)).ok().flatten();
        let present = self.program_versions().filter(|it| !it.is_empty());
        recorded.zip(present).is_some_and(|(recorded, present)| recorded != present)
    }

    /// The size and the modification time of each binary; `None` if one is missing.
    fn program_versions(&self) -> Option<Vec<(u64, i64)>> {
        let version = |path: &PathBuf| path.metadata().ok().map(|it| (it.len(), it.mtime()));
        self.programs.iter().map(version).collect()
    }
}
