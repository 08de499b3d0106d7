//! `quorate recover` for a cluster on one machine. It asks the running `quorate up` for the recovery.

use std::process::ExitCode;

use anyhow::bail;
use quorate_cluster::{FoundingId, ReadResult};
use quorate_io::clock::Clock;
use quorate_node::home::ProcessRef;
use quorate_plan::recovery::PAUSED;

use super::choice::{CLIENT_ADVICE, ChoiceArgs, describe_ways, print_nodes};
use super::{POLL_INTERVAL, PROGRESS_INTERVAL, print_salvage_report};
use crate::cli::{BadInput, EXIT_NO_QUORUM, next_command};
use crate::local::home::{ClusterHome, RecordFile};
use crate::local::last_spec;
use crate::local::{Engine, LocalError, LocalExecutor, LocalRecoveryRequest};

pub(super) async fn recover(
    home: &ClusterHome,
    record_file: &RecordFile,
    args: &ChoiceArgs,
) -> anyhow::Result<ExitCode> {
    let (spec, wanted) =
        (last_spec::read_spec(home)?.0.spec, last_spec::read_wanted(home, record_file)?);
    // The executor starts nothing here, so it does not matter which engine it is given.
    let mut executor = LocalExecutor::new(home.clone(), Engine::Embedded);
    let (seen, mut remains) =
        executor.read_remains(&wanted).await.map_err(|error| match error {
            LocalError::Restore(why) => BadInput(why).into(),
            other => anyhow::Error::from(other),
        })?;
    let up = home.read_up_state()?;
    let start_up = next_command::up(home, &record_file.name, home.last_invocation().as_ref());
    // Only `quorate up` knows for how long the nodes have been waiting for each other.
    if up.as_ref().is_some_and(|it| it.is_outage_lasting || it.is_blocked)
        && matches!(seen.members, ReadResult::Unknown(_))
    {
        remains.refusal = None;
    }
    if spec.is_paused() && seen.members.known().is_none() {
        remains.refusal = Some(PAUSED.to_owned());
    }
    let Some(choice) = seen.record.founding.as_ref().and_then(|it| args.to_choice(it.id)) else {
        if !args.output.print_unless_table(&remains)? {
            print_nodes(&remains.nodes);
            let backup = spec.backup.as_ref().map(|_| remains.backup.clone().unwrap_or_default());
            let command = next_command::command_for_home(home.dir(), "recover");
            match &remains.refusal {
                Some(_) if up.is_none() && seen.members.known().is_none() => {
                    let what = "`quorate up` does not run; start it, and the quorum may return";
                    println!("{what}: {start_up}");
                }
                Some(refusal) => println!("{refusal}"),
                None => {
                    let index = backup.as_ref().and_then(|it| it.log_index);
                    println!(
                        "{}",
                        describe_ways(
                            &remains.nodes,
                            backup.as_ref(),
                            index,
                            spec.engine(),
                            &command,
                            &next_command::command_for_home(home.dir(), "backup list")
                        )
                    );
                }
            }
        }
        return Ok(ExitCode::from(if seen.members.known().is_some() { 0 } else { EXIT_NO_QUORUM }));
    };
    if up.is_none() {
        bail!(BadInput(format!("`quorate up` does the work; start it first: {start_up}")));
    }
    args.check_single_writer(&spec, seen.rollout.record.standby.as_ref(), home.is_superseded())?;
    remains.check(&spec, &choice).map_err(BadInput)?;
    print_nodes(&remains.nodes);
    if !args.confirm(&record_file.name, &choice)? {
        return Ok(ExitCode::FAILURE);
    }
    if let Some(other) = LocalRecoveryRequest::read(home) {
        bail!(BadInput(format!("another `quorate recover` runs here (pid {})", other.process.pid)));
    }
    let former = choice.founding;
    LocalRecoveryRequest { process: ProcessRef::current()?, choice, refusal: None }.write(home)?;
    println!("`quorate up` has the request; Ctrl-C cancels it until the snapshot is complete");
    wait_for_new_cluster(home, former, &start_up).await?;
    if args.salvage {
        print_salvage_report(home)?;
    }
    println!("{CLIENT_ADVICE}");
    Ok(ExitCode::SUCCESS)
}

/// `start_up` is the command that starts `quorate up` again.
async fn wait_for_new_cluster(
    home: &ClusterHome,
    former: FoundingId,
    start_up: &str,
) -> anyhow::Result<()> {
    let started_at = Clock.monotonic();
    let mut reported_at = started_at;
    loop {
        if let Some(why) = LocalRecoveryRequest::read(home).and_then(|it| it.refusal) {
            bail!(BadInput(format!("the data is unchanged: {why}")));
        }
        let founding = home.read_record()?.and_then(|it| it.record.founding);
        let is_ended = founding.as_ref().is_none_or(|it| it.id != former);
        if let Some(cluster) = founding.and_then(|it| it.cluster).filter(|_| is_ended) {
            println!("the recovered cluster {cluster} answers");
            return Ok(());
        }
        let Some(up) = home.read_up_state()? else {
            let next = if is_ended { "it completes the recovery" } else { "then recover again" };
            bail!("`quorate up` has ended; start it with `{start_up}`, and {next}");
        };
        let now = Clock.monotonic();
        if now.since(reported_at) >= PROGRESS_INTERVAL {
            let what = if is_ended { &up.step } else { "making the snapshot" };
            println!("{} s: {what}", now.since(started_at).as_secs());
            reported_at = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
