//! Reads the state of the nodes on this machine and of their cluster.
//!
//! The home of a node is its directory, and the stamp is a file in it that says which member's data
//! it holds. A dwell is the time that a state has to last before the planner acts on it.
//!
//! The files of each node, each member's Status and the member list are read separately. What
//! cannot be read is reported as unknown, never as empty, and does not prevent the reading of the
//! rest.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_agent::home::read_config;
use quorate_agent::run::LastStatus;
use quorate_client::peer::PeerClient;
use quorate_client::{Status, TimeLimit, observed_releases};
use quorate_cluster::render::{self, NodeConfig};
use quorate_cluster::spec::Engine;
use quorate_cluster::tls::TlsReport;
use quorate_cluster::{
    CallRefusal, DataOwner, Disk, Exit, Founding, FoundingId, Health, NodeName, NodePhase,
    Observed, ObservedNode, Process, Timestamp, Wanted,
};
use quorate_home::{NodeHome, NodeState, first_start};
use quorate_io::clock::Clock;
use quorate_reconcile::history::Readings;
use quorate_reconcile::membership::{self, authorization_refusal};

use super::process::{self, ProcessReading};
use super::{LocalError, LocalNodes, change_trial};

/// How long to wait before SIGKILL is sent again to a process that did not end after it.
const UNSTOPPABLE_RETRY_MS: u64 = 30_000;
/// A healthy member on this machine answers a Status call sooner, and so gets no second call.
const PROMPT_STATUS: Duration = Duration::from_millis(25);

/// The answers of all members to a Status call.
#[derive(Debug, Default)]
struct StatusAnswers {
    statuses: BTreeMap<NodeName, Status>,
    /// Members that rejected the call for lack of permission, with the reason.
    refused: BTreeMap<NodeName, CallRefusal>,
}

/// What the files of one node say about it. Its member is asked afterwards.
pub(crate) struct LocalNode {
    reading: ProcessReading,
    pub(crate) disk: Disk,
    /// The configuration with which the node was last started.
    pub(crate) config: Option<NodeConfig>,
    /// The member that was last started on the node.
    pub(crate) stamp: Option<DataOwner>,
    /// The founding that the node has agreed to, until its engine runs.
    pub(crate) promised: Option<FoundingId>,
    /// Whether the node has not served yet with what it was last started with.
    pub(crate) on_trial: bool,
}

impl LocalNode {
    pub(crate) fn process(&self) -> &Process {
        &self.reading.process
    }

    /// The peer URL with which the node was last started.
    fn peer_url(&self) -> Option<&str> {
        Some(self.config.as_ref()?.initial_advertise_peer_urls.first()?)
    }

    /// How many MiB the node's process has read. At the founding barrier, a node asks the other
    /// nodes again and again until they are ready. What it reads then is not counted, because it is
    /// no progress.
    pub(crate) fn read_mib(&self) -> u64 {
        let past_barrier =
            self.reading.state.as_ref().filter(|state| state.phase != NodePhase::Barrier);
        past_barrier.map_or(0, |state| state.read_mib)
    }

    /// Which certificates the running engine has loaded.
    pub(crate) fn tls(&self) -> Option<&TlsReport> {
        self.running_state()?.tls.as_ref()
    }

    /// What the running node has found in the data of its upstream etcd; `None` if it has not looked.
    pub(crate) fn etcd_findings(&self) -> Option<quorate_cluster::EtcdFindings> {
        self.running_state()?.etcd
    }

    /// Whether the node runs the embedded engine, which has no process of its own.
    pub(crate) fn is_embedded(&self) -> bool {
        self.running_state().is_some_and(|state| state.engine.as_ref() == Some(&state.wrapper))
    }

    /// Whether the node runs an upstream etcd as a child process.
    fn is_upstream(&self) -> bool {
        self.running_state().is_some_and(|state| state.engine.is_some()) && !self.is_embedded()
    }

    /// Whether the data directory was deleted under the running engine.
    pub(crate) fn is_data_gone(&self) -> bool {
        self.running_state().is_some_and(|state| state.data_gone)
    }

    /// The content of the state file, if the node runs.
    fn running_state(&self) -> Option<&NodeState> {
        match self.process() {
            Process::Running { .. } => self.reading.state.as_ref(),
            Process::Stopped | Process::Preparing | Process::Unknown(_) => None,
        }
    }

    /// How a stopped node ended, as the node wrote it or as its parent process saw it (`observed`).
    /// For a running node, the reason why its engine cannot begin to serve, if it reports one.
    pub(crate) fn exit(&self, observed: Option<Exit>) -> Option<Exit> {
        let state = self.reading.state.as_ref();
        match self.process() {
            Process::Stopped => {}
            Process::Running { .. } => return state.and_then(|state| state.complaint.clone()),
            Process::Preparing | Process::Unknown(_) => return None,
        }

        let ended = state.filter(|state| state.phase == NodePhase::Ended);
        let written = ended.and_then(|state| state.exit.clone());
        // An exit whose time lies in the future would otherwise hide all later ones.
        let is_misdated = |exit: &Exit| observed.is_some() && exit.at.is_in_future(Clock.now());
        later_exit(written.filter(|exit| !is_misdated(exit)), observed)
    }
}

/// The engine of a node. The two engines form no cluster together, so one upstream etcd also speaks for a
/// node whose files cannot be read.
fn engine_of(name: &NodeName, nodes: &BTreeMap<NodeName, LocalNode>) -> Option<Engine> {
    if nodes.get(name).is_some_and(LocalNode::is_embedded) {
        return Some(Engine::Embedded);
    }
    nodes.values().any(LocalNode::is_upstream).then_some(Engine::Etcd)
}

impl LocalNodes {
    /// Reads the state of all nodes and of the cluster once.
    pub(crate) async fn read_observation(
        &mut self,
        wanted: &Wanted,
    ) -> Result<Observed, LocalError> {
        let file = self.read_record_file(wanted)?;
        let mut rollout = self.read_rollout(wanted);
        let names: BTreeSet<_> =
            self.home.nodes()?.into_iter().chain(wanted.nodes.keys().cloned()).collect();
        let local_nodes = self.read_local_nodes(names);
        if local_nodes.values().any(|node| node.config.as_ref().is_some_and(NodeConfig::uses_tls)) {
            self.load_certificates();
        }

        let endpoints: BTreeMap<_, _> = local_nodes
            .iter()
            .filter(|(name, local_node)| self.may_run(name, local_node.process()))
            .filter_map(|(name, node)| Some((name.clone(), client_url(wanted, name, node)?)))
            .collect();
        let StatusAnswers { statuses, refused } =
            self.read_statuses(&endpoints, &local_nodes).await;

        // These nodes gave no Status, but do not count as silent: some are still starting, the
        // others rejected the call for lack of permission.
        let mut starting_or_refused =
            nodes_answering_peers(&self.certificates.peer_client, &local_nodes, &statuses).await;
        starting_or_refused
            .retain(|name| self.history.may_be_starting(name, self.clock.steady_now()));
        starting_or_refused.extend(refused.keys().cloned());

        // A member of another cluster may answer at these addresses. It is not asked for the member
        // list.
        let expected = file.record.founding.as_ref().map(Founding::cluster_id);
        let is_in_cluster =
            |status: &Status| expected.is_none_or(|cluster| status.cluster == cluster);
        let knows_leader = |status: &Status| is_in_cluster(status) && status.leader.is_some();
        let endpoints_with_leader: Vec<_> = endpoints
            .iter()
            .filter(|(name, _)| statuses.get(*name).is_some_and(knows_leader))
            .map(|(_, url)| url.clone())
            .collect();
        let members = membership::read_member_list(
            &self.client,
            &endpoints_with_leader,
            statuses.len(),
            refused.values().next(),
            file.record.founding.as_ref(),
        )
        .await;
        rollout.releases = observed_releases(&statuses, |name| engine_of(name, &local_nodes));
        self.client_urls = endpoints;
        if !endpoints_with_leader.is_empty() {
            self.endpoints = endpoints_with_leader;
        }

        // The time is read after all answers have come. Otherwise the time that the calls take
        // would count as time for which a state has lasted. The steady clock is used because that
        // time must not change when somebody sets the wall clock.
        let now = self.clock.steady_now();
        self.last_statuses = statuses
            .iter()
            .map(|(name, status)| (name.clone(), LastStatus { status: status.clone(), at: now }))
            .collect();

        let tls: Vec<_> = local_nodes.values().filter_map(|node| node.tls().cloned()).collect();
        let has_quorum = members.known().is_some();
        let mut nodes = BTreeMap::new();
        for (name, local_node) in local_nodes {
            let status = statuses.get(&name);
            let health =
                self.history.assess_health(&name, local_node.process(), status, &statuses, now);
            if starting_or_refused.contains(&name) {
                self.history.restart_unhealthy_time(&name, now);
            }
            let seen = self.observed_node(wanted, &name, local_node, health, has_quorum, now);
            nodes.insert(name, seen);
        }
        self.add_engine_findings(&mut nodes, &statuses).await;

        let volume =
            |name: &NodeName| Some((name.clone(), self.home.node_home(name).data_volume()?));
        let volumes = nodes.keys().filter_map(volume).collect();
        let record = file.record;
        let statuses = &statuses;
        let tls = tls.iter().collect();
        Ok(self.history.conclude(
            wanted,
            Readings { now, record, members, nodes, statuses, volumes, tls, rollout },
        ))
    }

    /// Reads the files of these nodes.
    fn read_local_nodes(&self, names: BTreeSet<NodeName>) -> BTreeMap<NodeName, LocalNode> {
        let read = |name: NodeName| {
            let mut local_node = read_node(&self.home.node_home(&name));
            if self.is_unstoppable(&name) && local_node.reading.process != Process::Stopped {
                let why = "it was killed and its process has not ended: its disk may hang";
                local_node.reading.process = Process::Unknown(why.to_owned());
            }
            (name, local_node)
        };
        names.into_iter().map(read).collect()
    }

    /// Adds to each node whose member answers why the installed etcd would refuse to start there,
    /// and the vote that the node does not report.
    async fn add_engine_findings(
        &mut self,
        nodes: &mut BTreeMap<NodeName, ObservedNode>,
        statuses: &BTreeMap<NodeName, Status>,
    ) {
        let peer_client = self.certificates.peer_client.clone();
        let client = self.status_client.clone();

        for (name, node) in nodes {
            let Some((status, url)) = statuses.get(name).zip(node.peer_url.as_ref()) else {
                continue;
            };
            node.engine_refusal =
                Box::pin(self.find_engine_refusal(name, status, url, &peer_client, &client)).await;
            if let Some(vote) = Box::pin(self.find_unreported_vote(name, status)).await {
                node.etcd.vote = vote;
            }
        }
    }

    /// A node whose files cannot be read may run, and without its answer the quorum would seem lost.
    fn may_run(&self, name: &NodeName, process: &Process) -> bool {
        match process {
            Process::Running { .. } => true,
            Process::Unknown(_) => !self.is_unstoppable(name),
            Process::Stopped | Process::Preparing => false,
        }
    }

    /// Fails if the files of a node could not be read. A command may be able to read them, and would then
    /// not know why nothing is repaired.
    pub(crate) fn check_nodes_readable(&self, seen: &Observed) -> Result<(), LocalError> {
        let mut nodes = seen.nodes.iter().filter(|(name, _)| !self.is_unstoppable(name));
        nodes.try_for_each(|(_, node)| match &node.process {
            Process::Unknown(why) => Err(LocalError::UnreadableNode(why.clone())),
            _ => Ok(()),
        })
    }

    /// Whether a process of this node did not end after SIGKILL a short while ago. To wait for it
    /// again before each step would only delay the steps for the other nodes.
    fn is_unstoppable(&self, name: &NodeName) -> bool {
        let since = |at: &Timestamp| self.clock.steady_now().since(*at);
        self.unstoppable.get(name).is_some_and(|at| since(at) < UNSTOPPABLE_RETRY_MS)
    }

    async fn read_statuses(
        &self,
        endpoints: &BTreeMap<NodeName, String>,
        local_nodes: &BTreeMap<NodeName, LocalNode>,
    ) -> StatusAnswers {
        let calls = endpoints.iter().map(|(name, url)| async move {
            let peer_url = local_nodes.get(name).and_then(LocalNode::peer_url);
            tokio::select! {
                biased;
                answer = self.status_client.status(url) => Some((name.clone(), answer)),
                () = await_unready(&self.certificates.peer_client, peer_url) => None,
            }
        });

        let mut answers = StatusAnswers::default();
        for (name, answer) in join_all(calls).await.into_iter().flatten() {
            match answer {
                Ok(status) => {
                    answers.statuses.insert(name, status);
                }
                // Only a refusal for lack of permission is kept. For any other error, the member
                // counts as silent, and its own log has the reason.
                Err(error) => {
                    if let Some(why) = authorization_refusal(&error) {
                        answers.refused.insert(name, why);
                    }
                }
            }
        }
        answers
    }

    /// Combines what was read of one node with since when it is so.
    fn observed_node(
        &mut self,
        wanted: &Wanted,
        name: &NodeName,
        local_node: LocalNode,
        health: Health,
        quorum_answers: bool,
        now: Timestamp,
    ) -> ObservedNode {
        let process = local_node.process();
        let read_mib = local_node.read_mib();
        let since = self.history.record_node(name, process, read_mib, health, quorum_answers, now);
        let exit = local_node.exit(self.unreported_exits.get(name));
        let wanted = &wanted.with_fallback(self.rollout.fallback.as_ref());

        ObservedNode {
            process_since: since.process,
            stamp: local_node.stamp.clone(),
            promised: local_node.promised,
            exit: exit.map(|exit| self.history.with_steady_time(name, exit, self.clock.now(), now)),
            data_gone: local_node.is_data_gone(),
            etcd: local_node.etcd_findings().unwrap_or_default(),
            peer_url: local_node.peer_url().map(str::to_owned),
            outdated: is_outdated(wanted, name, &self.home.node_home(name), &local_node)
                || self.has_other_etcd(name)
                || local_node
                    .etcd_findings()
                    .is_some_and(|findings| findings.needs_restart(wanted))
                || local_node.tls().is_some_and(|tls| tls.needs_restart(&self.certificates.cas)),
            on_trial: local_node.on_trial,
            engine_refusal: None,
            awaits_machine: false,
            unreachable_since: None,
            unhealthy_since: since.unhealthy,
            process: local_node.reading.process,
            disk: local_node.disk,
            health,
        }
    }
}

/// Returns only if the member says that it has had no quorum since its start. It would let a call wait for
/// its whole time limit, in each observation of an outage.
async fn await_unready(client: &PeerClient, peer_url: Option<&str>) {
    tokio::time::sleep(PROMPT_STATUS).await;
    if let Some(url) = peer_url
        && Box::pin(client.is_ready(url, TimeLimit::Answer)).await.is_ok_and(|is_ready| !is_ready)
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// The nodes that answer on their peer port but not on their client port.
///
/// etcd opens its client port only after the cluster has committed the member's attributes, which
/// takes a quorum. If that proposal is lost, etcd repeats it after 7 s. Such a node is still
/// starting and not silent. A frozen node answers on neither port.
async fn nodes_answering_peers(
    client: &PeerClient,
    local_nodes: &BTreeMap<NodeName, LocalNode>,
    statuses: &BTreeMap<NodeName, Status>,
) -> BTreeSet<NodeName> {
    let without_status = local_nodes.iter().filter(|(name, local_node)| {
        matches!(local_node.reading.process, Process::Running { .. })
            && !statuses.contains_key(*name)
    });

    let calls = without_status.filter_map(|(name, local_node)| {
        let url = local_node.peer_url()?;
        Some(async move {
            let answers = client.version(url, TimeLimit::Answer).await.is_ok();
            answers.then(|| name.clone())
        })
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// The client URL of a running node, from the configuration with which it was started. If that is
/// unknown, from the spec.
fn client_url(wanted: &Wanted, name: &NodeName, local_node: &LocalNode) -> Option<String> {
    match &local_node.config {
        Some(config) => config.reconciler_url(),
        None => wanted.nodes.get(name)?.client_urls.first().cloned(),
    }
}

/// Reads the process, the data directory and the configuration of one node from its home.
pub(crate) fn read_node(home: &NodeHome) -> LocalNode {
    let mut reading = process::read_process(home);
    let disk = match reading.process {
        Process::Running { .. } => disk_of_running_node(home),
        Process::Stopped | Process::Preparing | Process::Unknown(_) => home.disk(),
    };
    let config = match read_config(home) {
        Ok(config) => config,
        // Without its configuration, the node's address is unknown. It cannot be asked for its
        // Status, so it must not count as silent.
        Err(unread) => {
            reading.process = Process::Unknown(unread);
            None
        }
    };

    let promised = first_start::promised_founding(home).ok().flatten();
    let on_trial = change_trial::is_on_trial(home, &disk);
    LocalNode { reading, disk, config, stamp: stamped_owner(home), promised, on_trial }
}

/// What the data directory of a running node holds, according to the stamp, a file in the node's
/// home that names the owner of the data. The log is not read while the engine writes it.
fn disk_of_running_node(home: &NodeHome) -> Disk {
    match home.read_stamp() {
        Ok(Some(stamp)) => Disk::Holds(DataOwner {
            cluster: stamp.cluster,
            member: stamp.member,
            founding: stamp.founding,
        }),
        Ok(None) => Disk::Unknown(format!(
            "{} lacks member.json, which says whose data it has",
            home.dir().display()
        )),
        Err(error) => Disk::Unknown(error.to_string()),
    }
}

/// The owner of the node's data according to the stamp, a file in the node's home. `None` if no
/// data was ever written after the stamp. Also `None` if the stamp cannot be read; the disk is then
/// reported as unknown, so the planner does not take the node for new.
fn stamped_owner(home: &NodeHome) -> Option<DataOwner> {
    let stamp = home.read_stamp().ok()??;
    if home.has_only_stamp() {
        return None;
    }
    Some(stamp.data_owner())
}

/// The later of the exit that the node wrote and the one that its parent process saw. If both are
/// of the same kind, the node's own text is kept with the later time.
fn later_exit(written: Option<Exit>, observed: Option<Exit>) -> Option<Exit> {
    match (written, observed) {
        (Some(written), Some(observed)) if observed.at > written.at => {
            Some(if observed.kind == written.kind {
                Exit { at: observed.at, ..written }
            } else {
                observed
            })
        }
        (written, observed) => written.or(observed),
    }
}

/// Whether the node was started with another configuration than the spec gives now. The `initial-*`
/// settings are not compared, because they have no effect on a node that has data.
fn is_outdated(wanted: &Wanted, name: &NodeName, home: &NodeHome, local_node: &LocalNode) -> bool {
    if !wanted.nodes.contains_key(name) {
        return false;
    }
    // If it is unknown with which configuration a running node was started, a restart gives it the
    // right one.
    let Some(last) = &local_node.config else {
        return matches!(local_node.reading.process, Process::Running { .. });
    };

    let data = home.data_dir();
    let now = render::node_config(wanted, &[], name, &data.to_string_lossy());
    let without_initial = |config: &NodeConfig| NodeConfig {
        initial_cluster: Vec::new(),
        initial_cluster_state: render::InitialState::New,
        initial_cluster_token: String::new(),
        initial_advertise_peer_urls: Vec::new(),
        ..config.clone()
    };
    without_initial(last) != without_initial(&now)
        || wanted.rollout.asks_for_restart(change_trial::last_restart_request(home).as_deref())
}

#[cfg(test)]
mod tests {
    use quorate_cluster::ExitKind;

    use super::*;

    /// A disk that is still full has to be reported again, however long ago it was first found
    /// full.
    #[test]
    fn the_latest_exit_counts_and_keeps_the_text_that_the_node_wrote() {
        let end = |kind, at, detail: &str| {
            Some(Exit { kind, member: None, at: Timestamp(at), detail: detail.to_owned() })
        };
        let own = || end(ExitKind::DiskFull, 1_000, "no room for the log");
        let again = later_exit(own(), end(ExitKind::DiskFull, 9_000, "full"));
        assert_eq!(again, end(ExitKind::DiskFull, 9_000, "no room for the log"));
        let other = || end(ExitKind::Unknown, 9_000, "read-only");
        assert_eq!(later_exit(own(), other()), other());
        assert_eq!(later_exit(own(), end(ExitKind::Unknown, 500, "read-only")), own());
    }
}
