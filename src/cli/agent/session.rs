//! The loop of an agent: follows the host's cluster file, takes turns, and tells the user.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use quorate_cluster::{Process, Timestamp, Wanted};
use quorate_io::StopSignals;
use quorate_io::clock::Clock;
use quorate_plan::Step;
use quorate_reconcile::{Turn, take_turn};

use super::{AgentEnd, check_file, discard_unused_home};
use crate::cli::cluster_file::{ClusterFileChange, ClusterFileWatcher};
use crate::cli::null_fields::FileUse;
use crate::cli::screen::Screen;
use crate::cli::up_monitor::UpMonitor;
use crate::cli::up_shared::{self, IDLE_PAUSE, UpStateWriter};
use crate::cli::{BadInput, cert, last_spec, view};
use crate::hosts::{Agent, HostObservation};
use crate::local::Engine;
use crate::local::home::{ClusterHome, ClusterHomeError};

/// After the same step was planned for this long, the agent takes a turn only every
/// [`LONG_WAIT_PAUSE`]. A host can be off for weeks, and need not be asked ten times a second.
const LONG_WAIT_MS: u64 = 10_000;
const LONG_WAIT_PAUSE: Duration = Duration::from_millis(700);
/// How long a problem of a host has to last to be printed. Shorter ones are part of every restart.
const PROBLEM_DWELL_MS: u64 = 1_500;
/// How long systemd may take to say whether the machine is shutting down.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(5);

/// A running agent.
pub(super) struct AgentSession {
    agent: Agent,
    home: ClusterHome,
    engine: Engine,
    file: PathBuf,
    file_watcher: ClusterFileWatcher,
    screen: Screen,
    state_writer: UpStateWriter,
    monitor: UpMonitor,
    /// The text of the spec that was last written into the home for other commands.
    saved_spec: Option<String>,
    /// What the screen shows as wanted. It also changes with the stage of TLS.
    shown_wanted: Option<Wanted>,
    /// The present problems of hosts, each with when it began, or `None` once it was printed.
    problems: BTreeMap<String, Option<Timestamp>>,
    /// The last planned step, and since when it has been planned.
    last_step: Option<(Step, Timestamp)>,
}

impl AgentSession {
    /// `bytes` is the content of the cluster file that the agent was given, and `problem` its
    /// error.
    pub(super) fn new(
        agent: Agent,
        home: ClusterHome,
        engine: Engine,
        file: &Path,
        bytes: Vec<u8>,
        problem: Option<String>,
        monitor: UpMonitor,
    ) -> AgentSession {
        let mut screen = Screen::new(&agent.observer().spec().wanted, home.dir());
        screen.set_spec_problem(problem);
        AgentSession {
            state_writer: UpStateWriter::new(Some(file), &engine),
            file_watcher: ClusterFileWatcher::new(file, bytes),
            file: file.to_owned(),
            saved_spec: None,
            shown_wanted: None,
            problems: BTreeMap::new(),
            last_step: None,
            monitor,
            agent,
            home,
            engine,
            screen,
        }
    }

    /// Takes one turn after the other until a signal stops the agent or its home is lost.
    pub(super) async fn run(mut self, mut stop: StopSignals) -> anyhow::Result<AgentEnd> {
        // A turn can be interrupted anywhere, because the next agent observes again.
        tokio::select! {
            end = self.take_turns() => return end,
            () = stop.wait_for_signal() => {}
        }
        if let Err(error) = self.agent.persist() {
            self.screen.report_failure(&format!("{:#}", anyhow::Error::from(error)));
        }
        self.agent.stop_backup_job().await;
        if is_machine_shutting_down().await {
            self.screen.print_final_event("the machine is shutting down; stopping its node");
            let nodes = up_shared::nodes_in_stop_order(&self.home, None)?;
            let mut report = |what: &str| self.screen.print_event(what);
            up_shared::stop_nodes(self.agent.local(), &nodes, false, &mut report).await?;
        } else {
            self.screen.print_final_event(
                "the agent ends, and does not stop its node; only `quorate down` does that",
            );
        }
        Ok(AgentEnd::Exit(ExitCode::SUCCESS))
    }

    async fn take_turns(&mut self) -> anyhow::Result<AgentEnd> {
        self.update_home(None);
        loop {
            // The address may come late in a boot, which must not keep the node off.
            if let Err(BadInput(why)) = self.monitor.serve() {
                self.screen.show_state("warning", why);
            }
            let begun = Clock.monotonic();
            let result = take_turn(&mut self.agent).await;
            self.monitor.count_turn(begun, result.is_err());
            if let Err(lost @ ClusterHomeError::Lost { .. }) = self.home.check_lock() {
                let next = "this agent ends, and the next one continues with what is there now";
                self.screen.print_final_event(&format!("{lost}; {next}"));
                return Ok(AgentEnd::Exit(ExitCode::FAILURE));
            }
            for event in self.agent.take_events() {
                self.screen.print_event(&event);
            }
            let pause = match result {
                Ok(turn) => {
                    self.update_home(Some(&turn));
                    let (spec, problem) =
                        (&self.agent.observer().spec().given, self.screen.spec_problem());
                    self.monitor.record(&turn, spec, problem.is_some(), self.agent.local());
                    if let Some(observation) = self.agent.take_observation() {
                        self.show_turn(&turn, &observation);
                    }
                    self.pause_after(&turn)
                }
                Err(error) => {
                    self.screen.report_failure(&format!("{:#}", anyhow::Error::from(error)));
                    IDLE_PAUSE
                }
            };
            // The file is read right after a turn, so that it votes against the newest spec.
            if let Some(end) = self.follow_cluster_file().await? {
                return Ok(end);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Gives a changed cluster file to the agent. Returns the end of this session if the file now
    /// names another cluster.
    async fn follow_cluster_file(&mut self) -> anyhow::Result<Option<AgentEnd>> {
        let spec = match self.file_watcher.poll(Clock.steady_now()) {
            ClusterFileChange::None => return Ok(None),
            ClusterFileChange::Unreadable(problem) => Err(problem),
            ClusterFileChange::Content(bytes) => {
                let (file, observer) = ((&*self.file, FileUse::Followed), self.agent.observer());
                let checked =
                    check_file(bytes, file, &self.home, &self.engine, Some(observer)).await;
                checked.map_err(|error| {
                    // An error that is not the file's own, such as a full disk, may go away.
                    if error.downcast_ref::<BadInput>().is_none() {
                        self.file_watcher.report_again();
                    }
                    format!("{error:#}")
                })
            }
        };
        // `check_file` accepts another name only if the home is unused.
        if spec.as_ref().is_ok_and(|it| it.wanted.name != self.agent.observer().spec().wanted.name)
        {
            self.screen.print_final_event("the file names another cluster now; starting again");
            discard_unused_home(&self.home)?;
            return Ok(Some(AgentEnd::Renamed));
        }
        self.screen.set_spec_problem(spec.as_ref().err().cloned());
        self.agent.set_file(spec);
        Ok(None)
    }

    /// Writes the spec and the step into the home, where other commands read them. An error is only
    /// shown, because the node has to be managed on a full disk too.
    fn update_home(&mut self, turn: Option<&Turn>) {
        if let Err(error) = self.try_update_home(turn) {
            self.screen.report_failure(&format!("{error:#}"));
        }
    }

    fn try_update_home(&mut self, turn: Option<&Turn>) -> anyhow::Result<()> {
        let spec = self.agent.observer().spec();
        if self.saved_spec.as_ref() != Some(&spec.text) {
            self.home.write_text(last_spec::FILE_NAME, &spec.text)?;
            up_shared::write_home_hint(&self.home, false, &spec.wanted);
            if self.saved_spec.replace(spec.text.clone()).is_some() {
                self.screen.print_event("the spec has changed; following it");
            }
        }
        if self.shown_wanted.as_ref() != Some(&spec.wanted) {
            self.screen.set_wanted(self.shown_wanted.insert(spec.wanted.clone()));
        }
        self.state_writer.write(&self.home, turn, self.screen.spec_problem(), self.agent.local())
    }

    fn show_turn(&mut self, turn: &Turn, observation: &HostObservation) {
        let observer = self.agent.observer();
        let step = turn.step.to_string();
        let (earlier, now) = (std::mem::take(&mut self.problems), turn.seen.now);
        for host in observer.host_views(observation) {
            for problem in &host.problems {
                let line = format!("{} at {}: {problem}", host.node, host.address);
                let is_told = step.contains(problem) || self.screen.spec_problem() == Some(problem);
                let mut since = earlier.get(&line).copied().unwrap_or(Some(now));
                // Why the own node does not run is printed at once, before it is repaired.
                let is_own = host.this_host
                    && turn
                        .seen
                        .nodes
                        .get(&host.node)
                        .is_some_and(|it| it.process == Process::Stopped);
                if since.take_if(|it| is_own || now.since(*it) >= PROBLEM_DWELL_MS).is_some()
                    && !is_told
                {
                    self.screen.print_event(&line);
                }
                self.problems.insert(line, since);
            }
        }
        let members = view::member_views(&turn.seen, &observation.statuses());
        self.screen.show_turn(
            turn,
            &members,
            &cert::admin_bundle_dir(&observer.spec().given, &self.home),
        );
    }

    fn pause_after(&mut self, turn: &Turn) -> Duration {
        let unchanged = self.last_step.take().filter(|(step, _)| *step == turn.step);
        let since = unchanged.map_or(turn.seen.now, |(_, since)| since);
        self.last_step = Some((turn.step.clone(), since));
        let pause = up_shared::pause_before_next_turn(turn);
        if turn.seen.now.since(since) < LONG_WAIT_MS { pause } else { pause.max(LONG_WAIT_PAUSE) }
    }
}

/// Whether systemd is shutting the machine down. Its unit for the agent leaves the node running,
/// which would then be killed only after the network is gone, and could not hand over its
/// leadership.
async fn is_machine_shutting_down() -> bool {
    let mut command = tokio::process::Command::new("systemctl");
    let output = command.arg("is-system-running").kill_on_drop(true).output();
    let output = tokio::time::timeout(SYSTEMCTL_TIMEOUT, output).await;
    output.is_ok_and(|it| it.is_ok_and(|it| it.stdout.trim_ascii() == b"stopping"))
}
