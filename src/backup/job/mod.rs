//! The backup job of one cluster.
//!
//! ```text
//! watch ──> collector ── batches ──> uploader ──> segments, head, claim
//! snapshot ──> scheduled ──> fulls, retention, drills, listing check
//! ```
//!
//! The collector, the uploader, the fulls and the drills each have a thread, so none of them delays
//! another. All that the job has to remember is in the store.

mod attempts;
mod claim;
mod collector;
mod connection;
mod listing_check;
mod retention;
mod scheduled;
mod session;
mod state;
mod uploader;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use self::session::Session;
pub use self::state::{FullState, Gap, JobState, serve_pages};
use super::{Archive, BackupError, DrillReport, Result, Retention, Schedule, Source};
use crate::clock::Clock;

/// How often a waiting thread looks for work.
const POLL_PERIOD: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How often the head is written if no changes are archived.
const FULLS_ONLY_PERIOD: Duration = Duration::from_secs(5);
/// The job is not ready if the changes are this much later than promised.
const LAG_TOLERANCE_SECONDS: u64 = 5;

/// What the job does and when.
#[derive(Clone, Debug)]
pub struct JobOptions {
    /// When fulls are taken.
    pub full_schedule: Schedule,
    /// The most seconds of writes that may be lost. With 0, only fulls are stored.
    pub changes_seconds: u32,
    /// How long backups are kept.
    pub retention: Retention,
    /// When drills run; `None` for never.
    pub drill_schedule: Option<Schedule>,
    /// The `quorate` binary, which runs the member of a drill.
    pub program: PathBuf,
    /// Whether a failure at the start is retried like a later one.
    pub retries_start: bool,
}

/// What can fail independently.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Cluster,
    Store,
    Scratch,
    Full,
    Retention,
    Listing,
    Drill,
}

impl Activity {
    fn name(self) -> &'static str {
        match self {
            Activity::Cluster => "cluster",
            Activity::Store => "store",
            Activity::Scratch => "scratch",
            Activity::Full => "full",
            Activity::Retention => "retention",
            Activity::Listing => "listing",
            Activity::Drill => "drill",
        }
    }
}

/// A backup job.
pub struct Job {
    options: JobOptions,
    source: Source,
    archive: Archive,
    state: Mutex<JobState>,
    is_stopping: AtomicBool,
}

impl Job {
    /// A job that does not run yet.
    ///
    /// # Errors
    ///
    /// [`BackupError::Invalid`] if its drills could not decrypt the backups.
    pub fn new(options: JobOptions, source: Source, archive: Archive) -> Result<Arc<Job>> {
        if options.drill_schedule.is_some() && !archive.keys.can_read_own_objects() {
            let text = "drills have to decrypt the backups; add --identity-file, or --no-drill";
            return Err(BackupError::Invalid(text.to_owned()));
        }
        let (state, is_stopping) = Default::default();
        Ok(Arc::new(Job { options, source, archive, state, is_stopping }))
    }

    /// Runs until [`Job::stop`] is called and the last changes are stored.
    ///
    /// # Errors
    ///
    /// If the cluster or the store cannot be used at the start, or another job owns the place.
    /// Later failures are shown on the state page and retried.
    pub fn run(self: &Arc<Job>) -> Result<()> {
        let mut ended = None;
        let mut opened = match Session::open(self, None) {
            Err(error) if !self.options.retries_start || matches!(error, BackupError::Owned(_)) => {
                return Err(error);
            }
            opened => opened,
        };
        if !self.archive.keys.encrypts() {
            tracing::warn!("the backups are not encrypted; add --identity-file or --recipient");
        }
        loop {
            let result = opened.and_then(|(session, connection)| {
                ended = None;
                Arc::new(session).run(connection)
            });
            match result {
                Ok(reason) => ended = reason,
                // The last session has stored all that it had received.
                Err(BackupError::Cluster(_))
                    if self.is_stopping() && self.state().timeline.is_some() =>
                {
                    return Ok(());
                }
                Err(error) if self.is_stopping() => return Err(error),
                Err(error @ BackupError::Cluster(_)) => {
                    self.report(Activity::Cluster, Some(&error));
                }
                Err(BackupError::Owned(place)) => {
                    let error = BackupError::Store(format!("the claim on {place} was replaced"));
                    self.report(Activity::Store, Some(&error));
                }
                Err(error) => {
                    // The cluster has answered, because it is asked before the store.
                    self.report(Activity::Cluster, None);
                    self.report(Activity::Store, Some(&error));
                }
            }
            if self.is_stopping() {
                return Ok(());
            }
            std::thread::sleep(RETRY_PAUSE);
            // A claim is also lost if a volume is mounted again. Only this shows whether another
            // job really runs.
            opened = match Session::open(self, ended.as_deref()) {
                Err(error @ BackupError::Owned(_)) => return Err(error),
                opened => opened,
            };
        }
    }

    /// Makes [`Job::run`] return.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
    }

    /// The content of the state page.
    pub fn state(&self) -> JobState {
        let mut state = self.state.lock().clone();
        let drill = state.last_drill.as_ref().filter(|_| self.options.drill_schedule.is_some());
        if let Some(failure) = drill.and_then(DrillReport::failure) {
            state.problems.entry(Activity::Drill.name().to_owned()).or_insert(failure);
        }
        let max_lag = 1000 * (u64::from(self.options.changes_seconds) + LAG_TOLERANCE_SECONDS);
        let is_recent = |until| !self.archives_changes() || Clock.now().since(until) <= max_lag;
        state.ready = state.problems.is_empty() && state.restorable_until.is_some_and(is_recent);
        state
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    fn archives_changes(&self) -> bool {
        self.options.changes_seconds > 0
    }

    /// Half of the time that may be lost, which leaves the other half for the upload.
    fn upload_period(&self) -> Duration {
        match self.options.changes_seconds {
            0 => FULLS_ONLY_PERIOD,
            seconds => Duration::from_secs(seconds.into()) / 2,
        }
    }

    fn is_failing(&self, activity: Activity) -> bool {
        self.state.lock().problems.contains_key(activity.name())
    }

    /// Records the outcome of an attempt. Only the beginning and the end of a problem are logged.
    fn report(&self, activity: Activity, error: Option<&BackupError>) {
        let (name, mut state) = (activity.name(), self.state.lock());
        if let Some(error) = error {
            if state.problems.insert(name.to_owned(), error.to_string()).is_none() {
                tracing::error!("{name}: {error}");
            }
        } else if state.problems.remove(name).is_some() {
            tracing::info!("{name}: works again");
        }
    }
}
