//! The command `quorate list`, which shows the clusters of this machine.

use quorate_cluster::{FoundingId, NodeName};
use serde::Serialize;

use super::known_clusters::{self, HomeState, KnownCluster};
use super::prelude::*;

/// Show the clusters of this machine
///
/// Lists the clusters that were started with `quorate up`, except those that were deleted and have
/// no running member. It does not contact the members; `quorate status --home DIR` shows the health
/// of a cluster.
///
/// The paths of the homes are recorded in /var/lib/quorate/homes (root) or
/// `$XDG_STATE_HOME/quorate/homes`, by default ~/.local/state/quorate/homes. `QUORATE_HOMES` names
/// another directory for them.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate list\n  quorate list -o json | jq -r '.[].home'")]
pub(crate) struct Args {
    #[command(flatten)]
    output: OutputArg,
}

/// A cluster as a row of the table and as JSON.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClusterRow {
    cluster: String,
    /// `running`, `stopped`, `external`, `deleted` (the home is gone, but members still run) or `unreadable`.
    state: &'static str,
    home: String,
    nodes: Vec<NodeName>,
    /// The nodes that have a running process.
    running: Vec<NodeName>,
    /// The process ID of the `quorate up` that manages the cluster, if one runs.
    up: Option<u32>,
    /// The random ID that the cluster got when it was created.
    founding: Option<FoundingId>,
    /// The cluster file that `quorate up` was last started with.
    file: Option<PathBuf>,
    /// Why the home cannot be read, if it cannot.
    problem: Option<String>,
}

impl From<KnownCluster> for ClusterRow {
    fn from(it: KnownCluster) -> ClusterRow {
        let mut running: Vec<_> = it.running.iter().map(|it| it.node.clone()).collect();
        // A node in another mount namespace is found only by its lock.
        let is_locked = |node: &NodeName| it.home.node_home(node).is_locked().unwrap_or(false);
        running.extend(it.home.nodes().unwrap_or_default().into_iter().filter(is_locked));
        running.sort();
        running.dedup();
        let (state, problem) = match it.state {
            HomeState::Unreadable(why) => ("unreadable", Some(why)),
            HomeState::Deleted => ("deleted", None),
            HomeState::External => ("external", None),
            HomeState::Present if running.is_empty() => ("stopped", None),
            HomeState::Present => ("running", None),
        };
        ClusterRow {
            cluster: it.name,
            state,
            home: it.home.dir().display().to_string(),
            nodes: it.home.nodes().unwrap_or_default(),
            running,
            up: it.home.read_up_state().ok().flatten().map(|it| it.process.pid),
            founding: it.founding,
            file: it.invocation.file,
            problem,
        }
    }
}

pub(crate) fn run(args: Args) -> Result<()> {
    let clusters: Vec<_> = known_clusters::find_all().into_iter().map(ClusterRow::from).collect();
    let rows = clusters.iter().map(|it| {
        let running = format!("{} of {}", it.running.len(), it.nodes.len().max(it.running.len()));
        let running = or_dash((it.state != "external").then_some(running));
        let up = or_dash(it.up.map(|pid| format!("pid {pid}")));
        [it.cluster.clone(), it.state.to_owned(), running, up, it.home.clone()]
    });
    args.output.print(&clusters, || match clusters.len() {
        0 => vec!["No cluster is known on this machine; start one with: quorate up".to_owned()],
        _ => table(["CLUSTER", "STATE", "RUNNING", "UP", "HOME"], rows),
    })
}
