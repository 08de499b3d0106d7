//! The command `quorate hand-over`, which is the way back to an upstream etcd.

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use quorate_cluster::MemberList;
use quorate_cluster::moves::{MovePhase, MoveRequest};
use quorate_io::StopSignals;

use super::target::{SCAN_TIMEOUT, Target, TargetArgs};
use crate::access::{Cluster, Intent};
use crate::cli::backup::check_replaceable;
use crate::cli::cluster_command::ClusterCommand;
use crate::cli::next_command::shell_quote;
use crate::cli::snapshot::save::{check_download, create_partial_file, download, persist};
use crate::cli::{BadInput, confirm, confirm_by_name};

/// Stop serving, and write a snapshot from which etcd goes on
///
/// The cluster refuses all writes, reads and lease renewals from then on, also after a restart. So the file
/// has every acknowledged write. The command can be repeated.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate hand-over final.db\n  quorate hand-over --undo")]
pub(crate) struct Args {
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Choice {
    /// The file to write
    #[arg(value_name = "FILE", required_unless_present = "undo")]
    snapshot: Option<PathBuf>,
    /// Serve again. You confirm that no etcd has served from the file
    #[arg(long, conflicts_with = "snapshot")]
    undo: bool,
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
        let Target { name, whereabouts, client, url, status, .. } = target;
        let Some(file) = &self.snapshot else { return self.serve_again(target).await };
        // Whatever can be known to fail does so before the clients are refused.
        let disk = rustix::fs::fstatvfs(create_partial_file(file)?.as_file())?;
        check_replaceable(file)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < 2 * status.store.bytes_in_use {
            bail!(BadInput(format!(
                "the disk of {} may be too small; it should have room for twice the data",
                file.display()
            )));
        }
        let members = client.local_members(url).await?;
        if !self.yes
            && !confirm(
                &format!("{name}{whereabouts} will refuse all clients. Hand it over?"),
                stdin().is_terminal(),
            )?
        {
            return Ok(ExitCode::FAILURE);
        }
        let (mut signals, mut partial) = (StopSignals::new()?, create_partial_file(file)?);
        let revision = set_handed_over(target, true).await?;
        let save = async {
            download(client.with_timeout(SCAN_TIMEOUT), url, partial.as_file_mut()).await?;
            let checked = check_download(partial.path()).await?;
            ensure!(
                checked.summary.revision == revision,
                "somebody has undone the hand-over meanwhile"
            );
            persist(partial, file)?;
            Ok(checked.key_count)
        };
        let saved = tokio::select! {
            saved = save => saved,
            () = signals.wait_for_signal() => Err(anyhow::anyhow!("interrupted")),
        };
        let keys = saved.with_context(|| format!("{name} refuses its clients, but the file is not written; run this again, or with --undo"))?;
        println!(
            "{name} refuses its clients now. {} has its last revision, {revision} (keys: {keys}).",
            file.display()
        );
        print_commands(file, &members, status.store.quota_bytes);
        Ok(ExitCode::SUCCESS)
    }
}

impl Choice {
    async fn serve_again(&self, target: &Target) -> anyhow::Result<ExitCode> {
        if target.status.store.moves.as_ref().is_none_or(|it| it.phase != MovePhase::HandedOver) {
            println!("{} is not handed over.", target.name);
            return Ok(ExitCode::SUCCESS);
        }
        println!(
            "Go on only if NO etcd has served from the file. Its writes would be lost, and their revisions used twice."
        );
        if !self.yes && !confirm_by_name(&target.name, &target.whereabouts)? {
            return Ok(ExitCode::FAILURE);
        }
        set_handed_over(target, false).await?;
        println!("{} serves again. Delete the file, because it is outdated now.", target.name);
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the cluster's revision.
async fn set_handed_over(target: &Target, is: bool) -> anyhow::Result<i64> {
    let answer = target.request(MoveRequest::HandOver(is), "asking the leader").await?;
    ensure!(answer.obstacles.is_empty(), BadInput(answer.obstacles.join("; ")));
    Ok(answer.revision)
}

fn print_commands(file: &Path, list: &MemberList, quota: Option<u64>) {
    let (file, quote) = (shell_quote(file), |it: &str| shell_quote(Path::new(it)));
    let members: Vec<_> = list.members.iter().filter(|it| !it.name.is_empty()).collect();
    let all: Vec<_> = members
        .iter()
        .flat_map(|it| it.peer_urls.iter().map(|url| format!("{}={url}", it.name)))
        .collect();
    let quota = quota.map_or(0, |it| i64::try_from(it).unwrap_or(-1));
    println!(
        "To start etcd at the same addresses, stop this cluster, and run one pair of commands for each member."
    );
    println!(
        "Add your flags for TLS, and listen on an IP address in place of a name. etcd 3.4 has etcdctl for etcdutl."
    );
    // With only a certificate and a key, etcd would start, and serve everybody.
    let has_tls = |urls: &[String]| urls.iter().any(|it| it.starts_with("https://"));
    if members.iter().any(|it| has_tls(&it.client_urls)) {
        println!(
            "Without --trusted-ca-file and --client-cert-auth, clients will need NO certificate."
        );
    }
    if members.iter().any(|it| has_tls(&it.peer_urls)) {
        println!(
            "Without --peer-trusted-ca-file and --peer-client-cert-auth, ANYBODY can act as a member, and without --peer-cert-allowed-cn every client of the same CA."
        );
    }
    for member in members {
        let [name, peers, clients, all] = [
            &member.name,
            &member.peer_urls.join(","),
            &member.client_urls.join(","),
            &all.join(","),
        ]
        .map(|it| quote(it));
        // With a token of its own, the new cluster is not taken for a former one at these addresses.
        let identity = format!(
            "--name {name} --data-dir {name}.etcd --initial-advertise-peer-urls {peers} --initial-cluster {all} --initial-cluster-token after-{}",
            list.cluster
        );
        println!("\n  etcdutl snapshot restore {file} {identity}");
        println!(
            "  etcd {identity} --listen-peer-urls {peers} --listen-client-urls {clients} --advertise-client-urls {clients} --quota-backend-bytes={quota}"
        );
    }
}
