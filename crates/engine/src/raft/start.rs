//! Opens the data of a raft node, or creates it, and starts all parts of the node.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver;
use quorate_io::clock::{Clock, Moment};
use quorate_io::sockets::AddressInUse;
use quorate_io::tls::Tls;
use tokio::sync::{Notify, watch};

use super::adapter::codec;
use super::adapter::log_storage::LogStorage;
use super::adapter::network::PeerNetwork;
use super::adapter::state_machine::{Raft, StateMachineAdapter};
use super::adapter::types::{Entry, MemberInfo, Membership, StoredMembership, log_id};
use super::applied_state::{AppliedState, RaftShared};
use super::config::{FoundingMember, InvalidTimings, RaftConfig, RaftOptions};
use super::exit::ExitSignal;
use super::member::commit_progress::CommitProgress;
use super::member::election::ElectionTimer;
use super::member::read_barrier::ReadBarrier;
use super::metrics::Counters;
use super::node::{NodeInner, NodeTasks, RaftNode};
use super::pending_proposals::PendingProposals;
use super::snapshot::cache::OutgoingSnapshotCache;
use super::snapshot::checkpointer::{self, Checkpointer, LogRetention};
use super::snapshot::incoming::SnapshotReceiver;
use super::snapshot::room;
use super::state_lock::StateLock;
use super::store_hash::StoreHashes;
use crate::apply::{ApplyError, MemberAttributes, OpenStateError, OperationCounts, State};
use crate::checkpoint::{Checkpoint, CheckpointDirectory, DiskCheckpoint};
use crate::durations::Stopwatch;
use crate::log::{Log, LogError, MemberIds};
use crate::logins::Logins;
use crate::mvcc::{RecordSource, Revision, StoreError};
use crate::platform::locks::Mutex;
use crate::platform::{BoundPort, InjectedBug, net, threads};
use crate::replica::RaftStatus;
use crate::transport::{Identity, InFlightLimit, PeerServer, Peers, TransportLimits, serve};
use crate::watch::ChangeListener;
use crate::{log, platform};

/// Verifying this much takes some milliseconds, and covers a small store. The scrub does the rest.
const VERIFIED_BYTES_AT_START: usize = 16 << 20;

/// Why a raft node cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log cannot be opened.
    #[error("the log cannot be opened")]
    Log(#[from] LogError),
    /// The checkpoint cannot be opened, and cannot be built again from the log, whose first entries
    /// were purged.
    #[error("the checkpoint cannot be opened")]
    Checkpoint(#[from] StoreError),
    /// The checkpoint can be opened, but does not contain a valid state.
    #[error("the checkpoint contains no valid state")]
    State(#[from] OpenStateError),
    /// The log belongs to another member or cluster, or to other data of this member (its
    /// incarnation differs).
    #[error("the log in {} is that of member {} of cluster {}", path.display(), found.member, found.cluster)]
    ForeignLog {
        /// The directory of the log.
        path: PathBuf,
        /// The IDs that the log contains.
        found: MemberIds,
    },
    /// The checkpoint has another incarnation for this member than its log has.
    #[error("{} and the log beside it are not of the same data; put this member's own store back, or replace the member", .0.display())]
    ForeignCheckpoint(PathBuf),
    /// Acknowledged entries are missing: they were purged from the log, but the checkpoint ends
    /// before them. The member has to be replaced.
    #[error("the log begins after entry {purged}, the checkpoint ends at entry {applied}")]
    MissingEntries {
        /// The index of the last entry that was purged from the log.
        purged: u64,
        /// The index of the last entry that the checkpoint contains.
        applied: u64,
    },
    /// The list of founding members is invalid.
    #[error("the initial members are not valid: {0}")]
    InvalidFoundingMembers(String),
    /// The heartbeat interval and the election timeout do not fit together.
    #[error(transparent)]
    Timings(#[from] InvalidTimings),
    /// openraft refuses the configuration or the stored data, or a thread has failed.
    #[error("raft does not start: {0}")]
    Raft(String),
    /// Another process listens on the peer port.
    #[error(transparent)]
    AddressInUse(#[from] AddressInUse),
    /// The operating system provided no random number.
    #[error("no random number could be had: {0}")]
    Random(String),
}

impl From<ApplyError> for StartError {
    fn from(error: ApplyError) -> StartError {
        match error {
            ApplyError::Store { source, .. } => StartError::Checkpoint(source),
            other => StartError::Raft(other.to_string()),
        }
    }
}

impl StartError {
    /// Whether the data on disk is damaged, so that the member has to be replaced.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            StartError::Log(LogError::Damaged(_))
                | StartError::Checkpoint(StoreError::Damaged(_))
                | StartError::State(
                    OpenStateError::Damaged { .. } | OpenStateError::Store(StoreError::Damaged(_))
                )
                | StartError::MissingEntries { .. }
        )
    }

    /// Whether the disk is full.
    pub fn is_full(&self) -> bool {
        match self {
            StartError::Log(error) => error.is_full(),
            StartError::Checkpoint(error) | StartError::State(OpenStateError::Store(error)) => {
                matches!(error, StoreError::Full(_))
            }
            _ => false,
        }
    }
}

/// The opened data of a node.
struct OpenedData {
    log: Log,
    checkpoint_directory: CheckpointDirectory,
    checkpoint: Arc<dyn Checkpoint>,
    applied_state: AppliedState,
}

/// Starts a raft node. When this returns, the node serves its peers and has applied all entries
/// that its own log knows to be committed. See [`RaftNode::wait_ready`] for when it can serve
/// clients.
///
/// # Errors
///
/// [`StartError`].
pub fn start(config: RaftConfig) -> BoxFuture<'static, Result<RaftNode, StartError>> {
    // Without the box, every crate that calls this would compile all of raft again.
    Box::pin(start_node(config))
}

async fn start_node(config: RaftConfig) -> Result<RaftNode, StartError> {
    let RaftConfig { ids, dir, is_first_start, founders, initial_peer_urls, ports, .. } = config;
    let RaftConfig { name, client_urls, options, change_listener, tls_ports, tls, .. } = config;
    let openraft = options.openraft_config()?;
    let quota = options.quota_bytes;
    let started_at = Clock.monotonic();
    let opened = threads::run_blocking(move || open_data(&dir, ids, is_first_start, quota)).await;
    let OpenedData { log, checkpoint_directory, checkpoint, applied_state } =
        opened.ok_or_else(opening_stopped_error)??;
    finish_snapshot_installation(&log, &applied_state).await?;
    append_founding_membership(&log, ids, founders).await?;
    log_opened_data(&log, &applied_state, started_at);

    let clock = Clock;
    let election_timer = Arc::new(ElectionTimer::new(&openraft, options.election_timeout, clock));
    let log_storage = LogStorage::new(log.clone(), Arc::clone(&election_timer));
    let shared = share_state(ids, applied_state, &log_storage, change_listener, &options)?;
    let retention = retention_from_options(&options);
    let persisted = log_storage.persisted_entries();
    let checkpointer =
        Checkpointer::new(Arc::clone(&shared), persisted, log.clone(), retention, checkpoint)?;
    let tasks = Arc::new(NodeTasks::default());
    tasks.spawn(Arc::clone(&checkpointer).run());

    let limits = transport_limits(&options);
    let identity =
        Identity { cluster: ids.cluster, member: ids.member, incarnation: ids.incarnation };
    let peers = Peers::with_tls(identity, limits.clone(), clock, tls.clone());
    let snapshot_cache = Arc::new(OutgoingSnapshotCache::default());
    let network = PeerNetwork {
        shared: Arc::clone(&shared),
        peers,
        checkpointer: Arc::clone(&checkpointer),
        snapshot_cache: Arc::clone(&snapshot_cache),
        acknowledgements: Arc::default(),
        commit_index: log_storage.commit_index(),
        election_timer: Arc::clone(&election_timer),
    };
    let state_machine = StateMachineAdapter {
        shared: Arc::clone(&shared),
        checkpointer: Arc::clone(&checkpointer),
        snapshot_cache,
        prefetch: log_storage.prefetch(),
    };
    let raft =
        Raft::new(ids.member.0, Arc::new(openraft), network.clone(), log_storage, state_machine)
            .await;
    let raft = raft.map_err(|it| StartError::Raft(it.to_string()))?;
    checkpointer.start_purging(&raft);
    // The operations that were applied so far were counted by an earlier process, so the counts
    // begin at zero.
    shared
        .applied_state
        .writer()
        .await
        .lock()
        .state
        .set_operation_counts(OperationCounts::default());
    let listeners = match listen_for_peers(ports, tls_ports, &tls) {
        Ok(listeners) => listeners,
        Err(taken) => {
            // Nothing is served yet, so it does not matter if openraft fails to shut down.
            let _ = raft.shutdown().await;
            return Err(taken.into());
        }
    };
    log_peer_port_open(&shared, started_at);

    let inner = Arc::new(NodeInner {
        shared,
        checkpointer,
        network,
        raft_status: watch::Sender::new(initial_raft_status(&raft)),
        raft,
        log,
        snapshot_receiver: SnapshotReceiver::new(checkpoint_directory, &options),
        store_hashes: StoreHashes::default(),
        options,
        read_barrier: ReadBarrier::default(),
        commit_progress: CommitProgress::default(),
        election_timer,
        membership_change_lock: tokio::sync::Mutex::default(),
        last_leader_message: Mutex::default(),
        leader_returned: Notify::new(),
        leader_since: Mutex::default(),
        unpublished_incarnations: Mutex::default(),
        unknown_caller: watch::Sender::new(None),
        is_ready: false.into(),
        stopping: watch::Sender::new(false),
    });
    let (member, incarnation) = (ids.member.0, ids.incarnation.0);
    let published = MemberAttributes { member, name, client_urls, incarnation };
    spawn_tasks(&tasks, &inner, published, initial_peer_urls);
    tasks.spawn_peer_server(serve_peers(listeners, &inner, &limits));
    Ok(RaftNode { inner, tasks })
}

fn share_state(
    ids: MemberIds,
    applied_state: AppliedState,
    log_storage: &LogStorage,
    change_listener: Arc<dyn ChangeListener>,
    options: &RaftOptions,
) -> Result<Arc<RaftShared>, StartError> {
    let applied = applied_state.last_applied();
    let is_removed = applied_state.state.is_removed(ids.member);
    Ok(Arc::new(RaftShared {
        ids,
        next_to_apply: watch::Sender::new(applied.map_or(0, |it| it.index + 1)),
        last_applied_term: watch::Sender::new(applied.map_or(0, |it| *it.leader_id)),
        applied_state: StateLock::new(applied_state),
        pending_proposals: PendingProposals::new(
            platform::random().map_err(StartError::Random)?,
            options.response_bytes,
        ),
        lessor: Mutex::default(),
        lessor_changed: Notify::new(),
        logged_revocations: log_storage.logged_revocations(),
        change_listener,
        logins: Logins::default(),
        exit: ExitSignal::new(),
        is_removed: watch::Sender::new(is_removed),
        is_published: watch::Sender::new(false),
        moves_changed: watch::Sender::new(()),
        clock: Clock,
        election_timeout: options.election_timeout,
        counters: Counters::default(),
        slow_apply_threshold: options.slow_apply_threshold,
        apply_wait: Stopwatch::default(),
        unwritten_bytes: 0.into(),
    }))
}

/// Opens the peer ports, and returns each with its certificates if it has TLS.
fn listen_for_peers(
    ports: Vec<BoundPort>,
    tls_ports: Vec<BoundPort>,
    tls: &Tls,
) -> Result<Vec<(net::Listener, Option<Tls>)>, AddressInUse> {
    let plain = net::listen(ports)?.into_iter().map(|it| (it, None));
    let encrypted = net::listen(tls_ports)?.into_iter().map(|it| (it, Some(tls.clone())));
    Ok(plain.chain(encrypted).collect())
}

fn log_peer_port_open(shared: &RaftShared, started_at: Moment) {
    tracing::info!(
        applied = shared.next_to_apply.borrow().saturating_sub(1),
        took_ms = Clock.monotonic().since(started_at).as_millis(),
        "the committed entries are applied; the peer port is open"
    );
}

/// The error for a thread that should open the data, but has stopped without a result.
pub(super) fn opening_stopped_error() -> StartError {
    StartError::Raft("the thread that opens the data has stopped".to_owned())
}

fn retention_from_options(options: &RaftOptions) -> LogRetention {
    LogRetention {
        purge_interval_entries: options.snapshot_count.max(1),
        catch_up_entries: options.catch_up_entries,
    }
}

/// Starts the background tasks of the node, except for the peer server.
fn spawn_tasks(
    tasks: &NodeTasks,
    inner: &Arc<NodeInner>,
    published: MemberAttributes,
    initial_peer_urls: Vec<String>,
) {
    tasks.spawn(Arc::clone(inner).track_raft_status());
    tasks.spawn(Arc::clone(inner).campaign_when_due());
    tasks.spawn(Arc::clone(inner).pause_heartbeats_without_quorum());
    tasks.spawn(Arc::clone(inner).offer_reverse_connections());
    tasks.spawn(Arc::clone(inner).watch_for_exit());
    tasks.spawn(Arc::clone(inner).watch_for_stalls());
    tasks.spawn(Arc::clone(inner).watch_disk_space());
    tasks.spawn(Arc::clone(inner).serve_waiting_reads());
    tasks.spawn(Arc::clone(inner).promote_learners());
    tasks.spawn(Arc::clone(inner).revoke_expired_leases());
    tasks.spawn(Arc::clone(inner).publish_attributes(published));
    tasks.spawn(Arc::clone(inner).campaign_early());
    tasks.spawn(Arc::clone(inner).check_for_removal(initial_peer_urls));
}

/// Serves the peer port until the node stops.
fn serve_peers(
    listeners: Vec<(net::Listener, Option<Tls>)>,
    inner: &Arc<NodeInner>,
    limits: &TransportLimits,
) -> impl Future<Output = ()> + use<> {
    let ports = listeners.into_iter().map(|(listener, tls)| {
        let mut stopping = inner.stopping.subscribe();
        let activity = inner.network.peers.activity();
        let (service, limits, clock) = (Arc::clone(inner), limits.clone(), inner.shared.clock);
        serve(listener, PeerServer { service, limits, activity, clock, tls }, async move {
            // An error means that the node was dropped.
            let _ = stopping.wait_for(|it| *it).await;
        })
    });
    let ports = join_all(ports.collect::<Vec<_>>());
    async move {
        ports.await;
    }
}

/// The node's status before any message of a leader.
fn initial_raft_status(raft: &Raft) -> RaftStatus {
    let metrics = raft.server_metrics();
    let it = metrics.borrow_watched();
    let is_voter = it.membership_config.voter_ids().any(|id| id == it.id);
    RaftStatus { term: it.vote.leader_id.term, is_learner: !is_voter, ..RaftStatus::default() }
}

fn log_opened_data(log: &Log, applied_state: &AppliedState, started_at: Moment) {
    let bounds = log.bounds();
    tracing::info!(
        revision = applied_state.state.revision(),
        applied = applied_state.last_applied().map_or(0, |it| it.index),
        log_first = bounds.first,
        log_next = bounds.next,
        took_ms = Clock.monotonic().since(started_at).as_millis(),
        "the data is read"
    );
}

/// The limits of the transport between members. They leave room for the longest entry that the log
/// accepts, even if this member accepts only shorter requests: other members may accept longer
/// ones, or this one did so earlier, and every entry has to reach every member.
fn transport_limits(options: &RaftOptions) -> TransportLimits {
    let limits = TransportLimits::default();
    let max_body_bytes = log::Entry::MAX_PAYLOAD_BYTES + (4 << 20);
    let in_flight =
        limits.in_flight.map(|it| InFlightLimit { bytes: it.bytes.max(2 * max_body_bytes), ..it });
    TransportLimits {
        max_body_bytes,
        // Snapshots are sent in chunks of whole records, and a record can be as long as the request
        // that wrote it.
        max_bulk_body_bytes: max_body_bytes,
        in_flight,
        // This is etcd's `PeerDialTimeout`.
        connect_timeout: limits.connect_timeout + options.election_timeout,
        handshake_timeout: limits.handshake_timeout.max(2 * options.election_timeout),
        silence_timeout: limits.silence_timeout.max(2 * options.election_timeout),
        ..limits
    }
}

/// Opens the log and the checkpoint, or creates them on the first start. If the log is missing on a
/// later start, this is an error and no new log is created: with an empty log, the member could
/// vote a second time in the same term.
fn open_data(
    dir: &Path,
    ids: MemberIds,
    is_first_start: bool,
    quota: u64,
) -> Result<OpenedData, StartError> {
    let checkpoint_directory = CheckpointDirectory::new(dir.join("store"));
    if checkpoint_directory.available_bytes() < room::SPARE_BYTES {
        // The rest of such a snapshot would not fit, and it may keep the log from being opened.
        checkpoint_directory.discard_import();
    }
    let path = dir.join("log");
    let log = if is_first_start {
        Log::create(&path, ids, log::LogOptions::for_member(ids))?
    } else {
        let (log, recovered) = Log::open(&path, log::LogOptions::for_member(ids))?;
        if recovered.ids != ids {
            return Err(StartError::ForeignLog { path, found: recovered.ids });
        }
        log
    };
    let (checkpoint, applied_state) = open_checkpoint(&checkpoint_directory, &log, quota)?;
    // With the incarnations in such a checkpoint, this member would end its intact peers as stale.
    let published = applied_state.state.member(ids.member).and_then(|it| it.incarnation);
    if published.is_some_and(|it| it != ids.incarnation) {
        return Err(StartError::ForeignCheckpoint(dir.join("store")));
    }
    Ok(OpenedData {
        log,
        checkpoint_directory,
        checkpoint: checkpoint as Arc<dyn Checkpoint>,
        applied_state,
    })
}

pub(super) fn open_checkpoint(
    checkpoint_directory: &CheckpointDirectory,
    log: &Log,
    quota: u64,
) -> Result<(Arc<DiskCheckpoint>, AppliedState), StartError> {
    let bounds = log.bounds();
    let opened =
        checkpoint_directory.open().map_err(StartError::from).and_then(|found| match found {
            Some(it) => {
                // While the log is complete, damage that is found now can still be repaired.
                let bytes =
                    if bounds.purged.is_none() { usize::MAX } else { VERIFIED_BYTES_AT_START };
                it.verify(Revision::default(), bytes)?;
                read_checkpoint(Arc::new(it), quota).map(Some)
            }
            None => Ok(None),
        });
    let opened = match opened {
        // Nothing was purged from the log, so the checkpoint can be built again from it.
        Err(error) if error.is_damage() && bounds.purged.is_none() => {
            tracing::warn!(%error, "the checkpoint is damaged, and is built again from the log");
            checkpoint_directory.remove_current()?;
            None
        }
        opened => opened?,
    };
    let (checkpoint, applied_state) = match opened {
        Some(opened) => opened,
        None => read_checkpoint(Arc::new(checkpoint_directory.create()?), quota)?,
    };
    let next = applied_state.last_applied().map_or(0, |it| it.index + 1);
    if let Some(purged) = bounds.purged.filter(|it| it.index >= next) {
        return Err(StartError::MissingEntries {
            purged: purged.index,
            applied: next.saturating_sub(1),
        });
    }
    Ok((checkpoint, applied_state))
}

fn read_checkpoint(
    checkpoint: Arc<DiskCheckpoint>,
    quota: u64,
) -> Result<(Arc<DiskCheckpoint>, AppliedState), StartError> {
    let metadata = checkpoint.all_metadata(b"")?;
    let name = Bytes::from_static(checkpointer::MEMBERSHIP_METADATA_NAME);
    let membership = metadata.iter().find(|it| it.0 == name).map(|it| it.1.clone());
    let membership = match membership {
        Some(value) => serde_json::from_slice::<StoredMembership>(&value).map_err(|it| {
            OpenStateError::Damaged { name: "raft/membership".to_owned(), what: it.to_string() }
        })?,
        None => StoredMembership::default(),
    };
    let state = State::open(Arc::clone(&checkpoint) as Arc<dyn RecordSource>, metadata, quota)?;
    if state.last_applied().is_some() && membership.log_id().is_none() {
        let name = "raft/membership".to_owned();
        return Err(OpenStateError::Damaged { name, what: "it is missing".to_owned() }.into());
    }
    Ok((checkpoint, AppliedState { state, membership, is_membership_unsaved: false }))
}

/// Purges a log that ends before the state, as after a crash between the installation of a snapshot and its purge.
///
/// openraft 0.10.2 compares the terms first (`get_initial_state`). So it leaves the gap if the log ends with an
/// entry of a later term than the snapshot's, which was never committed.
async fn finish_snapshot_installation(
    log: &Log,
    applied_state: &AppliedState,
) -> Result<(), LogError> {
    match applied_state.last_applied() {
        _ if platform::is_injected(InjectedBug::GapBeforeStateKept) => Ok(()),
        Some(applied) if log.bounds().next <= applied.index => {
            log.purge(codec::log_position(&applied)).await
        }
        _ => Ok(()),
    }
}

/// Writes the founding members to an empty log as its first entry, which is the same on every
/// founding member. The first leader commits it together with its own first entry; until then only
/// these members vote.
async fn append_founding_membership(
    log: &Log,
    ids: MemberIds,
    founders: Option<Vec<FoundingMember>>,
) -> Result<(), StartError> {
    let Some(founders) = founders else { return Ok(()) };
    if log.bounds().last.is_some() || log.last_vote().is_some() {
        return Ok(());
    }
    let membership = founding_membership(ids, founders)?;
    let entry = Entry { log_id: log_id(0, 0), payload: EntryPayload::Membership(membership) };
    let (sender, persisted) = tokio::sync::oneshot::channel();
    let done = Box::new(move |result| {
        let _ = sender.send(result); // the receiver is awaited below
    });
    log.append(vec![codec::to_log_entry(&entry)], done).await?;
    persisted.await.unwrap_or(Err(LogError::Closed))?;
    Ok(())
}

/// The membership in which all founders vote. The member with these IDs has to be one of them.
pub(super) fn founding_membership(
    ids: MemberIds,
    founders: Vec<FoundingMember>,
) -> Result<Membership, StartError> {
    let invalid = |what: String| StartError::InvalidFoundingMembers(what);
    if !founders.iter().any(|it| it.id == ids.member) {
        return Err(invalid(format!("member {} is not among them", ids.member)));
    }
    let voters = founders.iter().map(|it| it.id.0).collect();
    let members = founders
        .into_iter()
        .map(|it| (it.id.0, MemberInfo { peer_urls: it.peer_urls, wants_vote: true }));
    let members: std::collections::BTreeMap<_, _> = members.collect();

    Membership::new(vec![voters], members).map_err(|it| invalid(it.to_string()))
}

#[cfg(test)]
mod tests {
    use quorate_types::{ClusterId, Incarnation, MemberId};

    use super::*;

    #[test]
    fn a_missing_log_is_not_created_after_the_first_start_and_an_existing_one_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data");
        let ids =
            MemberIds { cluster: ClusterId(1), member: MemberId(2), incarnation: Incarnation(3) };
        let missing = open_data(&dir, ids, false, u64::MAX).err().unwrap();
        assert!(matches!(missing, StartError::Log(LogError::Missing(_))), "{missing:?}");
        assert!(!dir.join("log").exists() && !dir.join("store").exists());
        drop(open_data(&dir, ids, true, u64::MAX).unwrap());
        let existing = open_data(&dir, ids, true, u64::MAX).err().unwrap();
        assert!(matches!(existing, StartError::Log(LogError::Exists(_))), "{existing:?}");
        open_data(&dir, ids, false, u64::MAX).unwrap();
    }
}
