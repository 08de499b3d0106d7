//! `quorate recover` on one of several hosts. It asks the agent of this host for the recovery.

use std::collections::BTreeSet;
use std::io::{IsTerminal, stdin};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;

use super::backups::BackupReach;
use super::choice::ChoiceArgs;
use super::{POLL_INTERVAL, PROGRESS_INTERVAL};
use crate::cli::status::{ALARM_ADVICE, active_alarms};
use crate::cli::view::align_columns;
use crate::cli::{BadInput, EXIT_NO_QUORUM, apply, confirm, next_command};
use crate::clock::Clock;
use crate::cluster::{Exit, ExitKind, NodeName};
use crate::execute::hosts::{HostObserver, RecoveryAction, RecoveryOptions, RecoveryRequest};
use crate::execute::local::home::ClusterHome;
use crate::execute::recovery::name_of_backups;
use crate::node::data::LogEnd;
use crate::node::home::ProcessRef;

/// How long the agent may be down before the command stops waiting. systemd restarts it sooner.
const AGENT_TIMEOUT: Duration = Duration::from_secs(15);

/// What a recovery could start from.
#[derive(Serialize)]
struct Remains {
    #[serde(flatten)]
    options: RecoveryOptions,
    /// `None` if the spec has no backups, or if no recovery is possible.
    backup: Option<BackupReach>,
}

impl Remains {
    /// The word for the backups in `--lost`.
    fn name_of_backups(&self) -> NodeName {
        name_of_backups(self.options.nodes.iter().map(|it| &it.node))
    }

    /// Checks a choice, and takes the backups out of `lost`. Returns where the log of `from` ends.
    fn check_choice(
        &self,
        from: &NodeName,
        lost: &mut BTreeSet<NodeName>,
    ) -> Result<LogEnd, String> {
        let backups = self.name_of_backups();
        let are_given_up = lost.remove(&backups);
        let end = self.options.check_choice(from, lost)?;
        match self.backup.as_ref().filter(|_| !are_given_up).and_then(|it| it.find_objection(end)) {
            Some(objection) => Err(format!("{objection}, or give them up with --lost {backups}")),
            None => Ok(end),
        }
    }
}

pub(super) async fn recover(
    home: &ClusterHome,
    args: ChoiceArgs,
    join: Option<String>,
) -> anyhow::Result<ExitCode> {
    if args.from_backup {
        let what = "on several hosts, backups are restored with spec.restore; see docs/recover.md";
        return Err(BadInput(what.to_owned()).into());
    }
    let Some(founding) = home.read_record()?.and_then(|it| it.record.founding) else {
        let what = "this host has never been a part of the cluster; run this on one that has";
        return Err(BadInput(what.to_owned()).into());
    };
    let mut observer = HostObserver::open(home.clone())?;
    let (action, question) = if let Some(node) = join {
        println!("at present: {}", observer.observe().await?.next_step(&observer.spec().wanted));
        let question = format!(
            "Stop this host's node and set its data aside? Writes that the cluster of {node} lacks \
             will not be served again."
        );
        (RecoveryAction::Join(NodeName(node)), question)
    } else {
        eprintln!("looking for a quorum, and reading the logs of all hosts");
        let observation = match apply::observe_quorum(&mut observer).await? {
            Some(observation) => observation,
            None => observer.observe().await?,
        };
        let options = observer.recovery_options(&observation).await;
        let has_backups = observer.spec().given.backup.is_some() && options.refusal.is_none();
        let backup = match founding.cluster.filter(|_| has_backups) {
            Some(cluster) => Some(BackupReach::read(home, cluster).await),
            None => None,
        };
        let remains = Remains { options, backup };
        let Some(from) = args.from.map(NodeName) else {
            if !args.output.print_unless_table(&remains)? {
                print_nodes(&remains.options);
                print_advice(&remains, &next_command::command_for_home(home.dir(), "recover"));
            }
            let has_quorum = observation.observed.members.known().is_some();
            return Ok(ExitCode::from(if has_quorum { 0 } else { EXIT_NO_QUORUM }));
        };
        let mut lost = args.lost.iter().map(|it| NodeName(it.trim().to_owned())).collect();
        let end = remains.check_choice(&from, &mut lost).map_err(BadInput)?;
        print_nodes(&remains.options);
        println!("{}", describe_loss(&remains.options, &from, end));
        let question = format!("Make a new cluster of the data of {from}?");
        (RecoveryAction::Recover { from, lost }, question)
    };
    if home.read_up_state()?.is_none() {
        let what = "no agent runs on this host; start it (systemctl start quorate), and try again";
        return Err(BadInput(what.to_owned()).into());
    }
    if !args.yes && !confirm(&question, stdin().is_terminal())? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    if let Some(other) = RecoveryRequest::read(home) {
        let pid = other.process.pid;
        return Err(BadInput(format!("another `quorate recover` runs here (pid {pid})")).into());
    }
    let process = ProcessRef::current()?;
    let request = RecoveryRequest { process, founding: founding.id, action, refusal: None };
    request.write(home)?;
    wait_for_new_cluster(home, &request).await?;
    match request.action {
        RecoveryAction::Join(_) => {
            println!("this host joins it as a new member; see `quorate status`");
        }
        RecoveryAction::Recover { .. } => println!(
            "the other hosts join it when their agents answer; see `quorate status`\n\
             restart all clients that watch or cache keys: they may have seen revisions that are lost"
        ),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_nodes(options: &RecoveryOptions) {
    let mut rows = vec![["NODE", "HOST", "LAST TERM", "LAST INDEX", "DATA"].map(str::to_owned)];
    for it in &options.nodes {
        let number =
            |of: fn(LogEnd) -> u64| it.log_end.map_or("-".to_owned(), |it| of(it).to_string());
        let host = format!("{}{}", it.address, if it.this_host { " (this host)" } else { "" });
        rows.push([
            it.node.to_string(),
            host,
            number(|it| it.term),
            number(|it| it.index),
            it.data.clone(),
        ]);
    }
    println!("{}\n", align_columns(&rows).join("\n"));
}

fn print_advice(remains: &Remains, command: &str) {
    let options = &remains.options;
    if let Some(refusal) = &options.refusal {
        return println!("{refusal}");
    }
    let Some((best, end)) = options.best_node().and_then(|it| Some((it, it.log_end?))) else {
        return;
    };
    if let Some(objection) = remains.backup.as_ref().and_then(|it| it.find_objection(end)) {
        let backups = remains.name_of_backups();
        return println!("{objection}, or recover --from {} with {backups} in --lost", best.node);
    }
    println!("{}", describe_loss(options, &best.node, end));
    let lost: Vec<_> =
        options.nodes.iter().filter(|it| it.unknown).map(|it| it.node.0.as_str()).collect();
    let (node, address) = (&best.node, &best.address);
    if lost.is_empty() {
        println!("To recover, run on {address}:\n\n  {command} --from {node}");
    } else {
        let lost = lost.join(",");
        println!(
            "If enough hosts come back with their data, the quorum returns and nothing is lost.\n\
             If not, make sure that {lost} cannot serve clients, and run on {address}:\n\n  \
             {command} --from {node} --lost {lost}"
        );
    }
}

/// What a recovery from the log that has this end would lose.
fn describe_loss(options: &RecoveryOptions, from: &NodeName, end: LogEnd) -> String {
    let intact = options.nodes.iter().filter(|it| it.log_end.is_some()).count();
    match options.committed_index.saturating_sub(end.index) {
        0 if intact > options.nodes.len() / 2 => {
            "Most nodes have their data, so they may only be starting, or cut off from each other.\n\
             Look at `quorate status` and at the peer port before you recover."
                .to_owned()
        }
        0 if options.committed_index == 0 => "It is unknown how many writes would be lost.".to_owned(),
        0 => format!(
            "Any writes that the other hosts have acknowledged without {from} would be lost.\n\
             Their number is unknown; {from} has the last entry known to be committed, index {}.",
            options.committed_index
        ),
        missing => format!(
            "At least {missing} committed entries would be LOST: the log of {from} ends at index {}, \
             and {} was committed.",
            end.index, options.committed_index
        ),
    }
}

/// Waits until the agent has carried out the request, and a quorum of the new cluster answers.
async fn wait_for_new_cluster(home: &ClusterHome, request: &RecoveryRequest) -> anyhow::Result<()> {
    let started_at = Clock.monotonic();
    let (mut agent_seen_at, mut reported_at) = (started_at, started_at);
    // A node that has ended before this time belonged to the old cluster.
    let mut last_old_at = Clock.steady_now();
    println!("the agent has the request; after Ctrl-C, `quorate status` shows if it was done");
    loop {
        if let Some(why) = RecoveryRequest::read(home).and_then(|it| it.refusal) {
            return Err(BadInput(format!("the data is unchanged: {why}")).into());
        }
        let mut waits_for = "the agent, which logs to `journalctl -u quorate`".to_owned();
        let founding = home.read_record()?.and_then(|it| it.record.founding);
        if founding.is_some_and(|it| it.id != request.founding) {
            let mut observer = HostObserver::open(home.clone())?;
            let observation = observer.observe().await?;
            if let Some(list) = observation.observed.members.known() {
                println!("the recovered cluster {} answers", list.cluster);
                for alarm in active_alarms(&observation.statuses()) {
                    eprintln!("warning: {alarm}: {ALARM_ADVICE}");
                }
                return Ok(());
            }
            let step = observation.next_step(&observer.spec().wanted);
            waits_for = format!("the new cluster ({step})");
            let nodes = home.nodes()?;
            let exits =
                nodes.iter().filter_map(|it| observation.observed.nodes.get(it)?.exit.as_ref());
            let is_of_new_node = |it: &&Exit| it.kind != ExitKind::Clean && it.at > last_old_at;
            if let Some(exit) = exits.filter(is_of_new_node).max_by_key(|it| it.at) {
                bail!(
                    "the node of the new cluster has ended ({}): {}\nThe agent tries again. If it keeps \
                     failing, run `quorate down` here, and `quorate recover` on another host",
                    exit.kind,
                    exit.detail
                );
            }
        } else {
            last_old_at = Clock.steady_now();
        }
        let now = Clock.monotonic();
        if home.read_up_state()?.is_some() {
            agent_seen_at = now;
        } else if now.since(agent_seen_at) > AGENT_TIMEOUT {
            bail!(
                "the agent has ended; start it, and see `quorate status` for how far it had come"
            );
        }
        if now.since(reported_at) >= PROGRESS_INTERVAL {
            println!("{} s: waiting for {waits_for}", now.since(started_at).as_secs());
            reported_at = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
