//! The command `quorate promote`, which lets a standby take the place of its source.

use std::io::{IsTerminal, stdin};
use std::process::ExitCode;

use anyhow::bail;
use quorate_cluster::moves::{MovePhase, MoveRequest, MoveStatus};

use super::target::{Target, TargetArgs};
use crate::access::{Cluster, Intent};
use crate::cli::cluster_command::ClusterCommand;
use crate::cli::{BadInput, EXIT_DEGRADED, confirm, confirm_by_name};

/// Let a standby take the place of its source
///
/// Compares the hashes, stops all writes to the source with the alarm CORRUPT, and copies the last changes.
/// Revisions, leases and users stay the same. If a check fails or 5 s pass, the source serves on.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exit codes: 0 promoted, or no obstacle · 3 not promoted · 1 outcome unknown, or declined · 2 bad input

Examples:
  quorate promote --check
  quorate promote"
)]
pub(crate) struct Args {
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
#[allow(clippy::struct_excessive_bools, reason = "these are flags")]
pub(in crate::cli) struct Choice {
    /// Only list the obstacles
    #[arg(long)]
    check: bool,
    /// Do without the source, because it is lost. Its last writes may be lost too
    #[arg(long, conflicts_with_all = ["check", "allow_direct_clients", "allow_other_tls"])]
    force: bool,
    /// Switch although others still watch the source or renew leases there
    #[arg(long)]
    allow_direct_clients: bool,
    /// Switch although the scheme and certificates of spec.standby do not work here. Those of all clients do
    #[arg(long)]
    allow_other_tls: bool,
    /// Act without asking for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn run(Args { choice, target }: Args) -> anyhow::Result<ExitCode> {
    choice.run_on(target.to_selector()?)
}

impl ClusterCommand for Choice {
    fn intent(&self) -> Intent {
        Intent::Change
    }

    async fn carry_out(self, cluster: &Cluster) -> anyhow::Result<ExitCode> {
        let target = &Target::find(cluster).await?;
        let name = &target.name;
        let status = match target.status.store.moves.as_deref() {
            Some(it) if it.is_standby() || it.phase == MovePhase::Promoted => it,
            _ => bail!(BadInput(format!(
                "{name} is no standby; create a new cluster with spec.standby, and promote that"
            ))),
        };
        println!("{name} is {status}.");
        match status.phase {
            MovePhase::Promoted => return Ok(ExitCode::SUCCESS),
            MovePhase::Copying => {
                println!("obstacle: the copy is not complete");
                return Ok(ExitCode::from(EXIT_DEGRADED));
            }
            _ if !self.check && !self.explain_and_ask(target, status)? => {
                return Ok(ExitCode::FAILURE);
            }
            _ => {}
        }
        let planned = MoveRequest::Promote {
            only_checks: self.check,
            allows_direct_clients: self.allow_direct_clients,
            allows_other_tls: self.allow_other_tls,
        };
        let (request, activity) = if self.force {
            (MoveRequest::ForcePromote, "promoting")
        } else {
            (planned, "checking both clusters and their hashes")
        };
        let answer = target.request(request, activity).await?;
        for obstacle in &answer.obstacles {
            println!("obstacle: {obstacle}");
        }
        match (answer.obstacles.is_empty(), answer.pause_millis) {
            (false, Some(millis)) => {
                println!(
                    "The switch was aborted after {millis} ms, and {name} is still a standby."
                );
            }
            (false, None) => println!("Nothing was changed."),
            (true, _) if self.check && status.relays => println!(
                "No obstacle. Only the switch itself shows whether a client bypasses the relay."
            ),
            (true, _) if self.check => println!("No obstacle."),
            (true, millis) => {
                let took =
                    millis.map(|it| format!(" The switch took {it} ms.")).unwrap_or_default();
                println!("{name} is promoted, and at revision {}.{took}", answer.revision);
                println!(
                    "{}",
                    if status.has_no_source() {
                        "Stop the source for good. The status does not show whether it still runs."
                    } else {
                        "Stop the source for good, and then remove spec.standby. Until it has stopped, the status is degraded."
                    }
                );
            }
        }
        Ok(ExitCode::from(if answer.obstacles.is_empty() { 0 } else { EXIT_DEGRADED }))
    }
}

impl Choice {
    fn explain_and_ask(&self, target: &Target, status: &MoveStatus) -> anyhow::Result<bool> {
        let Target { name, whereabouts, .. } = target;
        if self.force {
            println!(
                "Writes to the source after {} may be LOST, and all watchers have to list again.",
                status.complete_until.as_deref().unwrap_or("the copy")
            );
            if status.has_no_source() {
                println!(
                    "Without spec.standby, {name} can neither stop the source nor see it. If that still runs, there are TWO WRITERS for good."
                );
            } else {
                println!(
                    "If the source still runs, there are TWO WRITERS until {name} can reach it and raise the alarm CORRUPT there."
                );
            }
            return Ok(self.yes || confirm_by_name(name, whereabouts)?);
        }
        println!(
            "After the switch, {name}'s own quota, compaction and limits on requests apply, and not the source's."
        );
        println!(
            "This raises the alarm CORRUPT on the source, which refuses all writes and fails its health checks from then on."
        );
        println!(
            "Clients that do not come through the relay can still read there and renew their leases, and so believe that they hold locks."
        );
        Ok(self.yes
            || confirm(
                &format!("Promote {name}{whereabouts}? There is no undo."),
                stdin().is_terminal(),
            )?)
    }
}
