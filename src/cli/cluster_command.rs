//! A command for an existing cluster, which is written once for `quorate` and for `kubectl quorate`.

use quorate_io::StopSignals;

use super::prelude::*;
use crate::access::{Progress, Selector};

/// The options of a command without those that name its cluster, and its work.
pub(super) trait ClusterCommand: Sized {
    /// Unless a command says that it only reads, its cluster is never guessed.
    const INTENT: Intent = Intent::Change;

    /// For a command whose options decide that.
    fn intent(&self) -> Intent {
        Self::INTENT
    }

    async fn carry_out(self, cluster: &Cluster) -> Result<ExitCode>;

    /// Finds the cluster, and carries the command out.
    fn run_on(self, selector: impl Into<Selector>) -> Result<ExitCode> {
        block_on(async {
            let cluster = Cluster::open(selector.into(), self.intent()).await?;
            self.carry_out(&cluster).await
        })
    }
}

/// Runs the work of a command on this thread.
pub(super) fn block_on<T, E: Into<anyhow::Error>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(work));
    // A thread may still wait for a name server or read a log, which must not delay the end.
    runtime.shutdown_background();
    result.map_err(Into::into)
}

/// Fails at SIGINT or SIGTERM. The work is then dropped, which also ends the processes that it has started.
pub(super) async fn until_signal<T>(
    signals: &mut StopSignals,
    work: impl Future<Output = T>,
) -> Result<T> {
    tokio::select! {
        result = work => Ok(result),
        () = signals.wait_for_signal() => bail!("interrupted"),
    }
}

pub(super) fn print_progress(progress: Progress) {
    match progress {
        Progress::Stage(text) => println!("{text}"),
        Progress::Activity(text) => eprintln!("{text}"),
        Progress::Warning(text) => warn_of([text]),
        Progress::Finding(finding) => eprintln!("{finding}"),
    }
}
