//! The command `quorate up`, which runs a cluster as processes of this machine and keeps it in the
//! state that its cluster file describes.
//!
//! [`UpSession::run`] is the loop that does this. Each turn reads the state of the cluster and
//! takes one step towards the desired state.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorate_cluster::spec::EtcdCluster;
use quorate_cluster::{Observed, Wanted};
use quorate_io::StopSignals;
use quorate_io::clock::Clock;
use quorate_reconcile::{Turn, take_turn};

use super::agent::{self, AgentEnd};
use super::cluster_args::{self, HomeArg, SpecSource};
use super::cluster_file::{ClusterFileChange, ClusterFileWatcher};
use super::null_fields::{self, FileUse};
use super::screen::Screen;
use super::up_monitor::UpMonitor;
use super::up_shared::{
    IDLE_PAUSE, UpStateWriter, nodes_in_stop_order, pause_before_next_turn, stop_nodes,
    write_home_hint,
};
use super::{
    BadInput, EXIT_HOME_LOCKED, cert, checks, known_clusters, last_spec, next_command, view,
};
use crate::hosts::is_host_home;
use crate::local::home::{ClusterHome, ClusterHomeError};
use crate::local::process_discovery::{describe_processes, discover_processes_in};
use crate::local::{Engine, LocalError, LocalExecutor, LocalTurn};

/// Run a cluster on this machine or on several hosts, and keep it as its file describes
///
/// Starts each node as a process and manages the nodes until it is stopped. Failures are repaired
/// in the safe order: remove the member, add a new one as a learner, set the old data aside, start,
/// promote. Changes of the file are applied one safe step at a time.
///
/// Ctrl-C stops the members in order and keeps their data; a second Ctrl-C stops them at once. The
/// next `up` continues with the same data. If `up` is killed, its members keep running, and the
/// next `up` takes them over.
///
/// The cluster's home is the directory with the data of its nodes: the one that --home names, or
/// ./.quorate/CLUSTER. If there is none, and the file gives the nodes addresses, the home is found
/// by the cluster's name and addresses among those that `quorate list` shows. A cluster without
/// addresses in its file belongs to the directory in which `up` was started.
///
/// If only some addresses in the file belong to this machine, run `up` with the same file on each
/// host, or let `quorate install` set that up. Each `up` is then the agent of its host: it runs
/// that host's node, has its home in /var/lib/quorate/CLUSTER, and talks to the others on port
/// 2378. Ctrl-C ends only the agent; `quorate down` also stops its node.
///
/// Each node and its engine write their log to HOME/NODE/log. Once that file has 16 MiB, its end is
/// moved to log.1 and the file starts empty again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate up                                   three nodes on loopback\n  \
    quorate up -f cluster.yaml                   a cluster's file; `quorate init` writes one\n  \
    quorate up -f cluster.yaml --home /srv/demo --engine /opt/etcd/etcd\n\n\
    Exit codes: 0 stopped as asked · 1 failed · 2 bad input, nothing started · \
    5 another `up` holds the home")]
pub(crate) struct Args {
    /// The cluster file, which contains one EtcdCluster [default: with --home, the file that `up`
    /// last used for that home; otherwise a cluster of three nodes on loopback]
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    home: HomeArg,
    /// The engine of the nodes: `embedded`, or an etcd binary by its path or its name on the PATH
    /// [default: the engine that ran last, else embedded]
    #[arg(long, value_name = "PATH")]
    pub(super) engine: Option<PathBuf>,
    /// On one of several hosts: start the node even if its data lacks writes that it has
    /// acknowledged. This is for a backup that was put back on all hosts; the newer writes are lost
    #[arg(long)]
    pub(super) trust_data: bool,
    /// Serve the reconciler's metrics for Prometheus at this address, in plain text. An agent also has
    /// them on port 2378
    #[arg(long, value_name = "IP:PORT", env = "QUORATE_METRICS_LISTEN")]
    pub(super) metrics_listen: Option<SocketAddr>,
}

pub(crate) fn run(mut args: Args) -> anyhow::Result<ExitCode> {
    // The input is checked before anything is written, so that an error changes nothing.
    if args.file.is_none() {
        args.file = args.home.last_cluster_file()?;
    }
    while let Some(file) = &args.file
        && let Some(home) = agent::find_home(file, &args.home)?
    {
        match agent::run(&home, file, &args)? {
            AgentEnd::Exit(code) => return Ok(code),
            AgentEnd::Renamed => {}
        }
    }
    // Otherwise a new local cluster would start, and look like the one that was to be recovered.
    if args.trust_data {
        let what = "--trust-data is for the agent of a host; name its cluster file with -f";
        return Err(BadInput(what.to_owned()).into());
    }
    run_on_this_machine(args)
}

fn run_on_this_machine(args: Args) -> anyhow::Result<ExitCode> {
    let loaded = cluster_args::read_spec(args.file.as_deref())?;
    let (spec, source) = (&loaded.spec, loaded.source());
    let file_watcher = source.map(|s| ClusterFileWatcher::new(s.path, s.text.as_bytes().to_vec()));
    let home = args.home.find_home(&loaded)?;
    if is_host_home(&home) {
        let what = "is the home of one host among several; name its regular cluster file with -f";
        return Err(BadInput(format!("{} {what}", home.dir().display())).into());
    }
    let recorded = home.read_record()?;
    let (wanted, _) = cluster_args::resolve_spec(spec, source, recorded.as_ref())?;
    cluster_args::refuse_remote_addresses(spec, &wanted, source)?;
    null_fields::check(spec, source, &home, FileUse::Followed)?;
    checks::check_restore(&spec.spec, &home, source)?;
    // A cluster that exists starts with the certificates that it has.
    if recorded.as_ref().is_none_or(|it| it.record.founding.is_none()) {
        checks::check_issuer(&spec.spec, &wanted, &home, source)?;
    }
    let engine = checks::choose_engine(&home, args.engine.as_deref())?;
    checks::check_engine_of_data(&engine, &home)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let checked = runtime.block_on(async {
        let mut stop = StopSignals::new()?;
        let checked = async {
            checks::check_settings(&engine, &spec.spec, &wanted, &home, source).await?;
            checks::check_addresses_are_free(&wanted, &home).await
        };
        tokio::select! {
            checked = checked => checked.map(|()| Some(stop)),
            () = stop.wait_for_signal() => Ok(None),
        }
    })?;
    let Some(stop) = checked else { return Ok(ExitCode::SUCCESS) };
    checks::warn_of_ignored_settings(&engine, &wanted);
    if args.file.is_none() && recorded.is_none() {
        // `quorate up` without a file starts the default cluster. A user who meant to start another
        // cluster of this directory again is told how.
        for (cluster, command) in known_clusters::stopped_clusters_here() {
            eprintln!(
                "note: {cluster} is another cluster of this folder; start it with: {command}"
            );
        }
    }

    home.create()?;
    let home = match home.lock() {
        Err(held @ ClusterHomeError::Held { .. }) => {
            eprintln!("error: {held}");
            return Ok(ExitCode::from(EXIT_HOME_LOCKED));
        }
        other => other?,
    };
    // `cluster.json` is read again, because another `up` may have changed it before this one got
    // the lock.
    let recorded = home.read_record()?;
    let (wanted, record_file) = cluster_args::resolve_spec(spec, source, recorded.as_ref())?;
    if recorded.as_ref() != Some(&record_file) {
        home.write_record(&record_file)?;
    }
    last_spec::write_spec(&home, spec)?;
    write_home_hint(&home, spec.needs_ports(), &wanted);
    if args.home.home.is_some() {
        known_clusters::remove_hints_to_copies(&home);
    }
    checks::note_kubernetes_only_fields(&spec.kubernetes_only_fields());
    let spec = loaded.spec;
    let state_writer = UpStateWriter::new(args.file.as_deref(), &engine);
    runtime.block_on(async {
        let mut monitor = UpMonitor::new(&wanted.name, &home, args.metrics_listen)?;
        monitor.serve()?;
        let up = UpSession {
            monitor,
            executor: LocalExecutor::new(home.clone(), engine.clone()),
            file_watcher,
            screen: Screen::new(&wanted, home.dir()),
            clock: Clock,
            file: args.file,
            engine,
            state_writer,
            home,
            spec,
            wanted,
        };
        Box::pin(up.run(stop)).await
    })
}

/// A running `quorate up`, from the start of the members to Ctrl-C.
struct UpSession {
    home: ClusterHome,
    /// The spec in force.
    spec: EtcdCluster,
    /// The same with its defaults filled in, in the present stage of TLS.
    wanted: Wanted,
    executor: LocalExecutor,
    /// The path of the cluster file as the user wrote it. `None` for the default cluster.
    file: Option<PathBuf>,
    file_watcher: Option<ClusterFileWatcher>,
    screen: Screen,
    clock: Clock,
    engine: Engine,
    state_writer: UpStateWriter,
    monitor: UpMonitor,
}

impl UpSession {
    /// Takes one turn after the other until a signal stops `up` or its home is lost.
    async fn run(mut self, mut stop: StopSignals) -> anyhow::Result<ExitCode> {
        let mut observed: Option<Observed> = None;
        loop {
            // A turn may take some seconds, but Ctrl-C has to take effect at once. It is safe to
            // interrupt a turn, because the next `up` reads the state of the cluster again.
            let result = tokio::select! {
                result = self.run_turn() => result,
                () = stop.wait_for_signal() => {
                    return Box::pin(self.stop_members(stop, observed.as_ref())).await;
                }
            };
            // If the home was deleted or replaced, another `up` may manage the directory that is
            // there now, so this `up` must not change anything any more.
            if let Err(lost @ ClusterHomeError::Lost { .. }) = self.home.check_lock() {
                return Ok(self.end_without_home(&lost));
            }
            let pause = match result {
                Ok(turn) => {
                    let pause = pause_before_next_turn(&turn);
                    self.report_turn(&turn);
                    observed = Some(turn.seen);
                    pause
                }
                // A member of another cluster was started at one of these addresses after this `up`
                // had checked them. The error says how to continue with that cluster.
                Err(LocalError::ExistingMember(member)) => {
                    return Err(checks::address_in_use_error(&member));
                }
                // Nothing is founded yet, so there is nothing to manage.
                Err(LocalError::Restore(why)) => {
                    return Err(BadInput(format!("spec.restore: {why}")).into());
                }
                // A failed turn needs no cleanup, because the next turn reads the state of the
                // cluster again.
                Err(error) => {
                    self.screen.report_failure(&format!("{:#}", anyhow::Error::from(error)));
                    IDLE_PAUSE
                }
            };
            if stop.wait_for_signal_within(pause).await {
                return Box::pin(self.stop_members(stop, observed.as_ref())).await;
            }
        }
    }

    /// Takes one turn towards the state that the cluster file describes now.
    async fn run_turn(&mut self) -> Result<Turn, LocalError> {
        self.home.check_lock()?;
        self.follow_cluster_file().await;
        let (former, print) =
            (self.wanted.options.tls.clone(), &mut |it: &str| self.screen.print_event(it));
        let mut turn = LocalTurn::new(&mut self.executor, &self.spec.spec, &mut self.wanted, print);
        let begun = self.clock.monotonic();
        let turn = take_turn(&mut turn).await;
        self.monitor.count_turn(begun, turn.is_err());
        if self.wanted.options.tls != former {
            self.screen.set_wanted(&self.wanted);
        }
        turn
    }

    /// Applies the cluster file if it has changed. If the new content is invalid, the previous
    /// content stays in force, and the screen shows the error (safety 21).
    async fn follow_cluster_file(&mut self) {
        let Some(path) = self.file.clone() else { return };
        let now = self.clock.steady_now();
        let change = self.file_watcher.as_mut().map_or(ClusterFileChange::None, |it| it.poll(now));
        let problem = match change {
            ClusterFileChange::None => return,
            ClusterFileChange::Unreadable(problem) => Some(problem),
            ClusterFileChange::Content(bytes) => match self.apply_spec(bytes, &path).await {
                Ok(true) => {
                    self.screen.print_event("the file has changed; following it");
                    self.screen.set_wanted(&self.wanted);
                    None
                }
                Ok(false) => None,
                Err(error) => {
                    // An invalid file stays invalid until it changes. Any other error, such as a
                    // full disk, may go away, so the same content is applied again later.
                    if error.downcast_ref::<BadInput>().is_none()
                        && let Some(watcher) = self.file_watcher.as_mut()
                    {
                        watcher.report_again();
                    }
                    Some(format!("{error:#}"))
                }
            },
        };
        self.screen.set_spec_problem(problem);
    }

    /// Checks the new content of the cluster file and makes it the desired state. Returns whether
    /// the desired state has changed; a new comment in the file, for example, does not change it.
    async fn apply_spec(&mut self, bytes: Vec<u8>, path: &Path) -> anyhow::Result<bool> {
        let (spec, text) = cluster_args::parse_spec(bytes, path)?;
        let source = Some(SpecSource { path, text: &text });
        let recorded = self.home.read_record()?;
        let (wanted, record_file) = cluster_args::resolve_spec(&spec, source, recorded.as_ref())?;
        cluster_args::refuse_remote_addresses(&spec, &wanted, source)?;
        null_fields::check_on_one_machine(&spec, SpecSource { path, text: &text }, &self.spec)?;
        checks::check_restore(&spec.spec, &self.home, source)?;
        // This is no `BadInput`, so that the same spec is tried again once the files are corrected.
        checks::check_issuer(&spec.spec, &wanted, &self.home, source)
            .map_err(|it| anyhow::anyhow!("{it:#}"))?;
        checks::check_settings(&self.engine, &spec.spec, &wanted, &self.home, source).await?;
        if recorded.as_ref() != Some(&record_file) {
            self.home.write_record(&record_file)?;
        }
        last_spec::write_spec(&self.home, &spec)?;
        write_home_hint(&self.home, spec.needs_ports(), &wanted);
        let stage = self.wanted.options.tls.clone().map(|it| it.stage).unwrap_or_default();
        let wanted = self.home.wanted_in_stage(&wanted, &stage);
        let wanted = Wanted { is_restored: self.wanted.is_restored, ..wanted };
        let (new, old) = (&spec.spec, &self.spec.spec);
        let changed = wanted != self.wanted
            || new.paused != old.paused
            || (&new.tls, &new.auth, &new.backup) != (&old.tls, &old.auth, &old.backup);
        (self.spec, self.wanted) = (spec, wanted);
        Ok(changed)
    }

    /// Shows the turn on the screen, and writes its step into the home for `quorate status`. An
    /// error, most likely a full disk, is only shown, because `up` has to manage the members also
    /// while the disk is full.
    fn report_turn(&mut self, turn: &Turn) {
        // The state is written first, because a script may run the next command as soon as it reads
        // "ready", and that command finds the cluster by the state.
        let problem = self.screen.spec_problem();
        let written = self.state_writer.write(&self.home, Some(turn), problem, &self.executor);
        self.monitor.record(turn, &self.spec.spec, problem.is_some(), &self.executor);
        let members = view::member_views(&turn.seen, self.executor.last_statuses());
        self.screen.show_turn(turn, &members, &cert::admin_bundle_dir(&self.spec.spec, &self.home));
        if let Err(error) = written {
            self.screen.report_failure(&format!("{error:#}"));
        }
    }

    /// Stops the members one after the other, and ends `up`. A second signal kills all of them at
    /// once.
    async fn stop_members(
        mut self,
        mut stop: StopSignals,
        observed: Option<&Observed>,
    ) -> anyhow::Result<ExitCode> {
        if let Err(lost @ ClusterHomeError::Lost { .. }) = self.home.check_lock() {
            return Ok(self.end_without_home(&lost));
        }
        // `print_final_event` also removes the table of the members, which would soon be wrong.
        self.screen.print_final_event(
            "stopping the members; their data stays (once more to stop them at once)",
        );
        let nodes = nodes_in_stop_order(&self.home, observed)?;
        let mut report = |what: &str| self.screen.print_event(what);
        let in_order = async {
            self.executor.stop_backup_job().await;
            stop_nodes(&self.executor, &nodes, false, &mut report).await
        };
        tokio::select! {
            result = in_order => result?,
            () = stop.wait_for_signal() => {
                stop_nodes(&self.executor, &nodes, true, &mut |_| ()).await?;
            }
        }
        let command =
            next_command::up(&self.home, &self.wanted.name, Some(&self.state_writer.invocation));
        self.screen.print_final_event(&format!("stopped; start the members again with: {command}"));
        Ok(ExitCode::SUCCESS)
    }

    /// Ends this `up` after its home was deleted, moved or replaced by another one. Members that
    /// run keep running, and the user is told how to manage or stop them.
    fn end_without_home(mut self, lost: &ClusterHomeError) -> ExitCode {
        self.screen
            .print_final_event(&format!("{lost}; this `quorate up` ends and touches nothing more"));
        if let Some(home) = self.home.moved_to() {
            let home = ClusterHome::new(home);
            let command =
                next_command::up(&home, &self.wanted.name, Some(&self.state_writer.invocation));
            self.screen
                .print_event(&format!("the members go on; look after them again with: {command}"));
            return ExitCode::FAILURE;
        }
        let mut left_processes = discover_processes_in(self.home.dir());
        left_processes.retain(|it| it.is_home_deleted);
        if !left_processes.is_empty() {
            let pids: Vec<_> = left_processes.iter().map(|it| it.process.pid.to_string()).collect();
            self.screen.print_event(&format!(
                "still running, with what is left of the data: {}; end them with: kill {}",
                describe_processes(&left_processes),
                pids.join(" ")
            ));
        }
        ExitCode::FAILURE
    }
}
