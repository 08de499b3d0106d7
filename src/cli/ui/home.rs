//! Makes the page of a cluster on this machine or on several hosts.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use quorate_cluster::tls::{TlsMode, with_scheme};
use quorate_io::clock::{Clock, Moment};
use quorate_plan::report::{ClusterHealth, Report};
use quorate_plan::{Step, reason_for_step, simulate};
use quorate_reconcile::metrics::SPEC_REFUSED;

use super::Source;
use super::attention::Commands;
use super::page::{ClusterPage, MemberRow};
use crate::cli::next_command::{self, shell_quote};
use crate::cli::observer::{ClusterState, Observer};
use crate::cli::{last_spec, view};
use crate::local::home::{ClusterHome, UpState};

const METRICS_TIMEOUT: Duration = Duration::from_millis(800);
/// A reconciler that has noted no turn for this long hangs, or fails in each.
const STALL_MS: u64 = 75_000;
const MAX_PLANNED_STEPS: usize = 12;
/// An observer of hosts is kept for this long, because its login may cost each member a bcrypt hash. A new one
/// reads the home again, which a recovery changes.
const OBSERVER_LIFETIME: Duration = Duration::from_secs(10);

pub(super) struct HomeSource {
    home: ClusterHome,
    last_observer: Option<(Observer, Moment)>,
}

impl Source for HomeSource {
    async fn list(&mut self) -> anyhow::Result<Vec<ClusterPage>> {
        Ok(vec![self.observe().await?])
    }

    async fn read(&mut self, name: &str) -> anyhow::Result<ClusterPage> {
        let page = self.observe().await?;
        ensure!(page.name == name, "this page is served for the cluster {}", page.name);
        Ok(page)
    }
}

impl HomeSource {
    pub(super) fn new(home: ClusterHome) -> HomeSource {
        HomeSource { home, last_observer: None }
    }

    async fn observe(&mut self) -> anyhow::Result<ClusterPage> {
        let (home, now) = (&self.home, Clock.monotonic());
        let record = home.read_record()?.context("the cluster's home is gone")?;
        let (observer, _) = match self.last_observer.take() {
            Some(it @ (Observer::Hosts(_), _)) if now.since(it.1) < OBSERVER_LIFETIME => {
                self.last_observer.insert(it)
            }
            _ => self.last_observer.insert((Observer::open(home, &record)?, now)),
        };
        let (mut state, up) = (observer.observe().await?, home.read_up_state()?);
        let report = state.report(home, up.as_ref())?;
        let mut page = describe(&state, &report);
        page.backup_command = Some(command(home, "backup list"));
        let known = commands(home, &state);
        if let Some((up, marked_at)) = up.as_ref().zip(home.last_marked_turn())
            && [marked_at, up.since]
                .into_iter()
                .all(|it| it.is_in_future(Clock.now()) || Clock.now().since(it) > STALL_MS)
        {
            page.stale = Some("`quorate up` no longer reports on backups and certificates");
            let pid = up.process.pid;
            let text = format!(
                "`quorate up` (pid {pid}) has not completed a turn for over a minute; look at its output, and \
                 if it hangs, kill it and start it again"
            );
            page.add_problem("NoReconciler", text, &known);
        }
        add_problems(&mut page, &state, &report, up, &known);
        add_metrics(&mut page, observer).await;
        match home.read_status() {
            Ok(steps) => page.past_steps = steps.unwrap_or_default(),
            Err(error) => page.unread.push(format!("past steps: {:#}", anyhow::Error::from(error))),
        }
        if let Observer::Hosts(observer) = &*observer {
            let others = || state.hosts.iter().filter(|it| !it.this_host);
            let logs = join_all(others().map(|it| observer.read_steps(&it.address))).await;
            for (host, _) in others().zip(&logs).filter(|it| it.1.is_none()) {
                page.unread.push(format!("the past steps of the agent at {}", host.address));
            }
            page.past_steps.merge(logs.into_iter().flatten().flat_map(|it| it.0));
        }
        Ok(page)
    }
}

fn describe(
    ClusterState { wanted, observed, statuses, .. }: &ClusterState,
    report: &Report,
) -> ClusterPage {
    let tls = report.services.tls.clone();
    let has_tls = tls.as_ref().is_some_and(|it| it.stage.client != TlsMode::Disabled);
    let members = observed.nodes.iter().zip(view::member_views(observed, statuses));
    let members = members.map(|((name, node), view)| {
        let answers = node.health.member().is_some();
        let status = statuses.get(name).filter(|_| answers).map(|it| &it.status);
        let url = view.client_urls.first().or_else(|| wanted.nodes.get(name)?.client_urls.first());
        MemberRow {
            node: view.node,
            id: view.member,
            role: view.role,
            is_leader: view.leader,
            health: report.nodes[name],
            location: url.map(|it| with_scheme(it, has_tls)),
            note: view.note,
            version: status.map(|it| it.version.clone()),
            applied_index: status.map(|it| it.applied_index),
            bytes_in_use: status.map(|it| it.store.bytes_in_use),
            quota_bytes: report.quotas.get(name).map(|it| it.1).filter(|it| *it != u64::MAX),
            ..MemberRow::default()
        }
    });
    let is_work = |step: &Step| !matches!(step, Step::Done | Step::Blocked { .. });
    let step = Some(&report.step).filter(|it| is_work(it));
    let plan = step.iter().flat_map(|_| simulate(wanted, observed, MAX_PLANNED_STEPS));
    ClusterPage {
        name: wanted.name.clone(),
        health: Some(report.health),
        sentence: report.sentence.clone(),
        tolerance: (report.has_quorum == Some(true)).then_some(report.counts.tolerance),
        members: members.collect(),
        step: step.map(ToString::to_string),
        why: step.map(|it| reason_for_step(wanted, observed, it).to_owned()),
        plan: plan
            .skip_while(|it| it.step == report.step)
            .filter(|it| is_work(&it.step))
            .map(|it| it.text)
            .collect(),
        tls,
        auth: report.services.auth.clone(),
        backup: report.services.backup.clone(),
        standby: report.moves.clone(),
        ..ClusterPage::default()
    }
}

fn add_problems(
    page: &mut ClusterPage,
    state: &ClusterState,
    report: &Report,
    up: Option<UpState>,
    known: &Commands,
) {
    let is_outage = report.health == ClusterHealth::NoQuorum && report.has_quorum.is_some();
    // The reconciler knows more of a wait, because it has watched the cluster for longer.
    let is_waiting = matches!(report.step, Step::Wait { .. });
    if let Step::Blocked { why } = &report.step {
        page.add_problem(
            why.reason(),
            format!("{}; {}", report.explain(why), why.how_to_unblock()),
            known,
        );
    } else if let Some(up) = up.as_ref().filter(|it| it.is_blocked && is_waiting) {
        page.step = None;
        let fallback = if is_outage { "NoQuorum" } else { "Blocked" };
        let text = up.step.trim_start_matches("blocked: ").to_owned();
        page.add_problem(up.blocked_reason.as_deref().unwrap_or(fallback), text, known);
    } else if is_outage {
        page.step.take_if(|_| is_waiting);
        page.add_problem("NoQuorum", report.sentence.clone(), known);
    }
    if let Some(problem) = &report.store_problem {
        page.add_problem(problem.reason(), problem.to_string(), known);
    }
    match up.map(|it| it.spec_problem) {
        None => page.add_problem(
            "NoReconciler",
            "no `quorate up` runs here, so no step is taken".to_owned(),
            known,
        ),
        Some(Some(why)) => page.add_problem(
            SPEC_REFUSED,
            format!("{why}; the last good spec stays in force"),
            known,
        ),
        Some(None) => {}
    }
    page.add_common_problems(report.is_paused, known);
    for host in state.hosts.iter().filter(|it| !it.problems.is_empty()) {
        page.add_problem(
            "Host",
            format!("{} at {}: {}", host.node, host.address, host.problems.join("; ")),
            known,
        );
    }
}

async fn add_metrics(page: &mut ClusterPage, observer: &Observer) {
    let client = &observer.root_client(METRICS_TIMEOUT);
    page.at = Clock.now();
    let answering = page.members.iter_mut().filter(|it| it.version.is_some());
    let failures = join_all(answering.map(|row| async move {
        let metrics = client.member_metrics(row.location.as_ref()?).await;
        metrics
            .map(|it| row.add_metrics(it))
            .err()
            .map(|it| format!("the metrics of {}: {it}", row.node))
    }));
    page.unread.extend(failures.await.into_iter().flatten());
}

/// The path is absolute, because the command may be pasted into any terminal.
fn command(home: &ClusterHome, subcommand: &str) -> String {
    format!("quorate {subcommand} --home {}", shell_quote(home.dir()))
}

fn commands(home: &ClusterHome, ClusterState { wanted, hosts, .. }: &ClusterState) -> Commands {
    let invocation = home.last_invocation();
    let tail = |file: &Path| format!("tail -n 50 {}", shell_quote(file));
    let edit_spec = match invocation.as_ref().and_then(|it| it.file.as_deref()).map(shell_quote) {
        Some(file) if hosts.is_empty() => format!("${{EDITOR:-vi}} {file}"),
        Some(file) => format!("${{EDITOR:-vi}} {file} && quorate apply -f {file}"),
        None => format!(
            "cp -i {} cluster.yaml  # edit it, and start again with: {}",
            shell_quote(&home.dir().join(last_spec::FILE_NAME)),
            command(home, "up -f cluster.yaml")
        ),
    };
    let reconciler = if hosts.is_empty() {
        let here = shell_quote(&std::env::current_dir().unwrap_or_default());
        format!("cd {here} && {}", next_command::up(home, &wanted.name, invocation.as_ref()))
    } else {
        "systemctl status quorate".to_owned()
    };
    let (dir, hosts, replace) = (home.dir().to_owned(), hosts.clone(), command(home, "replace"));
    Commands {
        edit_spec,
        recover: command(home, "recover"),
        machines: command(home, "status"),
        status: command(home, "status"),
        reconciler,
        reconciler_runbook: "docs/runbooks.md#quorateagentdown",
        backup_log: Some(tail(&home.backup_log())),
        node_log: Box::new(move |node| {
            let host = hosts.iter().find(|it| it.node.0 == node && !it.this_host);
            let ssh = host.map(|it| format!("ssh {} sudo ", shell_quote(it.address.as_ref())));
            ssh.unwrap_or_default() + &tail(&dir.join(node).join("log"))
        }),
        replace: Box::new(move |node| format!("{replace} {}", shell_quote(node.as_ref()))),
    }
}
