//! Has a child process read the store of `spec.backup` before a bootstrap, on one machine and on each
//! of several hosts (safety 45).

use std::process::Stdio;
use std::time::Duration;

use quorate_agent::home::io_error;
use quorate_cluster::Timestamp;
use quorate_cluster::backup::job::ClusterName;
use quorate_cluster::render::backup::CommandLine;
use quorate_cluster::render::caller::Naming;
use quorate_cluster::spec::ClusterSpec;
use quorate_io::clock::Clock;
use quorate_reconcile::Outcome;
use quorate_reconcile::bootstrap_check::CheckState;
use tokio::sync::watch;

use super::{LocalError, LocalNodes};

/// How long a turn waits for a check, so that a store nearby costs no further turn.
const WAIT_IN_TURN: Duration = Duration::from_millis(500);
/// How long a result counts. The store is then read again.
const RESULT_LIFETIME_MS: u64 = 10_000;

/// A check that runs or has ended. Dropping it ends its process.
#[derive(Debug)]
pub(super) struct BootstrapCheck {
    command: CommandLine,
    started_at: Timestamp,
    result: watch::Receiver<Option<CheckResult>>,
}

#[derive(Clone, Debug)]
struct CheckResult {
    state: CheckState,
    ended_at: Timestamp,
}

impl BootstrapCheck {
    fn is_outdated(&self, command: &CommandLine) -> bool {
        let has_expired =
            |result: &CheckResult| Clock.steady_now().since(result.ended_at) >= RESULT_LIFETIME_MS;
        self.command != *command || self.result.borrow().as_ref().is_some_and(has_expired)
    }

    async fn state(&mut self) -> CheckState {
        let _ = tokio::time::timeout(WAIT_IN_TURN, self.result.wait_for(Option::is_some)).await;
        if let Some(result) = &*self.result.borrow() {
            return result.state.clone();
        }

        let age_ms = Clock.steady_now().since(self.started_at);
        CheckState::Running { age_ms, obstacle: None }
    }
}

impl LocalNodes {
    /// Refuses to begin a bootstrap of the cluster with this name until its store allows that. A recovery
    /// is never refused, because a person has chosen its data.
    pub(crate) async fn check_bootstrap(
        &mut self,
        spec: &ClusterSpec,
        name: &str,
    ) -> Result<Option<Outcome>, LocalError> {
        let is_recovery = self.home.read_record()?.is_some_and(|file| file.recovery.is_some());
        let command = CommandLine::check_bootstrap(spec, &ClusterName::without_namespace(name));
        let earlier = self.bootstrap_check.take();
        let Some(command) = command.filter(|_| !is_recovery) else {
            self.failures.release_bootstrap();
            return Ok(None);
        };

        let mut check = match earlier {
            Some(check) if !check.is_outdated(&command) => check,
            _ => self.start_check(command)?,
        };
        let state = check.state().await;
        self.bootstrap_check = Some(check);
        Ok(self.failures.judge_bootstrap(&state))
    }

    fn start_check(&self, command: CommandLine) -> Result<BootstrapCheck, LocalError> {
        let mut process = self.home.child_command(&command, Naming::Hosts)?;
        process.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let child = process.spawn().map_err(io_error("check the backups from", self.home.dir()))?;

        let (sender, result) = watch::channel(None);
        tokio::spawn(async move {
            let ended = tokio::select! {
                ended = child.wait_with_output() => ended,
                () = sender.closed() => return,
            };
            let state = match ended {
                Ok(ended) => CheckState::Ended {
                    code: ended.status.code(),
                    output: String::from_utf8_lossy(&ended.stderr).into_owned(),
                },
                Err(error) => CheckState::Ended { code: None, output: error.to_string() },
            };
            sender.send_replace(Some(CheckResult { state, ended_at: Clock.steady_now() }));
        });
        Ok(BootstrapCheck { command, started_at: Clock.steady_now(), result })
    }
}
