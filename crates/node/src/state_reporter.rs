//! Publishes a node's state: in `state.json` in its home, on its state page over HTTP, and when it
//! ends, in its termination log, which Kubernetes reads.

use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::{DataVolume, Exit, NodePhase, NodeReport};
use quorate_home::{HomeLock, NodeHome, NodeState, ProcessRef};
use quorate_io::clock::Clock;
use tokio::task::{JoinSet, spawn_blocking};

use super::notify;
use super::state_page::{self, PublishedReport};
use crate::refusal::StartRefusal;

/// How often the progress of a start is measured. A start counts as hanging after some seconds
/// without progress (`unhealthySeconds` in the cluster file), and in even one second there are two
/// measurements.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How often the progress of a start is logged.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Where a node reports its state, beside its home.
#[derive(Clone, Debug, Default)]
pub struct ReportTargets {
    /// The address of the state page; `None` for no page.
    pub page: Option<SocketAddr>,
    /// The file that gets the last report, when the node ends. Kubernetes reads a container's
    /// termination message from it.
    pub termination_log: Option<PathBuf>,
}

/// Reports the state of a node that holds its lock.
#[derive(Debug)]
pub(super) struct StateReporter {
    home: NodeHome,
    published: PublishedReport,
    last_reported: Mutex<NodeState>,
    // The task that serves the state page. It ends when this set is dropped.
    page: JoinSet<Infallible>,
}

impl StateReporter {
    pub(super) fn new(home: NodeHome, state: &NodeState) -> StateReporter {
        let published = PublishedReport::new(node_report(&home, state));
        StateReporter {
            home,
            published,
            last_reported: Mutex::new(state.clone()),
            page: JoinSet::new(),
        }
    }

    /// Starts to serve the state page.
    pub(super) fn open_state_page(&mut self, address: SocketAddr) -> Result<(), StartRefusal> {
        let named =
            |it: StartRefusal| StartRefusal { detail: format!("the state page: {it}"), ..it };
        let listener = state_page::listen(address).map_err(named)?;
        self.page.spawn(state_page::serve_state(
            listener,
            self.published.clone(),
            self.home.clone(),
        ));
        Ok(())
    }

    /// Reports a new state. A failure is only logged, because nothing that the node does depends on
    /// it.
    pub(super) fn report(&self, state: &NodeState) {
        *self.last_reported.lock() = publish_and_write(&self.home, &self.published, state.clone());
    }

    /// As [`StateReporter::report`], but the calling thread goes on if the disk hangs.
    pub(super) async fn report_from_other_thread(&self, state: &NodeState) {
        let (home, published, state) = (self.home.clone(), self.published.clone(), state.clone());
        if let Ok(state) = spawn_blocking(move || publish_and_write(&home, &published, state)).await
        {
            *self.last_reported.lock() = state;
        }
    }

    /// Measures the volume again for the state page. Whoever can read the home measures it there.
    pub(super) async fn report_volume(&self) {
        let home = self.home.clone();
        if !self.page.is_empty()
            && let Ok(volume) = spawn_blocking(move || home.data_volume()).await
        {
            self.published.publish_volume(volume.map(DataVolume::rounded));
        }
    }

    /// Reports how much data the starting node has read, until the future is dropped. Otherwise a
    /// start that reads much data would look like one that hangs.
    pub(super) async fn report_progress(&self) -> Infallible {
        let mut interval = tokio::time::interval(PROGRESS_INTERVAL);
        let mut last_logged = Clock.monotonic();
        loop {
            interval.tick().await;
            let last_reported = self.last_reported.lock().clone();
            let read = count_read_mib();
            if read == last_reported.read_mib {
                continue;
            }
            self.report(&last_reported);
            notify::report_start_progress(&format!("reading the data: {read} MiB so far"));
            if Clock.monotonic().since(last_logged) >= PROGRESS_LOG_INTERVAL {
                last_logged = Clock.monotonic();
                tracing::info!(read_mib = count_read_mib(), "the data is being read");
            }
        }
    }

    /// Writes the last report of a node that has ended. It also says whose data the data directory
    /// has, unless that may still be written to, because incomplete files would look like damaged
    /// or missing data.
    pub(super) fn report_exit(
        &self,
        _lock: &HomeLock,
        state: &NodeState,
        is_data_in_use: bool,
        report_targets: &ReportTargets,
    ) {
        let Some(log) = &report_targets.termination_log else { return };
        let runs =
            is_data_in_use || state.engine.is_some_and(|it| it != state.wrapper && it.is_alive());
        let disk = (!runs).then(|| self.home.disk());
        let report = NodeReport { disk, ..node_report(&self.home, state) };
        self.published.publish(report.clone());
        write_termination_log(log, &report);
    }
}

/// Reports why a node ended before it took its lock. The reason is written into the termination log
/// and, if no other process holds the lock of the home, into its `state.json`.
pub fn report_early_exit(home: Option<&NodeHome>, exit: &Exit, report_targets: &ReportTargets) {
    let write = |home: &NodeHome| -> Option<()> {
        home.create().ok()?;
        let _lock = home.try_lock().ok()??;
        let state = NodeState {
            wrapper: ProcessRef::current().ok()?,
            engine: None,
            phase: NodePhase::Ended,
            member: exit.member,
            read_mib: 0,
            data_gone: false,
            complaint: None,
            exit: Some(exit.clone()),
            tls: None,
            etcd: None,
        };
        home.write_state(&state).ok()
    };
    if let Some(home) = home
        && write(home).is_none()
    {
        tracing::debug!(home = %home.dir().display(), "the state could not be written");
    }
    report_exit_without_lock(home, exit, report_targets);
}

/// Writes the last report of a node that does not hold its lock, for example because another
/// process does. The data directory is not examined.
pub(super) fn report_exit_without_lock(
    home: Option<&NodeHome>,
    exit: &Exit,
    report_targets: &ReportTargets,
) {
    let Some(log) = &report_targets.termination_log else { return };
    let stamp = home.and_then(|it| it.read_stamp().ok().flatten());
    let report = NodeReport {
        phase: NodePhase::Ended,
        member: exit.member,
        read_mib: 0,
        data_gone: false,
        complaint: None,
        exit: Some(exit.clone()),
        stamp: stamp.map(|it| it.data_owner()),
        incarnation: stamp.map(|it| it.incarnation),
        disk: None,
        tls: None,
        volume: None,
        etcd: None,
    };
    write_termination_log(log, &report);
}

/// Puts a state on the state page and into `state.json`, and returns it as it was reported.
fn publish_and_write(home: &NodeHome, published: &PublishedReport, state: NodeState) -> NodeState {
    let state = NodeState { read_mib: count_read_mib(), ..state };
    published.publish(node_report(home, &state));
    if let Err(error) = home.write_state(&state) {
        tracing::warn!(%error, "the state cannot be written");
    }
    state
}

fn node_report(home: &NodeHome, state: &NodeState) -> NodeReport {
    // The stamp, which says whose data the node has, is left out here if it cannot be read. The
    // node does not start then, and reports that error.
    let stamp = home.read_stamp().ok().flatten();
    NodeReport {
        phase: state.phase,
        member: state.member,
        read_mib: state.read_mib,
        data_gone: state.data_gone,
        complaint: state.complaint.clone(),
        exit: state.exit.clone(),
        stamp: stamp.map(|it| it.data_owner()),
        incarnation: stamp.map(|it| it.incarnation),
        disk: None,
        tls: state.tls.clone(),
        etcd: state.etcd,
        volume: home
            .data_volume()
            .filter(|_| state.phase == NodePhase::Running)
            .map(DataVolume::rounded),
    }
}

/// How many MiB this process has read, which is mostly its data while it starts. 0 if the kernel
/// does not count it (`/proc/self/io`, see `proc_pid_io(5)`).
fn count_read_mib() -> u64 {
    let counts = std::fs::read_to_string("/proc/self/io").unwrap_or_default();
    let read = counts.lines().find_map(|it| it.strip_prefix("rchar: ")?.parse::<u64>().ok());
    read.unwrap_or(0) >> 20
}

/// Writes the report into the existing file. In a container the termination log is a mount, so
/// another file could not be renamed to it.
fn write_termination_log(path: &Path, report: &NodeReport) {
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
        file.write_all(report.to_line().as_bytes())
    };
    if let Err(error) = write() {
        tracing::warn!(path = %path.display(), %error, "the termination log cannot be written");
    }
}
