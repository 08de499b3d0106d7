//! The command `quorate down`, which stops the members of a cluster and may delete its data.

use std::io::{IsTerminal, stdin};
use std::process::ExitCode;

use super::cluster_args::ClusterArg;
use super::cluster_command::{block_on, print_progress};
use crate::access::Stop;

/// Stop the members of a cluster; their data stays
///
/// A running `quorate up` of the same cluster is asked to stop first. With --delete-data the whole
/// home is deleted afterwards, with the data of all members and the data that was set aside.
///
/// On one of several hosts, this concerns the agent, the node and the data of this host only.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  quorate down\n  quorate down --home /srv/demo --delete-data -y"
)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterArg,
    /// Delete the cluster's home, with the data of every member, once all have stopped
    #[arg(long)]
    delete_data: bool,
    /// Delete without asking for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let stop = Stop::prepare(&args.cluster.to_home(), args.delete_data, print_progress)?;
    if let Some((dir, content)) = stop.deletion().filter(|_| !args.yes) {
        let question = format!("Delete {} with {content}?", dir.display());
        if !super::confirm(&question, stdin().is_terminal())? {
            println!("nothing was changed");
            return Ok(ExitCode::FAILURE);
        }
    }
    block_on(async { Ok(stop.carry_out(print_progress).await?) })?;
    Ok(ExitCode::SUCCESS)
}
