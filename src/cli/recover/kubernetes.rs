//! `kubectl quorate recover`, which asks the operator for a recovery.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use quorate_cluster::FoundingId;
use quorate_io::clock::Clock;
use serde_json::json;

use super::choice::{CLIENT_ADVICE, ChoiceArgs, describe_ways, print_nodes};
use super::{POLL_INTERVAL, PROGRESS_INTERVAL};
use crate::cli::kubectl::find_cluster;
use crate::cli::kubectl_status::current_activity;
use crate::cli::snapshot::{REPORT_END, REPORT_START};
use crate::cli::{BadInput, EXIT_NO_QUORUM};
use crate::operator::cluster_client::ClusterClient;
use crate::operator::pods::{RECOVER_ANNOTATION, RecoveryAnnotation};

/// How often the report of a salvage is looked for. Its pod runs for several seconds at least.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Make a new cluster of what is left after a lost quorum
///
/// For when most volumes will not come back. Without options, this only shows what each node and
/// the backups have, and the commands that would recover the cluster.
///
/// With --from or --from-backup, the operator deletes the members' pods and bootstraps a cluster
/// with a new ID from that data, on new volumes. Later writes are gone. The former volumes are
/// kept, so if the recovery fails, you can choose again.
///
/// Exit codes: 0 a quorum answers · 1 failed · 2 refused, nothing changed · 4 only looked, and no
/// quorum answers
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Args {
    /// The cluster
    name: String,
    #[command(flatten)]
    choice: ChoiceArgs,
}

pub(in crate::cli) async fn run(client: &ClusterClient, args: Args) -> anyhow::Result<ExitCode> {
    let Args { name, choice: args } = args;
    let object = find_cluster(client, &name).await?;
    let status = object.status.clone().unwrap_or_default();
    // The condition stays true for some seconds, so that an election does not change it.
    let has_quorum = status.is_true("Available") && status.remains.is_empty();
    let code = ExitCode::from(if has_quorum { 0 } else { EXIT_NO_QUORUM });
    let lost = status.lost_cluster().zip(status.founding.as_ref()).filter(|_| !has_quorum);
    let Some((lost, founding)) = lost else {
        let why = match status.cluster_id {
            _ if has_quorum => "a quorum answers, so there is nothing to recover",
            Some(_) => "the outage has just begun, or no operator runs; look again in 15 seconds",
            None => {
                "the cluster is being bootstrapped; `kubectl quorate status` says how far it is"
            }
        };
        if args.has_source() {
            bail!(BadInput(why.to_owned()));
        }
        if !args.output.print_unless_table(&json!({"nodes": [], "refusal": why}))? {
            println!("{why}");
        }
        return Ok(code);
    };
    let Some(choice) = args.to_choice(founding.id) else {
        let view = json!({"cluster": lost.id, "nodes": lost.nodes, "backup": status.backup});
        if !args.output.print_unless_table(&view)? {
            print_nodes(lost.nodes);
            let command = format!("kubectl quorate recover {name} -n {}", client.namespace());
            let backup = status.backup.as_ref();
            println!(
                "{}",
                describe_ways(
                    lost.nodes,
                    backup,
                    lost.backup_index,
                    object.spec.engine(),
                    &command,
                    "quorate backup list"
                )
            );
        }
        return Ok(code);
    };
    let standby = status.rollout.as_ref().and_then(|it| it.standby.as_ref());
    args.check_single_writer(&object.spec, standby, status.superseded == Some(true))?;
    choice.check(&object.spec, lost).map_err(BadInput)?;
    print_nodes(lost.nodes);
    if !args.confirm(&name, &choice)? {
        return Ok(ExitCode::FAILURE);
    }
    let is_only_writer =
        status.superseded == Some(true) || object.spec.standby.is_some() || standby.is_some();
    let request = RecoveryAnnotation { choice, is_only_writer };
    client.annotate(&name, RECOVER_ANNOTATION, &json!(request).to_string()).await?;
    println!("the operator has the request, and goes on with it after Ctrl-C");
    let former = request.choice.founding;
    let mut waiting = pin!(wait_for_new_cluster(client, &name, former));
    if args.salvage {
        println!("keep this command running: it prints the affected keys");
        // The pod that has the report is replaced soon after the cluster answers.
        let report = loop {
            let ended =
                tokio::time::timeout(REPORT_INTERVAL, &mut waiting).await.ok().transpose()?;
            let report = read_salvage_report(client, &name, former).await;
            if report.is_some() || ended.is_some() {
                break report.map(|it| (it, ended.is_some()));
            }
        };
        let Some((report, has_ended)) = report else {
            bail!(
                "the cluster is recovered, but the list of affected keys could not be read from its \
                 pod's log; make it again from the former volume (docs/recover.md)"
            );
        };
        println!("{report}");
        if !has_ended {
            waiting.await?;
        }
    } else {
        waiting.await?;
    }
    println!("{CLIENT_ADVICE}");
    Ok(ExitCode::SUCCESS)
}

/// The whole report of the salvage that ends this bootstrap, if the first member's pod has it.
async fn read_salvage_report(
    client: &ClusterClient,
    name: &str,
    former: FoundingId,
) -> Option<String> {
    let status = client.get(name).await.ok()??.status?;
    status.recovery.as_ref().filter(|it| it.former_founding == former)?;
    for place in status.places.values() {
        let log = client.restore_log(&place.pod).await.unwrap_or_default();
        if let Some(report) = report_in_log(&log) {
            return Some(report);
        }
    }
    None
}

/// `None` if the log lacks a part of the report, because it is being written or was rotated.
fn report_in_log(log: &str) -> Option<String> {
    let lines: Vec<_> = log.lines().skip_while(|it| !it.starts_with(REPORT_START)).collect();
    lines.contains(&REPORT_END).then(|| lines.join("\n"))
}

async fn wait_for_new_cluster(
    client: &ClusterClient,
    name: &str,
    former: FoundingId,
) -> anyhow::Result<()> {
    let started_at = Clock.monotonic();
    let mut reported_at = started_at;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let object = find_cluster(client, name).await?;
        let is_pending =
            object.metadata.annotations.is_some_and(|it| it.contains_key(RECOVER_ANNOTATION));
        let status = object.status.unwrap_or_default();
        let is_ended = status.recovery.as_ref().is_some_and(|it| it.former_founding == former);
        if !is_ended && !is_pending {
            let command = format!("kubectl describe etcdcluster {name} -n {}", client.namespace());
            bail!(BadInput(format!(
                "the operator has refused; its last Event says why: {command}"
            )));
        }
        if let Some(cluster) = status.cluster_id.filter(|_| is_ended) {
            println!("the recovered cluster {cluster} answers");
            return Ok(());
        }
        if let Some(blocked) = status.blocked.as_ref().filter(|_| is_ended) {
            bail!(
                "{}. The operator keeps trying. To choose other data, or after a change of \
                 spec.backup, run this command again",
                blocked.message
            );
        }
        let now = Clock.monotonic();
        if now.since(reported_at) >= PROGRESS_INTERVAL {
            let what = if is_ended {
                current_activity(&status)
            } else {
                "waiting for the operator".into()
            };
            println!("{} s: {what}", now.since(started_at).as_secs());
            reported_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_a_report_is_never_printed_as_the_whole() {
        let report = format!("{REPORT_START}revision 9.\nlost      \"k\"\n{REPORT_END}");
        assert_eq!(report_in_log(&format!("warning: w\n{report}\n")), Some(report.clone()));
        assert_eq!(report_in_log(&report[1..]), None);
        assert_eq!(report_in_log(&report[..report.len() - 1]), None);
    }
}
