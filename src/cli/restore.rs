//! The command `quorate restore`, which takes a running cluster back to an earlier state, and the dialogue
//! that `quorate recover --from-backup` shares with it.

use std::io::ErrorKind;

use quorate_backup::{Point, format_time};
use quorate_cluster::restoring::{Prepared, RestoreSource};
use quorate_cluster::{ClusterId, NodeName};
use quorate_io::StopSignals;

use crate::access::restore::{Offer, Restore, Switched};
use crate::cli::operation::print_manifest;
use crate::cli::prelude::*;
use crate::cli::repair::fix::restore::{self as external, ExternalArgs};
use crate::cli::terminal::ask::confirm_by_name;
use crate::cli::terminal::output::OutputFormat;

/// Take a running cluster back to a time, a revision or a snapshot file
///
/// The state is read and verified while the cluster still serves, so a wrong time, key or store
/// changes nothing. The command then says what is given up, and asks. Only after that are the
/// writes ended, the last of them backed up, and the data set aside.
///
/// The name, addresses and certificates stay, and so do the present leases with their keys. The
/// cluster gets a new ID and higher revisions, so clients that watch keys read them again. A
/// restore can be taken back by another one. `quorate up` does the work, and has to run.
///
/// For an etcd that kubeadm or systemd runs, run it on each member's host, as root. The first host
/// exports the state, and prints the command for the others, which take the same file. There the
/// leases get new IDs, and `quorate fix` continues a run that was interrupted.
#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("state").required(true).args(["at", "snapshot"])))]
#[command(after_help = "Examples:\n  \
    quorate backup find --prefix /app/          when the damage was done\n  \
    quorate restore --at \"10m ago\" --dry-run    verify, and change nothing\n  \
    quorate restore --at 4711                   the state at a revision\n  \
    quorate restore --snapshot orders.db\n  \
    quorate restore --snapshot etcd.db --kubeadm    on each control-plane node\n\n\
    Exit codes: 0 done · 1 failed · 2 refused, nothing changed · 3 something is left to do")]
pub(crate) struct Args {
    /// The state in the backups: a time such as 2026-03-01T14:30:00Z, "90m ago", a revision, or latest
    #[arg(long, value_name = "WHEN")]
    pub(in crate::cli) at: Option<Point>,
    /// Take the state from this file of `quorate snapshot save` or `etcdctl snapshot save`
    #[arg(long, value_name = "FILE", conflicts_with_all = ["cluster_id", "timeline"])]
    pub(in crate::cli) snapshot: Option<PathBuf>,
    /// The cluster in the backups [default: this one, also from before a restore or recovery]
    #[arg(long, value_name = "HEX")]
    pub(in crate::cli) cluster_id: Option<ClusterId>,
    /// The timeline of that cluster; `quorate backup list` shows them
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(in crate::cli) timeline: Option<u32>,
    /// On several hosts: the nodes whose hosts do not answer. You confirm that they are off
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub(in crate::cli) lost: Vec<String>,
    #[command(flatten)]
    pub(in crate::cli) external: ExternalArgs,
    #[command(flatten)]
    pub(in crate::cli) consent: ConsentArgs,
    /// The format in which the plugin prints the manifest of the operation, instead of creating it.
    #[arg(skip)]
    pub(in crate::cli) manifest: Option<OutputFormat>,
}

#[derive(Clone, Copy, clap::Args)]
pub(in crate::cli) struct ConsentArgs {
    /// Act without asking for confirmation
    #[arg(short, long)]
    pub(in crate::cli) yes: bool,
    /// Make the checks, say what would be done and given up, and change nothing
    #[arg(long)]
    pub(in crate::cli) dry_run: bool,
}

impl Args {
    fn to_source(&self) -> Result<RestoreSource> {
        let Some(file) = &self.snapshot else {
            let at = self.at.unwrap_or(Point::Latest).to_spec();
            return Ok(RestoreSource::Backups {
                at,
                cluster: self.cluster_id,
                timeline: self.timeline,
            });
        };

        match file.canonicalize() {
            Ok(path) if path.is_file() => {
                Ok(RestoreSource::Snapshot(path.to_string_lossy().into()))
            }
            Ok(_) => refuse!("--snapshot {} is no regular file; name one", file.display()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                refuse!("--snapshot: there is no file {}", file.display())
            }
            Err(error) => refuse!("--snapshot {}: {}", file.display(), error.kind()),
        }
    }

    /// The command for the record of who ran it, with each option that decides what is lost.
    pub(in crate::cli) fn to_command(&self) -> String {
        let options = [
            ("at", self.at.map(describe_point)),
            ("snapshot", self.snapshot.as_deref().map(shell_quote)),
            ("cluster-id", self.cluster_id.map(|id| id.to_string())),
            ("timeline", self.timeline.map(|number| number.to_string())),
            ("lost", Some(self.lost.join(",")).filter(|nodes| !nodes.is_empty())),
        ];

        let mut words = vec!["restore".to_owned()];
        for (name, value) in options {
            words.extend(value.map(|value| format!("--{name} {value}")));
        }
        words.join(" ")
    }
}

/// A point as `--at` takes it, at any later time.
pub(in crate::cli) fn describe_point(point: Point) -> String {
    match point {
        Point::Time(time) => format_time(time),
        Point::Revision(revision) => revision.to_string(),
        Point::Latest => "latest".to_owned(),
    }
}

impl ClusterCommand for Args {
    async fn carry_out(self, cluster: &Cluster) -> Result<ExitCode> {
        let source = self.to_source()?;
        if cluster.is_external() {
            let snapshot =
                if let RestoreSource::Snapshot(file) = source { Some(file.into()) } else { None };
            return Box::pin(external::run(cluster, &self, snapshot)).await;
        }
        if self.external.is_given() {
            refuse!(
                "--initial-cluster and --bump-revision are for an etcd that others run; leave them out"
            );
        }

        let lost = self.lost.iter().map(|node| NodeName::from(node.trim())).collect();
        let restore = Box::pin(cluster.restore_in_place(source, lost)).await?;
        if let Some((format, task)) = self.manifest.zip(restore.to_task()) {
            return print_manifest(cluster, task, format);
        }
        Box::pin(propose_and_carry_out(cluster, restore, self.consent, &self.to_command())).await
    }
}

/// Has the data prepared, says what is given up, asks, and waits for the next cluster.
pub(in crate::cli) async fn propose_and_carry_out(
    cluster: &Cluster,
    mut restore: Restore,
    consent: ConsentArgs,
    command: &str,
) -> Result<ExitCode> {
    let dialogue = async {
        let Some(offer) = propose(cluster, &mut restore, consent).await? else {
            return Ok(ExitCode::SUCCESS);
        };

        cluster.record_command(command).await;
        let switched = restore.carry_out(&offer).await?;
        print_lines(describe_result(cluster, &offer, &switched));
        Ok(ExitCode::SUCCESS)
    };

    let result = until_signal(&mut StopSignals::new()?, Box::pin(dialogue)).await;
    let outcome = if restore.has_consent() {
        "the data may still be replaced. If it is, the status says so in its line `restored`"
    } else {
        "nothing was changed"
    };

    restore.withdraw().await;
    result.map_err(|_| anyhow!("interrupted; {outcome}"))?
}

/// Returns the offer to which the person has agreed; `None` for a dry run.
async fn propose(
    cluster: &Cluster,
    restore: &mut Restore,
    consent: ConsentArgs,
) -> Result<Option<Offer>> {
    let offer = restore.prepare().await?;
    let name = cluster.name().unwrap_or_default();
    let whereabouts = cluster.whereabouts();

    warn_of(&offer.prepared.warnings);
    print_lines(describe_offer(&format!("{name}{whereabouts}"), &offer));
    if consent.dry_run {
        println!("Nothing was changed. To go on, run the command without --dry-run.");
        return Ok(None);
    }

    // Meanwhile this thread renews the request, and notices Ctrl-C.
    let name = name.to_owned();
    let ask = move || confirm_by_name(consent.yes, &name, &whereabouts);
    tokio::task::spawn_blocking(ask).await??;
    Ok(Some(offer))
}

fn describe_offer(cluster: &str, Offer { prepared, not_archived }: &Offer) -> Vec<String> {
    let Prepared { restored, present, .. } = &**prepared;
    let mut lines = vec![format!("Read and verified: {restored}.")];

    let after = match &restored.time {
        Some(time) => format!("after revision {}, {time},", restored.revision),
        None => "that this file lacks".to_owned(),
    };
    let Some(present) = present else {
        lines.push(format!(
            "This ends the cluster {cluster} and bootstraps a new one. Writes {after} are LOST."
        ));
        return lines;
    };

    lines.push(format!(
        "This replaces the data of {cluster}, which is at revision {}. Writes {after} are GIVEN UP.",
        present.revision
    ));
    lines.push(format!(
        "The present leases stay, with their keys (leases: {}, keys: {}). No earlier lease comes back.",
        present.leases, present.leased_keys
    ));
    lines.push(match not_archived {
        None => {
            "The backups get all writes. Until they expire, another restore can take this one back."
                .to_owned()
        }
        Some(why) => {
            format!("Those writes may be ONLY in the data that is set aside, because {why}.")
        }
    });
    lines
}

fn describe_result(cluster: &Cluster, offer: &Offer, switched: &Switched) -> Vec<String> {
    let Prepared { restored, present, .. } = &*switched.prepared;
    let verb = if present.is_some() { "restored" } else { "recovered" };
    let mut lines = vec![
        format!("the {verb} cluster {} answers", switched.cluster),
        format!(
            "any other nodes join it now. It begins at revision {}, and all former ones count as \
             compacted, so clients that watch keys read them again",
            restored.first_revision
        ),
    ];

    let Some(present) = present else { return lines };
    lines.push(if offer.not_archived.is_some() {
        "To take this back, restore the data that was set aside: docs/recover.md#take-a-restore-back-without-backups"
            .to_owned()
    } else {
        format!("To take this back: {} --at {}", cluster.restore_command(), present.revision)
    });
    lines
}
