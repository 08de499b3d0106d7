//! The command `quorate apply`, which puts a spec in force on all hosts of a cluster.

use super::prelude::*;
use super::terminal::ask::confirm;

/// Put a cluster file in force on all hosts of a cluster
///
/// Run this on one host of a cluster that runs on several. It has the same effect as saving the
/// file on most of the hosts, and returns when most of their agents have stored the spec. The
/// members then change one at a time, which `quorate status` shows.
///
/// It first prints how the file differs from the spec in force. It asks before a protection, a
/// user or a member is removed, so a script needs -y for that.
///
/// The cluster files of the hosts are not written. Until one is changed again, it has no effect.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate apply -f five.yaml --dry-run   what would change\n  \
    quorate plan -f five.yaml              the steps that would follow\n  \
    quorate apply -f five.yaml\n\n\
    Exit codes: 0 in force · 1 failed · 2 bad input · 4 no quorum answers")]
pub(crate) struct Args {
    /// The new cluster file; - reads standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Print the differences and their consequences, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before a protection, a user or a member is removed
    #[arg(short, long)]
    yes: bool,
}

impl ClusterCommand for Args {
    async fn carry_out(self, cluster: &Cluster) -> Result<ExitCode> {
        let mut agents = cluster.agents("edit the file that its `quorate up` follows")?;
        let change = agents.check_file(&self.file).await?;
        match change.differences.join("\n  ").as_str() {
            "" => println!("the file does not differ from the spec in force"),
            lines => println!("the file differs from the spec in force:\n  {lines}"),
        }
        print_lines(change.losses.iter().map(|it| format!("warning: {it}")));
        if self.dry_run {
            if !change.has_quorum() {
                eprintln!("warning: no quorum answers, so a newer spec may be in force");
            }
            println!("nothing was changed (--dry-run)");
            return Ok(ExitCode::SUCCESS);
        }
        let status = agents.status_command();
        if !change.has_quorum() {
            let what = format!("no quorum answers, so nothing was applied; look at: {status}");
            bail!(Failure(EXIT_NO_QUORUM, what));
        }
        let question = format!("Apply it to {}?", cluster.name().unwrap_or_default());
        confirm(self.yes || change.losses.is_empty(), &question)?;
        agents.apply(change).await?;
        println!("the spec is in force; watch the members follow it with: {status}");
        Ok(ExitCode::SUCCESS)
    }
}
