//! Recovers a cluster on one machine, by a request to the running `quorate up`.

use quorate_cluster::{FoundingId, ReadResult};
use quorate_node::home::ProcessRef;
use quorate_plan::recovery::{PAUSED, RecoveryChoice};

use super::ways::describe_ways;
use super::{
    Answer, CLIENT_ADVICE, Confirmation, Document, Proposal, Recovery, Survey, Waiting, Wish,
    describe_success, read_salvage_report, refuse_second_command,
};
use crate::access::{AccessError, Home, OnProgress, Progress, Result};
use crate::local::home::ClusterHome;
use crate::local::{Engine, LocalError, LocalExecutor, LocalRecoveryRequest, last_spec};

pub(crate) struct Request {
    home: ClusterHome,
    choice: RecoveryChoice,
    /// The command that starts `quorate up` again.
    start_up: String,
}

pub(super) async fn survey(home: &Home, wish: &Wish) -> Result<Answer> {
    let files = &home.files;
    let (spec, wanted) =
        (last_spec::read_spec(files)?.0.spec, last_spec::read_wanted(files, &home.record)?);
    // The executor starts nothing here, so it does not matter which engine it is given.
    let mut executor = LocalExecutor::new(files.clone(), Engine::Embedded);
    let (seen, mut remains) =
        executor.read_remains(&wanted).await.map_err(|error| match error {
            LocalError::Restore(why) => AccessError::refused(why),
            other => other.into(),
        })?;
    let (up, start_up) = (files.read_up_state()?, home.up_command());
    let has_quorum = seen.members.known().is_some();
    // Only `quorate up` knows for how long the nodes have been waiting for each other.
    if up.as_ref().is_some_and(|it| it.is_outage_lasting || it.is_blocked)
        && matches!(seen.members, ReadResult::Unknown(_))
    {
        remains.refusal = None;
    }
    if spec.is_paused() && !has_quorum {
        remains.refusal = Some(PAUSED.to_owned());
    }
    let nodes = remains.nodes.clone();
    let Some(choice) = seen.record.founding.as_ref().and_then(|it| wish.to_choice(it.id)) else {
        let backup = spec.backup.as_ref().map(|_| remains.backup.clone().unwrap_or_default());
        let advice = match &remains.refusal {
            Some(_) if up.is_none() && !has_quorum => {
                format!(
                    "`quorate up` does not run; start it, and the quorum may return: {start_up}"
                )
            }
            Some(refusal) => refusal.clone(),
            None => {
                let index = backup.as_ref().and_then(|it| it.log_index);
                let [command, list] = ["recover", "backup list"].map(|it| home.command(it));
                describe_ways(&nodes, backup.as_ref(), index, spec.engine(), &command, &list)
            }
        };
        let document = Document::Machine(Box::new(remains));
        return Ok(Answer::Survey(Survey { nodes, advice, document, has_quorum }));
    };
    if up.is_none() {
        let what = "`quorate up` does the work; start it first";
        return Err(AccessError::refused(format!("{what}: {start_up}")));
    }
    wish.check_single_writer(&spec, seen.rollout.record.standby.as_ref(), files.is_superseded())?;
    remains.check(&spec, &choice).map_err(AccessError::refused)?;
    let confirmation = Confirmation::Name(choice.clone());
    let recovery = Recovery::Machine(Box::new(Request { home: files.clone(), choice, start_up }));
    Ok(Answer::Proposal(Proposal { nodes, loss: None, confirmation, recovery }))
}

pub(super) async fn recover(request: Request, on_progress: OnProgress) -> Result<()> {
    let Request { home, choice, start_up } = request;
    if let Some(other) = LocalRecoveryRequest::read(&home) {
        return Err(refuse_second_command(other.process.pid));
    }
    let (former, is_salvage) = (choice.founding, choice.salvage);
    LocalRecoveryRequest { process: ProcessRef::current()?, choice, refusal: None }.write(&home)?;
    let accepted = "`quorate up` has the request; Ctrl-C cancels it until the snapshot is complete";
    on_progress(Progress::Stage(accepted.to_owned()));
    wait_for_new_cluster(&home, former, &start_up, on_progress).await?;
    if is_salvage {
        on_progress(read_salvage_report(&home)?);
    }
    on_progress(Progress::Stage(CLIENT_ADVICE.to_owned()));
    Ok(())
}

async fn wait_for_new_cluster(
    home: &ClusterHome,
    former: FoundingId,
    start_up: &str,
    on_progress: OnProgress,
) -> Result<()> {
    let mut waiting = Waiting::begin(on_progress);
    loop {
        if let Some(why) = LocalRecoveryRequest::read(home).and_then(|it| it.refusal) {
            return Err(AccessError::refused(format!("the data is unchanged: {why}")));
        }
        let founding = home.read_record()?.and_then(|it| it.record.founding);
        let is_ended = founding.as_ref().is_none_or(|it| it.id != former);
        if let Some(cluster) = founding.and_then(|it| it.cluster).filter(|_| is_ended) {
            on_progress(describe_success(cluster));
            return Ok(());
        }
        let Some(up) = home.read_up_state()? else {
            let next = if is_ended { "it completes the recovery" } else { "then recover again" };
            return Err(AccessError::Failed(format!(
                "`quorate up` has ended; start it with `{start_up}`, and {next}"
            )));
        };
        waiting.pause(if is_ended { &up.step } else { "making the snapshot" }).await;
    }
}
