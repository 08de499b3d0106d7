//! The work of the leader during one term, as four activities that run side by side.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::Timestamp;
use quorate_engine::apply::moves::{MoveOperation, MoveState, MoveStep, Phase};
use quorate_engine::apply::{Operation, State};
use quorate_engine::raft::RaftNode;
use quorate_engine::replica::Replica;
use quorate_io::clock::{Clock, Moment};
use tokio::sync::{Mutex as AsyncMutex, Semaphore};
use tokio::time::sleep;

use super::source::SourceCluster;
use super::upkeep::Compactions;
use super::{Failure, Result, Standby, TICK, fail};

/// The source is given up if a standby that is behind gets nothing from it for this long.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) struct Job {
    pub(super) node: RaftNode,
    pub(super) source: Option<Arc<SourceCluster>>,
    pub(super) home: PathBuf,
    term: u64,
    pub(super) progress: Mutex<Progress>,
    /// Is held from a look at the leases to the step that relies on it.
    pub(super) leases: AsyncMutex<()>,
    /// Is held while users are fetched, so that older ones never replace newer ones.
    pub(super) users: AsyncMutex<()>,
    /// Is held during a switch. One that nobody holds it for is aborted.
    pub(super) switch: AsyncMutex<()>,
    /// Has no permit while the job has a watch on the source.
    pub(super) watch: Semaphore,
}

/// An earlier one is often the cause of a later one's failure, and is reported instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Supervise,
    Follow,
    KeepUp,
    Compact,
}

/// What only this leader knows.
#[derive(Default)]
pub(super) struct Progress {
    /// Since when each activity fails, and its last failure.
    pub(super) failures: BTreeMap<Activity, (Moment, String)>,
    /// The last time whose writes have all arrived, and how many milliseconds that took.
    pub(super) caught_up: Option<(Timestamp, u64)>,
    pub(super) source_streams: Option<u64>,
    /// Whether no member of the source could be reached after the promotion.
    pub(super) has_source_stopped: bool,
    /// The attempt that this leader has begun without raising its fence.
    pub(super) unfenced_attempt: Option<u32>,
    /// The source is not followed again before this, because the last try was costly and in vain.
    pub(super) next_try: Moment,
}

impl Job {
    pub(super) fn new(Standby { node, source, home, .. }: &Standby, term: u64) -> Job {
        Job {
            node: node.clone(),
            source: source.clone(),
            home: home.clone(),
            term,
            progress: Mutex::default(),
            leases: AsyncMutex::default(),
            users: AsyncMutex::default(),
            switch: AsyncMutex::default(),
            watch: Semaphore::new(1),
        }
    }

    pub(super) async fn run(&self) {
        let Some(source) = &self.source else { return std::future::pending().await };
        while self.node.read_barrier().await.is_err() {
            sleep(TICK).await;
        }
        let supervise = async {
            loop {
                self.note(Activity::Supervise, self.supervise(source).await);
                sleep(TICK).await;
            }
        };
        let follow = async {
            loop {
                let is_due = self.progress.lock().next_try <= Clock.monotonic();
                if let Some(member) = source.best_member().filter(|_| is_due && self.follows()) {
                    self.note(Activity::Follow, self.follow(&member).await);
                }
                sleep(TICK / 2).await;
            }
        };
        let keep_up = async {
            loop {
                sleep(TICK).await;
                if let Some(member) = source.best_member().filter(|_| self.is_watching()) {
                    let result = self.keep_up(source, &member).await;
                    // A snapshot may have been in vain, and that is costly for the source.
                    let pause = if result.is_ok() { 4 * TICK } else { 30 * TICK };
                    self.note(Activity::KeepUp, result);
                    sleep(pause).await;
                }
            }
        };
        let compact = async {
            let mut compactions = Compactions::default();
            loop {
                sleep(2 * TICK).await;
                if let Some(member) = source
                    .best_member()
                    .filter(|_| self.follows() && self.state().phase() == Phase::Following)
                {
                    self.note(
                        Activity::Compact,
                        self.repeat_compactions(&member, &mut compactions).await,
                    );
                }
            }
        };
        tokio::join!(supervise, follow, keep_up, compact);
    }

    pub(super) fn note(&self, activity: Activity, result: Result) {
        let failures = &mut self.progress.lock().failures;
        let last = failures.remove(&activity);
        let Err(Failure(text)) = result else { return };
        if last.as_ref().is_none_or(|it| it.1 != text) {
            tracing::warn!(?activity, "standby: {text}");
        }
        failures.insert(activity, (last.map_or(Clock.monotonic(), |it| it.0), text));
    }

    pub(super) fn state(&self) -> MoveState {
        self.node.read(|it| it.moves().clone())
    }

    pub(super) fn revision(&self) -> i64 {
        self.node.read(State::revision)
    }

    pub(super) fn follows(&self) -> bool {
        self.node.read(|it| it.moves().is_standby() && it.moves().divergence.is_none())
    }

    pub(super) fn is_watching(&self) -> bool {
        self.watch.available_permits() == 0
    }

    pub(super) async fn commit(&self, step: MoveStep) -> Result {
        let operation = Operation::Move(MoveOperation { term: self.term, step: Some(step) });
        self.node.read(|it| it.check_alarms(&operation))?;
        self.node.propose(operation).await?;
        Ok(())
    }

    pub(super) fn check_quota(&self, more_bytes: u64) -> Result {
        if self.node.read(|it| it.kv.bytes_in_use().saturating_add(more_bytes) < it.quota()) {
            return Ok(());
        }
        fail(
            "the source's keys and history do not fit this cluster's quota; raise spec.options.quotaBackendBytes",
        )
    }

    pub(super) async fn wait_for_revision(&self, revision: i64) -> Result {
        let mut last = (self.revision(), Clock.monotonic());
        while last.0 < revision {
            sleep(POLL_INTERVAL).await;
            if self.revision() > last.0 {
                last = (self.revision(), Clock.monotonic());
            } else if Clock.monotonic().since(last.1) > STALL_TIMEOUT {
                return fail(
                    "the source's changes do not arrive; check the network and the load of both clusters",
                );
            }
        }
        Ok(())
    }
}
