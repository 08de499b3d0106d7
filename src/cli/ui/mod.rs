//! The commands `quorate ui` and `kubectl quorate ui`, which serve a live page on loopback.
//!
//! ```text
//! browser (assets/) ── JSON (page.rs) ── server.rs ── home.rs        observes as `quorate status` does
//!                                                  └─ kubernetes.rs  reads what the operator has reported
//!                                                     └─ tunnels.rs  reaches the pods for their figures
//! ```
//!
//! A cluster is read only when a browser asks, and nothing is written to it. The page formats the cluster's report,
//! and decides neither its health nor its problems.

mod home;
mod kubernetes;
mod page;
mod server;
mod tunnels;

use std::process::ExitCode;

use self::page::ClusterPage;
use super::cluster_args::ClusterArg;
use crate::operator::cluster_client::ClusterClient;

/// Serve a live page of a cluster
///
/// Shows what needs a person, the members, the step under way, past steps, backups, certificates and
/// load. The page is read-only, and is served on loopback until Ctrl-C. No `quorate up` has to run.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate ui\n  \
    ssh -t -L 2390:localhost:2390 HOST sudo quorate ui      a cluster on other hosts\n  \
    kubectl quorate ui                                      clusters in Kubernetes")]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterArg,
    #[command(flatten)]
    port: PortArg,
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct PortArg {
    /// The port on 127.0.0.1; 0 takes a free one [default: 2390, or a free one if that is taken]
    #[arg(long)]
    port: Option<u16>,
}

/// Where the page gets its clusters.
trait Source {
    /// All clusters. What is costly to read may be left out.
    async fn list(&mut self) -> anyhow::Result<Vec<ClusterPage>>;
    /// The cluster with this [`ClusterPage::name`].
    async fn read(&mut self, name: &str) -> anyhow::Result<ClusterPage>;
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let source = home::HomeSource::new(args.cluster.find_cluster()?.0);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(Box::pin(server::serve(source, args.port)));
    // A thread may still wait for a name server, which must not delay the end.
    runtime.shutdown_background();
    result
}

/// What the browser gets of a cluster in Kubernetes, without its Events and metrics.
#[cfg(test)]
pub(super) fn page_json(
    object: &crate::operator::resource::ClusterObject,
    sighting: &crate::operator::status::Sighting<'_>,
) -> serde_json::Value {
    serde_json::json!(kubernetes::describe(object, sighting))
}

/// What the browser gets of these problems, on any platform.
#[cfg(test)]
pub(super) fn problems_json(problems: Vec<quorate_plan::report::ProblemView>) -> serde_json::Value {
    serde_json::json!(page::ClusterPage::of_problems(problems))
}

pub(super) async fn run_for_kubernetes(
    client: ClusterClient,
    is_one_namespace: bool,
    port: PortArg,
) -> anyhow::Result<ExitCode> {
    let source = kubernetes::KubernetesSource::open(client, is_one_namespace).await?;
    Box::pin(server::serve(source, port)).await
}
