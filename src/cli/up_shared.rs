//! What `quorate up` does in the same way on one machine and as the agent of a host: pausing
//! between turns, telling other commands about itself, and stopping nodes.

use std::path::Path;
use std::time::Duration;

use quorate_cluster::{NodeName, Observed, Wanted};
use quorate_io::clock::Clock;
use quorate_node::home::ProcessRef;
use quorate_plan::Step;
use quorate_plan::report::ClusterHealth;
use quorate_reconcile::{Outcome, Turn};

use super::{cluster_args, view};
use crate::local::home::{ClusterHome, UpInvocation, UpState};
use crate::local::home_hints::HomeHint;
use crate::local::process_discovery::discover_processes_in;
use crate::local::{Engine, LocalExecutor, home_hints};

/// The pause after a turn that carried out a step, because the next step can be taken at once.
const STEP_PAUSE: Duration = Duration::from_millis(10);
/// The pause after a turn that waits for something, such as the start of a member.
const WAIT_PAUSE: Duration = Duration::from_millis(100);
/// The pause after a turn that had nothing to do or that failed.
pub(super) const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// Writes what `up` is doing into the home, where `quorate status` reads it.
pub(super) struct UpStateWriter {
    /// How this `up` was called, so that other commands can tell the user how to start it again.
    pub(super) invocation: UpInvocation,
    last_state: Option<UpState>,
}

impl UpStateWriter {
    pub(super) fn new(file: Option<&Path>, engine: &Engine) -> UpStateWriter {
        let invocation = UpInvocation {
            folder: std::env::current_dir().ok(),
            file: file.map(cluster_args::canonical_file_path),
            engine: match engine {
                Engine::Embedded => None,
                Engine::Upstream(path) => Some(path.clone()),
            },
        };
        UpStateWriter { invocation, last_state: None }
    }

    /// Writes the state unless it is the same as the last time. There is no `turn` during the start.
    pub(super) fn write(
        &mut self,
        home: &ClusterHome,
        turn: Option<&Turn>,
        spec_problem: Option<&str>,
        executor: &LocalExecutor,
    ) -> anyhow::Result<()> {
        let last = self.last_state.as_ref();
        let blocked_reason = match turn.map(|it| &it.step) {
            Some(Step::Blocked { why }) => Some(why.reason().to_owned()),
            _ => None,
        };
        let mut state = UpState {
            process: last.map_or_else(ProcessRef::current, |it| Ok(it.process))?,
            step: turn.map_or_else(|| "starting".to_owned(), |it| it.step.to_string()),
            since: last.map(|it| it.since).unwrap_or_default(),
            spec_problem: spec_problem.map(str::to_owned),
            unreported_exits: executor.unreported_exits(),
            is_outage_lasting: executor.is_outage_lasting(),
            is_blocked: blocked_reason.is_some(),
            blocked_reason,
            slow_disks: turn.map(|it| it.seen.upkeep.slow_disks.clone()).unwrap_or_default(),
            invocation: self.invocation.clone(),
        };
        if last != Some(&state) {
            state.since = Clock.now();
            home.write_up_state(&state)?;
            self.last_state = Some(state);
        }
        Ok(())
    }
}

/// Writes the path of this home into the user's list of homes, so that later commands find the
/// cluster from other directories too. They find it by its name and its peer URLs. The URLs are
/// left out if `up` chose the ports (`needs_ports`), because the cluster file does not contain them
/// then.
pub(super) fn write_home_hint(home: &ClusterHome, needs_ports: bool, wanted: &Wanted) {
    let urls = wanted.nodes.values().filter(|_| !needs_ports).map(|it| it.peer_url.clone());
    let (dir, cluster) = (home.dir().to_owned(), wanted.name.clone());
    let written =
        home_hints::write_hint(&HomeHint { home: dir, cluster, peer_urls: urls.collect() });
    if let Err(error) = written {
        let error = anyhow::Error::from(error);
        eprintln!("warning: from other folders this home is found with --home only: {error:#}");
    }
}

/// Stops nodes one after the other, and calls `report` with a sentence after each. With `by_force`,
/// their processes are killed. If a node cannot be stopped, the next ones are stopped all the same,
/// and the returned error names every node that still runs.
pub(super) async fn stop_nodes(
    executor: &LocalExecutor,
    nodes: &[NodeName],
    by_force: bool,
    report: &mut impl FnMut(&str),
) -> anyhow::Result<()> {
    let mut failed = Vec::new();
    for node in nodes {
        let stopped =
            if by_force { executor.kill_node(node).await } else { executor.stop_node(node).await };
        match stopped {
            Ok(()) => report(&format!("{node} has stopped")),
            Err(error) => failed.push(format!("{node}: {error}")),
        }
    }
    anyhow::ensure!(failed.is_empty(), "not stopped: {}", failed.join("; "));
    Ok(())
}

/// The nodes of a cluster in the order in which they are stopped. The leader comes last, so that it
/// does not transfer its leadership to a member that is stopped next.
///
/// The nodes are those that have a directory in the home, and those that still run although their
/// directory was deleted.
pub(super) fn nodes_in_stop_order(
    home: &ClusterHome,
    observed: Option<&Observed>,
) -> anyhow::Result<Vec<NodeName>> {
    let mut nodes = home.nodes()?;
    nodes.extend(discover_processes_in(home.dir()).into_iter().map(|it| it.node));
    nodes.retain(|it| !home.node_home(it).is_released());
    nodes.sort();
    nodes.dedup();
    let leader = observed.and_then(|it| it.members.known()).and_then(|list| list.leader);
    nodes.sort_by_key(|node| {
        let member = observed.and_then(|it| it.nodes.get(node)).and_then(view::member_id_of);
        leader.is_some() && member == leader
    });
    Ok(nodes)
}

/// How long to wait between this turn and the next one.
pub(super) fn pause_before_next_turn(turn: &Turn) -> Duration {
    match (&turn.step, &turn.outcome) {
        (Step::Done, _) if turn.report.health == ClusterHealth::Working => WAIT_PAUSE,
        (Step::Done | Step::Blocked { .. }, Outcome::Done) => IDLE_PAUSE,
        (Step::Wait { .. }, _) | (_, Outcome::NotNow(_)) => WAIT_PAUSE,
        _ => STEP_PAUSE,
    }
}
