//! Prepares a node's home for a start. It gathers what [`decide_start`] needs, and carries out the
//! decision up to the point at which the engine can be started.
//!
//! Everything happens under the node's lock. Data is moved away only after a quorum has confirmed
//! that its member was removed. Data that was moved away earlier may be deleted to make room.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::render::{InitialState, NodeConfig, initial_cluster_from_members};
use quorate_cluster::{
    ClusterId, Disk, EtcdVersion, ExitKind, FoundingId, Incarnation, Member, MemberId, MemberList,
    with_causes,
};

use super::barrier::{self, FoundingPlan, StartRefusal};
use super::data::EngineKind;
use super::decide::{Decision, StartContext, decide_start};
use super::engine_check::{check_engine, used_etcd_refusal};
use super::founders::{Founders, derive_founding_id};
use super::home::{
    HomeError, HomeLock, Layout, NodeHome, NodePhase, SetAside, Stamp, UnverifiedData,
};
use super::listen_urls;
use super::lone_founder::may_be_of_emptied_founder;
use super::peer_address::{self, find_data_origin};
use super::quorum_answer::{find_quorum_answer, list_of_only_started_voter, read_db_size};
use super::tls::NodeTls;

/// How long a peer may take to answer before it counts as not answering.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// What `quorate up`, the operator or a person asks for when starting a node, in addition to its
/// configuration.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartRequest {
    /// The ID of the founding, which is the recorded decision to create this cluster.
    pub founding: Option<FoundingId>,
    /// The member that the node is to run.
    pub expected_member: Option<MemberId>,
    /// The removed member whose data may be set aside, which means renamed and kept.
    pub replaced_member: Option<MemberId>,
    /// The member that ran on this node before. The request has it even if the whole disk of the
    /// node is lost.
    pub previous_member: Option<MemberId>,
    /// The member whose data the user trusts to be its only data (`--trust-data`).
    pub trusted_member: Option<MemberId>,
    /// The layout that new data gets. Existing data keeps its own.
    pub layout: Layout,
}

impl StartRequest {
    /// Whether a person started the node. The requests of `quorate up` and the operator always name
    /// a member, or the founding (the decision to create a cluster).
    pub(super) fn is_manual(&self) -> bool {
        let StartRequest {
            founding,
            expected_member,
            replaced_member,
            previous_member,
            trusted_member: _,
            layout: _,
        } = self;
        founding.is_none()
            && expected_member.is_none()
            && replaced_member.is_none()
            && previous_member.is_none()
    }
}

/// A node that is ready for its engine.
#[derive(Clone, Debug)]
pub struct PreparedNode {
    /// The configuration to start the engine with.
    pub config: NodeConfig,
    /// The member that the node runs.
    pub member: MemberId,
    /// Whether the member runs for the first time. If not, the engine must not start without its
    /// log, because it would vote again under an ID that has already voted.
    pub is_first_start: bool,
}

impl From<HomeError> for StartRefusal {
    fn from(error: HomeError) -> Self {
        let kind = match &error {
            full if full.is_disk_full() => ExitKind::DiskFull,
            HomeError::OtherMember { .. } => ExitKind::StaleData,
            _ => ExitKind::Unknown,
        };
        let cause = with_causes(&error);
        let fix = if error.is_forbidden() {
            let user_id = rustix::process::geteuid().as_raw();
            format!("; the user that runs the node has to own it: chown -R {user_id}")
        } else {
            String::new()
        };
        StartRefusal { kind, detail: format!("{cause}{fix}") }
    }
}

/// Decides how the node starts, and prepares its home for its engine. `etcd` is the engine's
/// version if it is an upstream one. `report_phase` is called before each phase.
///
/// # Errors
///
/// [`StartRefusal`], with the reason for which the node ends.
pub async fn prepare_node(
    home: &NodeHome,
    lock: &HomeLock,
    config: NodeConfig,
    request: StartRequest,
    etcd: Option<EtcdVersion>,
    tls: &NodeTls,
    mut report_phase: impl FnMut(NodePhase),
) -> Result<PreparedNode, StartRefusal> {
    lock_data(home, lock)?;
    let engine = EngineKind::of(etcd);
    let founding_ids = Founders::of(&config).map(|it| it.ids());
    let stamp = find_stamp(home, request)?;
    let founding = request.founding.unwrap_or_else(|| derive_founding_id(&config));
    let mut context = StartContext {
        name: config.name.clone(),
        state: config.initial_cluster_state,
        expected_member: request.expected_member,
        replaced_member: request.replaced_member,
        peer_urls: config.initial_advertise_peer_urls.clone(),
        founding_ids,
        founding: request.founding,
        stamp: stamp.map(|s| s.data_owner()),
        is_stamp_of_founding: stamp.is_none_or(|s| s.founding.is_none_or(|f| f == founding)),
        has_promised: home.read_promise()? == Some(founding) || home.has_started_without_log(),
        previous_member: request.previous_member,
        home: home.dir().display().to_string(),
        data_origin: None,
    };
    let mut live = find_quorum_answer(&other_peer_urls(&config), tls).await;
    let disk = home.disk();
    let can_call = engine == EngineKind::Embedded && request.is_manual() && disk != Disk::Empty;
    live.take_if(|it| {
        can_call && stamp.is_some_and(|own| may_be_of_emptied_founder(it, own.member))
    });
    let (unverified, is_moved) = find_unverified_data(home, &config, request)?;
    if let Some(data) = &unverified {
        peer_address::check_data_engine(engine, home, data)?;
        // If a process of this machine uses the port, the error names that process. Otherwise it
        // would be taken for the same member on another machine.
        listen_urls::check_ports_free(&config)?;
        peer_address::ask_stored_peers(&mut live, home, data, &config, tls).await;
        let trusted = request.trusted_member;
        let mut data_origin = find_data_origin(home, data, &config, live.as_ref(), trusted).await;
        // For an upstream etcd, only the settings say so, and those of a founder list no later members.
        data_origin.is_only_member &= is_moved || engine == EngineKind::Embedded;
        context.data_origin = Some(data_origin);
    }
    if live.is_none() && engine == EngineKind::Upstream && has_never_run(&disk, &context) {
        live = list_of_only_started_voter(&other_peer_urls(&config), &context.peer_urls, tls).await;
    }
    let decision = decide_start(&disk, &context, live.as_ref());
    check_engine(etcd, &decision, &context, home, &config, live.as_ref(), tls).await?;
    match decision {
        Decision::Refuse { kind, detail } => {
            Err(with_asked_peers(refusal(kind, detail), &context, live.as_ref(), &config))
        }
        Decision::StartFromData { member } => {
            listen_urls::check_ports_free(&config)?;
            if engine == EngineKind::Embedded && !home.move_unused_etcd_aside(lock)? {
                return Err(used_etcd_refusal(home).await);
            }
            if let (Some(data), Some(data_origin)) = (&unverified, &context.data_origin) {
                peer_address::restore_stamp(home, lock, data, data_origin)?;
            }
            peer_address::save_peer_urls(home, lock, &config, live.as_ref(), &context);
            home.clear_promise(lock)?;
            Ok(PreparedNode { config, member, is_first_start: false })
        }
        Decision::StartNewCluster => {
            let unlisted = || refusal(ExitKind::NameNotInCluster, "the own name is not listed");
            let (cluster, member) = founding_ids.ok_or_else(unlisted)?;
            peer_address::check_listed_address(&config)?;
            // This is checked before the stamp, the record of whose data the node has, is written,
            // because from then on an empty disk counts as lost data.
            listen_urls::check_ports_free(&config)?;
            report_phase(NodePhase::Barrier);
            let plan = founding_plan(&config, founding, cluster, member, etcd, tls);
            let promise = || Ok(home.write_promise(lock, founding)?);
            barrier::wait_for_agreement(&plan, context.has_promised, promise).await?;
            report_phase(NodePhase::Preparing);
            home.unmark_first_start(lock)?;
            let stamp = new_stamp(cluster, member, Some(founding))?;
            stamp_home(home, lock, &stamp, &config, request.layout)?;
            Ok(PreparedNode { config, member, is_first_start: true })
        }
        Decision::JoinCluster { member, set_aside } => {
            let no_list = || refusal(ExitKind::NoPeers, "the member list is gone");
            let mut live = live.ok_or_else(no_list)?;
            listen_urls::check_ports_free(&config)?;
            let needed = required_bytes(&live, engine, tls).await?;
            if set_aside.is_some() {
                // A quorum is asked again right before the member's data is moved (safety 6, 13).
                let again = find_quorum_answer(&other_peer_urls(&config), tls).await;
                let what = "no quorum answers any more; nothing was set aside";
                let again = again.ok_or_else(|| refusal(ExitKind::NoPeers, what))?;
                let same = Decision::JoinCluster { member, set_aside };
                if decide_start(&home.disk(), &context, Some(&again)) != same {
                    let what = "the member list has changed meanwhile; nothing was set aside";
                    return Err(refusal(ExitKind::NoPeers, what));
                }
                live = again;
            }
            free_disk_space(home, needed, &live, request.founding)?;
            set_aside.map(|former| home.set_aside(lock, former)).transpose()?;
            home.unmark_first_start(lock)?;
            let config = joining_config(config, &live, member);
            let stamp = new_stamp(live.cluster, member, request.founding)?;
            stamp_home(home, lock, &stamp, &config, request.layout)?;
            home.clear_promise(lock)?;
            Ok(PreparedNode { config, member, is_first_start: true })
        }
    }
}

/// Adds the peers to a refusal that could be another decision if more of them had answered.
fn with_asked_peers(
    StartRefusal { kind, detail }: StartRefusal,
    context: &StartContext,
    live: Option<&MemberList>,
    config: &NodeConfig,
) -> StartRefusal {
    let needs_more_peers = kind == ExitKind::NoPeers
        || kind == ExitKind::StaleData && live.is_none() && context.data_origin.is_some();
    let peers = needs_more_peers.then(|| describe_asked_peers(config));
    StartRefusal { kind, detail: detail + &peers.unwrap_or_default() }
}

/// The stamp in the home. If the home of a node that a person starts was lost, the copy in the data
/// directory shows whose data this is.
fn find_stamp(home: &NodeHome, request: StartRequest) -> Result<Option<Stamp>, HomeError> {
    match home.read_stamp()? {
        None if request.is_manual() => home.read_stamp_in_data_dir(),
        stamp => Ok(stamp),
    }
}

/// Finds data that could be a copy of another node's. The flag is true if the home came with the
/// data, and this node does not have the member's address.
fn find_unverified_data(
    home: &NodeHome,
    config: &NodeConfig,
    request: StartRequest,
) -> Result<(Option<UnverifiedData>, bool), StartRefusal> {
    if !request.is_manual() {
        return Ok((None, false));
    }
    let unverified = home.unverified_data()?;
    if unverified.is_some() {
        return Ok((unverified, false));
    }
    let moved = home.find_moved_data(|urls| peer_address::is_reached_at(config, urls))?;
    let is_moved = moved.is_some();
    Ok((moved, is_moved))
}

/// The peers that were asked for the member list, for the error message if no quorum confirmed one.
fn describe_asked_peers(config: &NodeConfig) -> String {
    match other_peer_urls(config).as_slice() {
        [] => " (--initial-cluster names no other member to ask)".to_owned(),
        peers => format!(" (asked: {})", peers.join(", ")),
    }
}

/// Whether there is no sign that a member ever ran on this node, so that none can have voted.
fn has_never_run(disk: &Disk, context: &StartContext) -> bool {
    *disk == Disk::Empty
        && context.state == InitialState::Existing
        && context.stamp.is_none()
        && !context.has_promised
        && context.previous_member.is_none()
}

/// Locks the data directory, also against processes that use another home.
pub(super) fn lock_data(home: &NodeHome, lock: &HomeLock) -> Result<(), StartRefusal> {
    if lock.lock_data(home)? {
        return Ok(());
    }
    let what = format!(
        "another process uses the data in {}: an etcd that runs by itself, or another container on \
         the same volume; stop it first",
        home.data_dir().display()
    );
    Err(refusal(ExitKind::Locked, what))
}

pub(super) fn refusal(kind: ExitKind, detail: impl Into<String>) -> StartRefusal {
    StartRefusal { kind, detail: detail.into() }
}

/// The input of the founding barrier, where the nodes of a new cluster wait for each other.
fn founding_plan(
    config: &NodeConfig,
    founding: FoundingId,
    cluster: ClusterId,
    member: MemberId,
    etcd: Option<EtcdVersion>,
    tls: &NodeTls,
) -> FoundingPlan {
    let mut urls = BTreeMap::<_, Vec<_>>::new();
    for (name, url) in other_members(config) {
        urls.entry(name.clone()).or_default().push(url.clone());
    }
    FoundingPlan {
        founding,
        cluster,
        node: config.name.clone(),
        member,
        etcd,
        listen_urls: config.listen_peer_urls.clone(),
        tls: tls.peers.clone(),
        other_peer_urls: urls,
    }
}

/// The peer URLs of the other members in the initial cluster.
pub(super) fn other_peer_urls(config: &NodeConfig) -> Vec<String> {
    other_members(config).map(|(_, url)| url.clone()).collect()
}

/// The names and peer URLs of the other members in the initial cluster.
fn other_members(config: &NodeConfig) -> impl Iterator<Item = &(String, String)> {
    let own = &config.initial_advertise_peer_urls;
    config.initial_cluster.iter().filter(|(name, url)| *name != config.name && !own.contains(url))
}

/// How many bytes the data of a joining member needs: 1.2 times the size of the largest store in
/// the cluster, and space for the log.
async fn required_bytes(
    live: &MemberList,
    engine: EngineKind,
    tls: &NodeTls,
) -> Result<u64, StartRefusal> {
    let sizes = join_all(live.members.iter().map(|it| read_db_size(it, tls))).await;
    let size = sizes.into_iter().flatten().max().ok_or_else(|| {
        refusal(ExitKind::NoPeers, "no member says how much room its data needs; nothing was moved")
    })?;
    Ok(size.saturating_add(size / 5).saturating_add(engine.log_reserve_bytes()))
}

/// Deletes the set-asides of removed members, beginning with the oldest, until `needed` bytes are
/// free. None is deleted if all of them would not be enough. This is only called when nothing else
/// can prevent the start that needs the space.
fn free_disk_space(
    home: &NodeHome,
    needed: u64,
    live: &MemberList,
    founding: Option<FoundingId>,
) -> Result<(), StartRefusal> {
    if home.free_bytes()? >= needed {
        return Ok(());
    }
    home.finish_pruning()?;
    let retention = home.retention(live, founding)?;
    let prunable = retention.prunable.iter().map(SetAside::bytes).sum::<Result<u64, _>>()?;
    let is_enough = home.free_bytes()?.saturating_add(prunable) >= needed;
    for aside in retention.prunable {
        if is_enough && home.free_bytes()? < needed {
            tracing::warn!(gone = aside.name, needed, "a set-aside is deleted to make room");
            home.delete_set_asides(&[aside])?;
        }
    }
    let (dir, free) = (home.dir().display(), home.free_bytes()?);
    if free >= needed {
        return Ok(());
    }
    let kept = retention.warnings.first().map(|it| format!("; {it}")).unwrap_or_default();
    let what = format!(
        "{dir} has {free} bytes free and the cluster's data needs {needed}: make room there; \
         nothing was moved{kept}"
    );
    Err(refusal(ExitKind::DiskFull, what))
}

pub(super) fn new_stamp(
    cluster: ClusterId,
    member: MemberId,
    founding: Option<FoundingId>,
) -> Result<Stamp, StartRefusal> {
    Ok(Stamp::new(cluster, member, Incarnation(random_id()?), founding))
}

pub(super) fn random_id() -> Result<u64, StartRefusal> {
    getrandom::u64().map_err(|e| refusal(ExitKind::Unknown, format!("no random numbers: {e}")))
}

/// Writes the stamp, which says whose data the node has, into the home and into a new, empty data
/// directory. This is done before the engine runs for the first time.
fn stamp_home(
    home: &NodeHome,
    lock: &HomeLock,
    stamp: &Stamp,
    config: &NodeConfig,
    layout: Layout,
) -> Result<(), StartRefusal> {
    home.set_leftovers_aside(lock, stamp.member)?;
    home.write_stamp(lock, stamp)?;
    home.create_data_dir()?;
    home.begin_layout(lock, layout)?;
    home.write_stamp_copy(lock, stamp, &config.initial_advertise_peer_urls)?;
    lock_data(home, lock)
}

/// The configuration of a joining member. Its initial cluster is made from the member list that a
/// quorum confirmed. The configured one only provides names for members that have not published
/// any.
fn joining_config(config: NodeConfig, live: &MemberList, own: MemberId) -> NodeConfig {
    let known = |member: &Member| {
        let listed = config.initial_cluster.iter().find(|(_, url)| member.peer_urls.contains(url));
        listed.map(|(name, _)| name.clone())
    };
    let initial_cluster =
        initial_cluster_from_members(&live.members, &config.name, Some(own), known);
    let own_urls = live.members.iter().find(|m| m.id == own).map(|m| m.peer_urls.clone());
    NodeConfig {
        initial_cluster,
        initial_cluster_state: InitialState::Existing,
        initial_advertise_peer_urls: own_urls
            .unwrap_or_else(|| config.initial_advertise_peer_urls.clone()),
        ..config
    }
}
