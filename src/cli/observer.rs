//! Observes a cluster for commands that change nothing themselves, whether it runs on this machine
//! or on several hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Client;
use quorate_cluster::{NodeName, Observed, Wanted, quorum};
use quorate_plan::report::{Report, ServiceStatus, Supervision};
use quorate_plan::{Step, next_step};
use quorate_reconcile::stalls::{STALL_MS, lagging_nodes};

use super::{checks, last_spec};
use crate::hosts::{HostObservation, HostObserver, HostView, is_host_home};
use crate::local::home::{ClusterHome, RecordFile, UpState};
use crate::local::{Engine, LastStatus, LocalExecutor};

/// The pause between two looks at a member that is behind another one.
const LAG_PAUSE_MS: u64 = 100;

/// The state of a cluster at one time.
pub(super) struct ClusterState {
    /// The spec that `quorate up` follows.
    pub(super) wanted: Wanted,
    pub(super) observed: Observed,
    pub(super) statuses: BTreeMap<NodeName, LastStatus>,
    /// The step that is planned on this observation.
    pub(super) step: Step,
    /// Empty for a cluster on one machine.
    pub(super) hosts: Vec<HostView>,
    /// Whether `spec.paused` is set.
    pub(super) is_paused: bool,
    /// Whether the agents are to take over a running cluster, and have not begun.
    pub(super) awaits_adoption: bool,
}

impl ClusterState {
    fn of_hosts(observer: &HostObserver, observation: HostObservation) -> ClusterState {
        let spec = observer.spec();
        ClusterState {
            wanted: spec.wanted.clone(),
            statuses: observation.statuses(),
            step: observation.next_step(&spec.wanted),
            hosts: observer.host_views(&observation),
            is_paused: spec.is_paused,
            awaits_adoption: spec.adopted_cluster.is_some() && !observation.is_founded(),
            observed: observation.observed,
        }
    }

    /// The report, with what `quorate up` has written into the home.
    pub(super) fn report(
        &mut self,
        home: &ClusterHome,
        up: Option<&UpState>,
    ) -> anyhow::Result<Report> {
        let mut services = ServiceStatus {
            tls: home.read_status()?,
            auth: home.read_status()?,
            backup: home.read_status()?,
        };
        if let Some(backup) = services.backup.as_mut().filter(|_| up.is_none()) {
            (backup.ready, backup.problem) =
                (false, Some("the job runs only with `quorate up`".to_owned()));
        }
        self.observed.upkeep.slow_disks.extend(up.iter().flat_map(|it| it.slow_disks.clone()));
        let supervision = Supervision {
            has_reconciler: up.is_some(),
            is_paused: self.is_paused,
            has_gaps: self.hosts.iter().any(|it| !it.answers || it.released || it.locked_out),
            awaits_adoption: self.awaits_adoption,
        };
        Ok(Report::new(&self.wanted, &self.observed, self.step.clone(), services, supervision))
    }
}

/// Observes the cluster of one home.
pub(super) enum Observer {
    /// With whether the cluster is paused.
    Local(Box<LocalExecutor>, Box<Wanted>, bool, ClusterHome),
    Hosts(Box<HostObserver>),
}

impl Observer {
    pub(super) fn open(home: &ClusterHome, record_file: &RecordFile) -> anyhow::Result<Observer> {
        if is_host_home(home) {
            return Ok(Observer::Hosts(Box::new(HostObserver::open(home.clone())?)));
        }
        // Whether a change is under way depends on the installed etcd. If that is missing, the nodes say so.
        let engine = checks::choose_engine(home, None).unwrap_or(Engine::Embedded);
        let mut executor = LocalExecutor::new(home.clone(), engine);
        let up = home.read_up_state()?;
        executor.add_unreported_exits(up.into_iter().flat_map(|it| it.unreported_exits));
        Ok(Observer::Local(
            Box::new(executor),
            Box::new(last_spec::read_wanted(home, record_file)?),
            last_spec::read_spec(home)?.0.spec.is_paused(),
            home.clone(),
        ))
    }

    /// Calls the members as root, with the certificate that the last observation has used.
    pub(super) fn root_client(&self, timeout: Duration) -> Client {
        match self {
            Observer::Local(executor, ..) => executor.client.with_timeout(timeout),
            Observer::Hosts(observer) => observer.root_client(timeout),
        }
    }

    /// Observes until each member that is behind another one has either got on, or counts as stalled.
    async fn observe_progress(&mut self) -> anyhow::Result<ClusterState> {
        let mut state = self.observe().await?;
        let (mut lagging, first_at) = (lagging_nodes(&state.observed), state.observed.now);
        while !lagging.is_empty() && state.observed.now.since(first_at) < 2 * STALL_MS {
            tokio::time::sleep(Duration::from_millis(LAG_PAUSE_MS)).await;
            state = self.observe().await?;
            lagging = &lagging & &lagging_nodes(&state.observed);
        }
        Ok(state)
    }

    /// Observes for a command that does so only once. If most members are silent, it asks again and
    /// waits longer, because a false report of a lost quorum sends a person to `quorate recover`.
    pub(super) async fn observe_and_confirm(&mut self) -> anyhow::Result<ClusterState> {
        let state = self.observe_progress().await?;
        if state.statuses.len() >= quorum(state.observed.nodes.len()) {
            return Ok(state);
        }
        match self {
            Observer::Local(executor, ..) => {
                executor.extend_status_timeout();
                self.observe().await
            }
            Observer::Hosts(observer) => {
                let observation = observer.observe_patiently().await?;
                Ok(ClusterState::of_hosts(observer, observation))
            }
        }
    }

    pub(super) async fn observe(&mut self) -> anyhow::Result<ClusterState> {
        Ok(match self {
            Observer::Local(executor, wanted, is_paused, home) => {
                let mut observed = executor.observe_from_outside(wanted).await?;
                // A command has not watched the cluster, and would take every outage for a new one.
                observed.is_outage_lasting |= observed.members.known().is_none()
                    && home.read_up_state()?.is_some_and(|it| it.is_outage_lasting);
                ClusterState {
                    wanted: Wanted::clone(wanted),
                    statuses: executor.last_statuses().clone(),
                    step: next_step(wanted, &observed),
                    hosts: Vec::new(),
                    is_paused: *is_paused,
                    awaits_adoption: false,
                    observed,
                }
            }
            Observer::Hosts(observer) => {
                let observation = observer.observe().await?;
                ClusterState::of_hosts(observer, observation)
            }
        })
    }
}
