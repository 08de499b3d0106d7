//! Puts a spec in force on all hosts of a cluster, which is also how its members are released.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_io::clock::Clock;
use quorate_node::home::ProcessRef;
use quorate_plan::Step;

use super::homes::next_command;
use super::{
    AccessError, Cluster, NO_RECONCILER, NOT_OURS, OnProgress, Progress, Result, observe_quorum,
};
use crate::hosts::checks::{FileUse, check_file};
use crate::hosts::private_keys::find_private_keys;
use crate::hosts::{HostObservation, HostObserver, HostSpec};
use crate::local::home::ClusterHome;
use crate::local::{checks, cluster_file};

/// How long the agents may take to adopt the spec. It includes the 10 s after which another agent
/// takes over from a lead agent that is down.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
/// The time between two observations.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the release of one member may take before the command stops waiting.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the command says what a host is doing that takes longer than usual.
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// The agents of a cluster, as this host sees them.
pub(crate) struct Agents(Box<HostObserver>);

/// A spec that has passed all checks.
pub(crate) struct Change {
    /// How it differs from the spec in force.
    pub(crate) differences: Vec<String>,
    /// The protections, users and members that it removes.
    pub(crate) losses: Vec<String>,
    spec: Box<HostSpec>,
    /// `None` if no quorum has answered.
    observation: Option<Box<HostObservation>>,
}

impl Cluster {
    /// For a cluster on one machine, the error ends with `advice`.
    pub(crate) fn agents(&self, advice: &str) -> Result<Agents> {
        match self {
            Cluster::Hosts(home) => Ok(Agents(Box::new(HostObserver::open(home.files.clone())?))),
            Cluster::Machine(home) => {
                let dir = home.files.dir().display();
                Err(AccessError::refused(format!("{dir} has a cluster on one machine; {advice}")))
            }
            Cluster::Kubernetes(_) => Err(AccessError::Unsupported {
                why: "a cluster in Kubernetes has no agents",
                way: "change its resource with kubectl",
            }),
            Cluster::External(_) => Err(NOT_OURS),
            Cluster::Endpoints(_) => Err(NO_RECONCILER),
        }
    }
}

impl Change {
    pub(crate) fn has_quorum(&self) -> bool {
        self.observation.is_some()
    }
}

impl Agents {
    pub(crate) fn status_command(&self) -> String {
        next_command::command_for_home(self.0.home().dir(), "status")
    }

    /// Whether a quorum answers within the time of an election.
    pub(crate) async fn has_quorum(&mut self) -> Result<bool> {
        Ok(observe_quorum(&mut self.0).await?.is_some())
    }

    /// Checks a cluster file, and changes nothing.
    pub(crate) async fn check_file(
        &mut self,
        file: &Path,
        on_progress: OnProgress,
    ) -> Result<Change> {
        let engine = checks::choose_engine(self.0.home(), None)?;
        let bytes = cluster_file::read_file(file)?;
        // The file is checked after the observation, which may find a newer spec in force.
        let observation = observe_quorum(&mut self.0).await?;
        let (file, found) =
            ((file, FileUse::Applied), &mut |it| on_progress(Progress::Finding(it)));
        let spec = check_file(bytes, file, self.0.home(), &engine, Some(&self.0), found).await?;
        Ok(self.compare(spec, observation))
    }

    /// The change that begins the release; `None` if that is under way already.
    pub(crate) async fn check_release(&mut self) -> Result<Option<Change>> {
        // A release needs every host, so a slow one must not be taken for a silent one.
        let observation = self.0.observe_patiently().await?;
        let spec = self.0.spec();
        if spec.is_releasing {
            return Ok(None);
        }
        observation.check_releasable(spec).map_err(AccessError::refused)?;
        Ok(Some(self.compare(spec.with_release(true)?, Some(observation))))
    }

    fn compare(&self, spec: HostSpec, observation: Option<HostObservation>) -> Change {
        let in_force = &self.0.spec().given;
        Change {
            differences: in_force.differences(&spec.given),
            losses: in_force.losses(&spec.given).iter().map(ToString::to_string).collect(),
            spec: Box::new(spec),
            observation: observation.map(Box::new),
        }
    }

    /// Returns when most agents have stored the spec.
    pub(crate) async fn apply(&mut self, change: Change) -> Result<()> {
        let no_quorum =
            || AccessError::Failed("no quorum answers, so nothing was applied".to_owned());
        let (home, observation) =
            (self.0.home().clone(), change.observation.ok_or_else(no_quorum)?);
        Box::pin(put_in_force(&home, &mut self.0, &observation, &change.spec)).await
    }

    /// Returns when systemd runs all members.
    pub(crate) async fn wait_for_release(&mut self, on_progress: OnProgress) -> Result<()> {
        wait_for_members(&mut self.0, on_progress).await
    }

    /// The private keys that stay on this host after a release.
    pub(crate) fn find_private_keys(&self) -> Vec<PathBuf> {
        find_private_keys(self.0.home(), self.0.spec()).into_iter().collect()
    }
}

fn does_own_agent_answer(observer: &HostObserver, observation: &HostObservation) -> bool {
    observer.host_views(observation).iter().any(|it| it.this_host && it.answers)
}

/// Asks the agents for this spec, and waits until most of them have stored it.
async fn put_in_force(
    home: &ClusterHome,
    observer: &mut HostObserver,
    observation: &HostObservation,
    spec: &HostSpec,
) -> Result<()> {
    let status = next_command::command_for_home(home.dir(), "status");
    let previous = observer.spec().text.clone();
    if previous != spec.text {
        if !does_own_agent_answer(observer, observation) {
            // An observer of its own asks again, so that the request stays one against the spec
            // that the caller has checked.
            let mut second = Box::new(HostObserver::open(home.clone())?);
            let observation = Box::pin(second.observe_patiently()).await?;
            if !does_own_agent_answer(&second, &observation) {
                return Err(AccessError::Failed(
                    "nothing was applied: run this on a host of the cluster whose agent is running"
                        .to_owned(),
                ));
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
                return Err(AccessError::Failed(format!(
                    "another spec has come into force meanwhile; look at: {status}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let Ok(result) = tokio::time::timeout(ADOPTION_TIMEOUT, adopted).await else {
        return Err(AccessError::Failed(format!(
            "the agents of most voters have not confirmed the spec in time; look at: {status}"
        )));
    };
    result
}

async fn wait_for_members(observer: &mut HostObserver, on_progress: OnProgress) -> Result<()> {
    let (mut released, mut progress_at) = (BTreeSet::new(), Clock.monotonic());
    let mut reported_at = progress_at;
    loop {
        let observation = observer.observe_patiently().await?;
        let spec = observer.spec();
        if !spec.is_releasing {
            return Err(AccessError::Failed(
                "another spec has come into force, so the agents take the members back".to_owned(),
            ));
        }
        let hosts = observer.host_views(&observation);
        for host in hosts.iter().filter(|it| it.released) {
            if released.insert(host.node.clone()) {
                on_progress(Progress::Stage(format!(
                    "{} at {} is released",
                    host.node, host.address
                )));
                progress_at = Clock.monotonic();
            }
        }
        let step = observation.next_step(&spec.wanted);
        if step == Step::Done && hosts.iter().all(|it| released.contains(&it.node)) {
            return Ok(());
        }
        if Clock.monotonic().since(reported_at.max(progress_at)) > REPORT_INTERVAL {
            reported_at = Clock.monotonic();
            for host in hosts.iter().filter(|it| !it.released) {
                let step = host.step.as_deref().unwrap_or("no answer");
                on_progress(Progress::Stage(format!("the agent at {}: {step}", host.address)));
            }
        }
        if Clock.monotonic().since(progress_at) > MEMBER_TIMEOUT {
            return Err(AccessError::Failed(format!(
                "the release makes no progress ({step}); the agents keep trying. See `quorate \
                 status`, or take it back with `quorate apply -f FILE`"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
