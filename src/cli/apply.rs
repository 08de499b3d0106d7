//! The command `quorate apply`, which puts a spec in force on all hosts of a cluster.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use quorate_node::home::ProcessRef;

use super::agent::HostHomeArg;
use super::{EXIT_NO_QUORUM, next_command, print_finding};
use crate::hosts::checks::{FileUse, check_file};
use crate::hosts::{HostObservation, HostObserver, HostSpec};
use crate::local::home::ClusterHome;
use crate::local::{checks, cluster_file};

/// How long the agents may take to adopt the spec. It includes the 10 s after which another agent
/// takes over from a lead agent that is down.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a quorum may take to answer, so that an election does not fail the command.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two observations.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Put a cluster file in force on all hosts of a cluster
///
/// Run this on one host of a cluster that runs on several. It has the same effect as saving the
/// file on most of the hosts, and returns when most of their agents have stored the spec. The
/// members then change one at a time, which `quorate status` shows.
///
/// The cluster files of the hosts are not written. Until one is changed again, it has no effect.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  quorate plan -f five.yaml     what would happen\n  \
    quorate apply -f five.yaml\n\n\
    Exit codes: 0 in force · 1 failed · 2 bad input · 4 no quorum answers")]
pub(crate) struct Args {
    /// The new cluster file; - reads standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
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
        Box::pin(apply_spec(&home, &spec, observer, observation)).await
    })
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

/// An observation in which a quorum answers; `None` if there is none within the time of an
/// election.
pub(super) async fn observe_quorum(
    observer: &mut HostObserver,
) -> anyhow::Result<Option<HostObservation>> {
    let with_quorum = async {
        loop {
            let observation = observer.observe().await?;
            if observation.observed.members.known().is_some() {
                return anyhow::Ok(observation);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let observation = match tokio::time::timeout(QUORUM_TIMEOUT, with_quorum).await {
        Ok(observation) => observation?,
        Err(_) => observer.observe_patiently().await?,
    };
    Ok(observation.observed.members.known().is_some().then_some(observation))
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
