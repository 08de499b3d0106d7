//! A command for an existing cluster, which is written once for `quorate` and for `kubectl quorate`.

use std::process::ExitCode;

use quorate_cluster::render::caller::WARNING_PREFIX;

use crate::access::{Cluster, Intent, Progress, Request, Selector};

/// The options of a command without those that name its cluster, and its work.
pub(super) trait ClusterCommand: Sized {
    fn intent(&self) -> Intent;

    async fn carry_out(self, cluster: &Cluster) -> anyhow::Result<ExitCode>;

    /// Finds the cluster, and carries the command out.
    async fn open_and_carry_out(self, selector: Selector) -> anyhow::Result<ExitCode> {
        let cluster = Cluster::open(selector, self.intent(), print_progress).await?;
        self.carry_out(&cluster).await
    }

    /// The same on a runtime of its own.
    fn run_on(self, selector: impl Into<Selector>) -> anyhow::Result<ExitCode> {
        block_on(self.open_and_carry_out(selector.into()))
    }
}

/// A request that needs no question is a whole command.
impl ClusterCommand for Request {
    fn intent(&self) -> Intent {
        Intent::Change
    }

    async fn carry_out(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        cluster.request(self, print_progress).await?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Runs the work of a command on this thread.
pub(super) fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(work));
    // A thread may still wait for a name server, which must not delay the end.
    runtime.shutdown_background();
    result
}

pub(super) fn print_progress(progress: Progress) {
    match progress {
        Progress::Stage(text) => println!("{text}"),
        Progress::Activity(text) => eprintln!("{text}"),
        Progress::Warning(text) => eprintln!("{WARNING_PREFIX}{text}"),
        Progress::Finding(finding) => eprintln!("{finding}"),
    }
}
