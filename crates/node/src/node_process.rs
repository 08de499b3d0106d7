//! The `quorate node` process while it holds the lock of its home, with its state, its log, and the
//! signals that stop it.

use std::time::Duration;

use quorate_cluster::{Exit, ExitKind, MemberId, NodePhase};
use quorate_home::data::DataWatch;
use quorate_home::{HomeLock, LogFile, NodeHome, NodeState, ProcessRef};
use quorate_io::StopSignals;
use quorate_io::clock::Clock;
use tokio::task::spawn_blocking;

use super::notify;
use super::state_reporter::StateReporter;
use super::tls::NodeTls;
use crate::refusal::StartRefusal;

/// A `quorate node` process that holds the lock of its home.
pub(super) struct NodeProcess {
    pub(super) home: NodeHome,
    pub(super) lock: HomeLock,
    pub(super) state: NodeState,
    pub(super) log: LogFile,
    pub(super) signals: StopSignals,
    pub(super) reporter: StateReporter,
    /// Whether a thread may still write to the data directory although the node is ending. The lock
    /// is then held until the process ends.
    pub(super) is_data_in_use: bool,
}

/// Waits for a signal, and tells systemd that the node stops.
pub(super) async fn wait_for_stop(signals: &mut StopSignals) {
    signals.wait_for_signal().await;
    notify::report_stopping();
}

impl NodeProcess {
    /// Takes the lock and records this process in the home.
    pub(super) async fn new(
        home: &NodeHome,
        expected: Option<MemberId>,
    ) -> Result<Self, StartRefusal> {
        let io =
            |e: std::io::Error| StartRefusal { kind: ExitKind::Unknown, detail: e.to_string() };
        // The signal handlers are installed first, because the first process of a container does
        // not receive signals for which it has no handler.
        let signals = StopSignals::new().and_then(StopSignals::with_hangup).map_err(io)?;
        let lock = take_lock(home).await?.ok_or_else(|| StartRefusal {
            kind: ExitKind::Locked,
            detail: describe_holder(home),
        })?;
        let state = NodeState {
            wrapper: ProcessRef::current().map_err(io)?,
            engine: None,
            phase: NodePhase::Preparing,
            member: expected,
            read_mib: 0,
            data_gone: false,
            complaint: None,
            exit: None,
            tls: None,
            etcd: None,
        };
        home.write_state(&state)?;
        let reporter = StateReporter::new(home.clone(), &state);
        let mut log = LogFile::new(home.log_path());
        // The log may have grown while no `quorate node` process watched it.
        if log.is_too_long() {
            report_rotation(log.rotate());
        }
        Ok(NodeProcess {
            home: home.clone(),
            lock,
            state,
            log,
            signals,
            reporter,
            is_data_in_use: false,
        })
    }

    /// Checks whether the data directory was deleted or replaced, and reports it once (safety 10).
    /// Also reports how much room is left there.
    ///
    /// What is done while the engine runs uses the disk only from another thread. The disk may hang,
    /// and this thread still has to run raft and to answer the liveness probe.
    pub(super) async fn check_data_dir(&mut self, data: &mut DataWatch) {
        self.reporter.report_volume().await;
        let mut watch = data.clone();
        let Ok((is_gone, watch)) = spawn_blocking(move || (watch.is_gone(), watch)).await else {
            return;
        };
        *data = watch;
        if !is_gone || self.state.data_gone {
            return;
        }
        tracing::error!(
            data = %self.home.data_dir().display(),
            "the data directory was deleted under the running engine, which goes on; the member is \
             replaced as soon as the others are a quorum"
        );
        notify::report_status("the data directory was deleted under the running engine");
        self.state.data_gone = true;
        self.reporter.report_from_other_thread(&self.state).await;
    }

    /// Rotates the log if it is too long.
    pub(super) async fn rotate_log(&mut self) {
        let mut log = self.log.clone();
        let rotate = move || log.is_too_long().then(|| (log.rotate(), log));
        if let Ok(Some((result, log))) = spawn_blocking(rotate).await {
            self.log = log;
            report_rotation(result);
        }
    }

    /// Reports the node's current state, in `state.json` and on its state page.
    pub(super) fn publish_state(&self) {
        self.reporter.report(&self.state);
    }

    /// Publishes which certificates are loaded, if that has changed.
    pub(super) async fn publish_tls(&mut self, tls: &NodeTls) {
        let report = tls.report();
        if report != self.state.tls {
            self.state.tls = report;
            self.reporter.report_from_other_thread(&self.state).await;
        }
    }
}

/// Takes the lock. Tries for half a second, because other processes take it for a moment to see
/// whether the node runs.
async fn take_lock(home: &NodeHome) -> Result<Option<HomeLock>, StartRefusal> {
    home.create()?;
    for _ in 0..20 {
        if let Some(lock) = home.try_lock()? {
            return Ok(Some(lock));
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
    Ok(None)
}

/// Says which process holds the lock and what to do about it, for the error message.
fn describe_holder(home: &NodeHome) -> String {
    let state = home.read_state().ok().flatten();
    let holders = state.map(|s| [Some(s.wrapper), s.engine]).into_iter().flatten().flatten();
    let mut pids: Vec<_> =
        holders.filter(ProcessRef::is_alive).map(|p| p.pid.to_string()).collect();
    // The embedded engine has the same pid as the node.
    pids.dedup();
    let holders_text = if pids.is_empty() {
        "another process".to_owned()
    } else {
        format!("pid {}", pids.join(" and "))
    };
    let state = home.read_state().ok().flatten();
    let orphan = state.filter(|it| !it.wrapper.is_alive()).and_then(|it| it.engine);
    let advice = orphan.filter(ProcessRef::is_alive).map_or_else(String::new, |it| {
        format!(": an engine that outlived its `quorate node`; end it with: kill {}", it.pid)
    });
    format!("{} is held by {holders_text}; the node runs already{advice}", home.dir().display())
}

fn report_rotation(result: std::io::Result<()>) {
    match result {
        Ok(()) => tracing::info!("the log was too long; its earlier lines are in log.1"),
        Err(error) => {
            tracing::warn!(%error, "the log was too long, and its earlier lines could not be kept");
        }
    }
}

/// The exit of a node that was asked to stop.
pub(super) fn clean_exit(member: Option<MemberId>) -> Exit {
    Exit { kind: ExitKind::Clean, member, at: Clock.now(), detail: "stopped as asked".to_owned() }
}
