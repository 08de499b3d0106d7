//! The command `quorate list`, which shows the clusters of this machine.

use std::path::PathBuf;
use std::process::ExitCode;

use quorate_cluster::{FoundingId, NodeName};
use serde::Serialize;

use super::known_clusters::{self, HomeState, KnownCluster};
use super::status::OutputFormat;
use super::view::align_columns;

/// Show the clusters of this machine
///
/// Lists the clusters that were started with `quorate up`, except those that were deleted and have
/// no running member. It does not contact the members; `quorate status --home DIR` shows the health
/// of a cluster.
///
/// The paths of the homes are recorded in /var/lib/quorate/homes (root) or
/// `$XDG_STATE_HOME/quorate/homes`, by default ~/.local/state/quorate/homes. `QUORATE_HOMES` names
/// another directory for them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate list\n  quorate list -o json | jq -r '.[].home'")]
pub(crate) struct Args {
    /// The output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: OutputFormat,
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

#[allow(clippy::needless_pass_by_value, reason = "all commands take their arguments by value")]
pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let rows: Vec<_> = known_clusters::find_all().into_iter().map(ClusterRow::from).collect();
    if args.output.print_unless_table(&rows)? {
        return Ok(ExitCode::SUCCESS);
    }
    if rows.is_empty() {
        println!("No cluster is known on this machine; start one with: quorate up");
        return Ok(ExitCode::SUCCESS);
    }
    let header = ["CLUSTER", "STATE", "RUNNING", "UP", "HOME"].map(str::to_owned);
    let cells = rows.iter().map(|row| {
        [
            row.cluster.clone(),
            row.state.to_owned(),
            match row.state {
                "external" => "-".to_owned(),
                _ => format!("{} of {}", row.running.len(), row.nodes.len().max(row.running.len())),
            },
            row.up.map_or_else(|| "-".to_owned(), |pid| format!("pid {pid}")),
            row.home.clone(),
        ]
    });
    let table: Vec<_> = std::iter::once(header).chain(cells).collect();
    for line in align_columns(&table) {
        println!("{line}");
    }
    Ok(ExitCode::SUCCESS)
}
