//! Makes the embedded engine follow another cluster, take its place, and hand its own over (safety 52 to 55).
//!
//! ```text
//! source ── snapshot (copy), watch and leases (follow), users and hashes (upkeep) ──> leader ──> raft log
//!   ^  ^                                                                               │
//!   │  └── fence <── switch <── `quorate promote` ─────────────────────────────────────┘
//!   └── relay <── every member <── applications
//! ```
//!
//! The work is a [`Job`] of the raft leader, and lasts for one term. All that its successor needs is in the
//! replicated state, so no reconciler takes part, and the source may be the store of the reconciler's Kubernetes.

mod copy;
mod fence;
mod follow;
mod job;
mod options;
mod protection;
mod relay;
mod relay_names;
mod source;
mod status;
mod switch;
mod upkeep;

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, join};
use job::Job;
pub(crate) use options::StandbyOptions;
use parking_lot::Mutex;
use quorate_cluster::tls::CertificateCheck;
use quorate_cluster::with_root_cause;
use quorate_engine::api::{Mover, Treatment};
use quorate_engine::api_error::ApiError;
use quorate_engine::apply::Operation;
use quorate_engine::apply::moves::{Drained, MoveOperation, MoveState, MoveStep, Phase};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use source::SourceCluster;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Status;

/// How often the source is looked at, and the pause after a failure.
const TICK: Duration = Duration::from_secs(1);

/// Why something was not done, as a whole text for the status.
#[derive(Clone, Debug)]
struct Failure(String);

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure(with_root_cause(&error))
    }
}

type Result<T = (), E = Failure> = std::result::Result<T, E>;

fn fail<T>(text: impl Into<String>) -> Result<T> {
    Err(Failure(text.into()))
}

/// One member's part in the moves of its cluster.
pub(crate) struct Standby {
    node: RaftNode,
    /// `None` without `spec.standby`.
    source: Option<Arc<SourceCluster>>,
    /// The node's home, which has room for the source's snapshot.
    home: PathBuf,
    is_ready: AtomicBool,
    treatment: watch::Sender<Treatment>,
    /// See [`Mover::requires_certificates`].
    requires_certificates: AtomicBool,
    /// Each relayed connection holds a receiver.
    relayed: watch::Sender<()>,
    job: Mutex<Weak<Job>>,
}

impl Standby {
    pub(crate) fn new(
        node: RaftNode,
        options: Option<StandbyOptions>,
        home: PathBuf,
    ) -> Arc<Standby> {
        let standby = Standby {
            node,
            source: options.map(|options| Arc::new(SourceCluster::new(options))),
            home,
            is_ready: AtomicBool::new(false),
            treatment: watch::Sender::new(Treatment::Hold),
            requires_certificates: AtomicBool::new(false),
            relayed: watch::Sender::new(()),
            job: Mutex::default(),
        };
        standby.update_treatment();
        Arc::new(standby)
    }

    /// The state is current from now on. Before, it may be from before a promotion, so nothing is relayed.
    pub(crate) fn set_ready(&self) {
        self.is_ready.store(true, Ordering::Relaxed);
        self.update_treatment();
    }

    /// Does the member's work until the future is dropped.
    pub(crate) async fn run(&self) {
        let surveys = self
            .source
            .as_ref()
            .map(|it| join(self.survey_regularly(it), self.examine_regularly(it)));
        tokio::join!(
            self.follow_phases(),
            self.run_job_while_leader(),
            OptionFuture::from(surveys)
        );
    }

    fn relays(&self) -> bool {
        self.source.as_ref().is_some_and(|it| it.options.relays)
    }

    /// The replicated state. A new standby counts as copying from its first start, so no client writes to it.
    fn state(&self) -> MoveState {
        let (mut state, is_unused) = self.node.read(|it| (it.moves().clone(), it.is_unused()));
        if self.source.is_some() && is_unused && state == MoveState::default() {
            state.set_phase(Phase::Copying);
        }
        state
    }

    fn update_treatment(&self) -> MoveState {
        let state = self.state();
        // A member that has yet to restart with required certificates keeps its guard past a promotion.
        let may_guard = state.is_standby() || self.requires_certificates.load(Ordering::Relaxed);
        let guarded = self.source.as_ref().filter(|source| may_guard && source.needs_guard());
        // If the port verifies no certificates, the reconciler has none either, and only its mark tells it apart.
        let is_blind = guarded.is_some_and(|it| it.options.ports.clients == CertificateCheck::None);
        self.requires_certificates.store(guarded.is_some() && !is_blind, Ordering::Relaxed);
        self.set_treatment(match state.phase() {
            _ if state.is_handed_over => Treatment::Refuse(ApiError::HandedOver),
            Phase::Primary | Phase::Promoted => Treatment::Serve,
            _ if !self.is_ready.load(Ordering::Relaxed) => Treatment::Hold,
            Phase::Copying if !self.relays() || state.pairing.source == 0 => {
                Treatment::Refuse(ApiError::StandbyCopying)
            }
            // The copy would get older without a limit, and its readers could not tell.
            _ if self.source.is_none() => Treatment::Refuse(ApiError::Standby),
            _ if !self.relays() && is_blind => Treatment::Refuse(ApiError::StandbyNeedsCertificate),
            _ if !self.relays() => Treatment::Serve,
            Phase::Copying | Phase::Following => Treatment::Relay,
            Phase::Aborting if *self.treatment.borrow() == Treatment::Relay => Treatment::Relay,
            Phase::Switching | Phase::Aborting => Treatment::Hold,
        });
        state
    }

    fn set_treatment(&self, treatment: Treatment) {
        self.treatment.send_if_modified(|it| std::mem::replace(it, treatment) != treatment);
    }

    async fn follow_phases(&self) {
        let (mut changes, member) = (self.node.move_changes(), self.node.member_id().0);
        loop {
            let state = self.update_treatment();
            if state.phase() == Phase::Switching && !state.drained.contains(&member) {
                self.relayed.closed().await;
                let step = Some(MoveStep::Drained(Drained { attempt: state.attempt, member }));
                // Without this confirmation the attempt is aborted.
                let _ = self
                    .node
                    .propose(Operation::Move(MoveOperation {
                        term: self.node.raft_status().term,
                        step,
                    }))
                    .await;
            }
            if state.phase() == Phase::Aborting && self.relays() {
                // Clients should not run into the fence, but neither wait for a leader that cannot lift it.
                if timeout(TICK, changes.changed()).await.is_ok() {
                    continue;
                }
                self.set_treatment(Treatment::Relay);
            }
            // Before it is paired, a write through a member without `spec.standby` can still make it an ordinary cluster.
            if state.is_standby() && state.pairing.source == 0 {
                let _ = timeout(TICK, changes.changed()).await;
                continue;
            }
            // The node holds the sender.
            let _ = changes.changed().await;
        }
    }

    async fn run_job_while_leader(&self) {
        let (mut raft, own) = (self.node.raft_status_changes(), Some(self.node.member_id()));
        while let Ok(term) = raft.wait_for(|it| it.leader == own).await.map(|it| it.term) {
            let job = Arc::new(Job::new(self, term));
            *self.job.lock() = Arc::downgrade(&job);
            tokio::select! {
                _ = raft.wait_for(|it| it.leader != own || it.term != term) => {}
                () = Box::pin(job.run()) => {}
            }
            *self.job.lock() = Weak::new();
        }
    }

    /// Keeps the relay's choice of members up to date. On the leader, the job does that.
    async fn survey_regularly(&self, source: &SourceCluster) {
        loop {
            if *self.treatment.borrow() == Treatment::Relay && self.job.lock().strong_count() == 0 {
                source.survey(&self.node).await;
            }
            sleep(TICK).await;
        }
    }
}

impl Mover for Standby {
    fn treatment(&self) -> watch::Receiver<Treatment> {
        self.treatment.subscribe()
    }

    fn lacks_copy(&self) -> bool {
        self.state().phase() == Phase::Copying
    }

    fn requires_certificates(&self) -> bool {
        self.requires_certificates.load(Ordering::Relaxed)
    }

    fn relay(&self, socket: TcpStream) -> BoxFuture<'_, ()> {
        Box::pin(self.relay_connection(socket))
    }

    fn status(&self) -> Option<Vec<u8>> {
        serde_json::to_vec(&self.report()?).ok()
    }

    fn answer(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, Status>> {
        Box::pin(async move {
            let invalid = |it: serde_json::Error| Status::invalid_argument(it.to_string());
            let job = self.job.lock().upgrade().ok_or(ApiError::NotLeader)?;
            let answer = job.answer(serde_json::from_slice(&request).map_err(invalid)?).await;
            let answer = answer.map_err(|it| Status::unavailable(it.0))?;
            Ok(serde_json::to_vec(&answer).map_err(invalid)?.into())
        })
    }
}

impl fmt::Debug for Standby {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Standby").finish_non_exhaustive()
    }
}
