//! The command `quorate apply`, which puts a spec in force on all hosts of a cluster.

use std::io::{IsTerminal, stdin};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use quorate_node::home::ProcessRef;

use super::agent::HostHomeArg;
use super::{EXIT_NO_QUORUM, confirm, next_command, print_finding};
use crate::access::observe_quorum;
use crate::hosts::checks::{FileUse, check_file};
use crate::hosts::{HostObservation, HostObserver, HostSpec};
use crate::local::home::ClusterHome;
use crate::local::{checks, cluster_file};

/// How long the agents may take to adopt the spec. It includes the 10 s after which another agent
/// takes over from a lead agent that is down.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two observations.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Put a cluster file in force on all hosts of a cluster
///
/// Run this on one host of a cluster that runs on several. It has the same effect as saving the
/// file on most of the hosts, and returns when most of their agents have stored the spec. The
/// members then change one at a time, which `quorate status` shows.
///
/// It first prints how the file differs from the spec in force. On a terminal, it asks before a
/// protection, a user or a member is removed.
///
/// The cluster files of the hosts are not written. Until one is changed again, it has no effect.
#[derive(Debug, clap::Args)]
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
    #[command(flatten)]
    home: HostHomeArg,
}

pub(crate) fn run(args: Args) -> anyhow::Result<ExitCode> {
    let home = args.home.find("edit the file that its `quorate up` follows")?;
    let engine = checks::choose_engine(&home, None)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let bytes = cluster_file::read_file(&args.file)?;
        // The file is checked after the observation, which may find a newer spec in force.
        let mut observer = HostObserver::open(home.clone())?;
        let observation = observe_quorum(&mut observer).await?;
        let file = (&*args.file, FileUse::Applied);
        let spec =
            check_file(bytes, file, &home, &engine, Some(&observer), &mut print_finding).await?;
        let has_losses = print_changes(observer.spec(), &spec);
        if args.dry_run {
            if observation.is_none() {
                eprintln!("warning: no quorum answers, so a newer spec may be in force");
            }
            println!("nothing was changed (--dry-run)");
            return Ok(ExitCode::SUCCESS);
        }
        let asks = has_losses && !args.yes && observation.is_some() && stdin().is_terminal();
        if asks && !confirm("Apply it?", true)? {
            println!("nothing was changed");
            return Ok(ExitCode::FAILURE);
        }
        Box::pin(apply_spec(&home, &spec, observer, observation)).await
    })
}

/// Prints how a spec differs from the one in force, and returns whether the cluster loses anything by it.
fn print_changes(in_force: &HostSpec, new: &HostSpec) -> bool {
    let differences = in_force.given.differences(&new.given);
    if differences.is_empty() {
        println!("the file does not differ from the spec in force");
    } else {
        println!("the file differs from the spec in force:\n  {}", differences.join("\n  "));
    }
    let losses = in_force.given.losses(&new.given);
    for loss in &losses {
        println!("warning: {loss}");
    }
    !losses.is_empty()
}

async fn apply_spec(
    home: &ClusterHome,
    spec: &HostSpec,
    mut observer: HostObserver,
    observation: Option<HostObservation>,
) -> anyhow::Result<ExitCode> {
    let status = next_command::command_for_home(home.dir(), "status");
    let Some(observation) = observation else {
        eprintln!("error: no quorum answers, so nothing was applied; look at: {status}");
        return Ok(ExitCode::from(EXIT_NO_QUORUM));
    };
    put_in_force(home, &mut observer, &observation, spec).await?;
    println!("the spec is in force; watch the members follow it with: {status}");
    Ok(ExitCode::SUCCESS)
}

fn does_own_agent_answer(observer: &HostObserver, observation: &HostObservation) -> bool {
    observer.host_views(observation).iter().any(|it| it.this_host && it.answers)
}

/// Asks the agents for this spec, and waits until most of them have stored it.
pub(super) async fn put_in_force(
    home: &ClusterHome,
    observer: &mut HostObserver,
    observation: &HostObservation,
    spec: &HostSpec,
) -> anyhow::Result<()> {
    let status = next_command::command_for_home(home.dir(), "status");
    let previous = observer.spec().text.clone();
    if previous != spec.text {
        if !does_own_agent_answer(observer, observation) {
            // An observer of its own asks again, so that the request stays one against the spec
            // that the caller has checked.
            let mut second = Box::new(HostObserver::open(home.clone())?);
            let observation = Box::pin(second.observe_patiently()).await?;
            if !does_own_agent_answer(&second, &observation) {
                bail!(
                    "nothing was applied: run this on a host of the cluster whose agent is running"
                );
            }
        }
        observer.request_spec(spec, ProcessRef::current()?)?;
    }
    let adopted = async {
        loop {
            let observation = observer.observe_and_confirm().await?;
            let in_force = &observer.spec().text;
            if *in_force == spec.text && observation.is_spec_committed {
                return Ok(());
            }
            if *in_force != spec.text && *in_force != previous {
                bail!("another spec has come into force meanwhile; look at: {status}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let Ok(result) = tokio::time::timeout(ADOPTION_TIMEOUT, adopted).await else {
        bail!("the agents of most voters have not confirmed the spec in time; look at: {status}");
    };
    result
}
