//! Reads the state of a cluster, and the verdict on it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_io::clock::Clock;

use super::external::ExternalSource;
use super::observer::{Assessment, ClusterState, Observer};
use super::{Cluster, Kubernetes, Resource, Result};
use crate::local::home::UpState;
use crate::local::member_user::find_user_of_process;
use crate::local::process_discovery::discover_processes_in;
use crate::operator::resource::ClusterObject;
use crate::operator::status::{Sighting, Verdict};

/// The state of a cluster. It has two forms, because scripts rely on the JSON of each.
pub(crate) enum Report {
    /// What this process has observed itself, on one machine or several hosts.
    Observed(Box<HomeReport>),
    /// What the operator has written into the resource.
    Published(Box<ResourceReport>),
}

pub(crate) struct HomeReport {
    /// `None` if only endpoints are known.
    pub(crate) home: Option<PathBuf>,
    pub(crate) state: ClusterState,
    pub(crate) assessment: Assessment,
    /// `None` if no `quorate up` runs.
    pub(crate) up: Option<UpState>,
    /// The user of each member that runs on this machine, by the name of its node.
    pub(crate) users: BTreeMap<String, String>,
}

pub(crate) struct ResourceReport {
    pub(crate) object: ClusterObject,
    pub(crate) verdict: Verdict,
    /// `None` if the user can see no operator.
    pub(crate) is_operator_ready: Option<bool>,
}

impl Cluster {
    pub(crate) async fn report(&self) -> Result<Report> {
        match self {
            Cluster::Machine(home) | Cluster::Hosts(home) => {
                let up = home.files.read_up_state()?;
                let mut observer = Observer::open(&home.files, &home.record)?;
                let mut state = Box::pin(observer.observe_and_confirm()).await?;
                let assessment = state.assess(&home.files, up.as_ref())?;
                let (home, users) =
                    (Some(home.files.dir().to_owned()), find_users(home.files.dir()));
                Ok(Report::Observed(Box::new(HomeReport { home, state, assessment, up, users })))
            }
            Cluster::Kubernetes(it) => Ok(Report::Published(Box::new(Box::pin(it.report()).await))),
            Cluster::External(home) => ExternalSource::of_home(&home.files)?.report().await,
            Cluster::Endpoints(endpoints) => ExternalSource::of_endpoints(endpoints).report().await,
        }
    }
}

impl ExternalSource {
    async fn report(mut self) -> Result<Report> {
        let (state, assessment, up) = Box::pin(self.assess(true)).await?;
        let (home, users) = (self.home().map(|it| it.dir().to_owned()), BTreeMap::new());
        Ok(Report::Observed(Box::new(HomeReport { home, state, assessment, up, users })))
    }
}

fn find_users(home: &Path) -> BTreeMap<String, String> {
    let mut processes = discover_processes_in(home);
    // The last one counts, and an upstream etcd may have another user than the node that has started it.
    processes.sort_by_key(|it| !it.is_wrapper);
    let users = processes.into_iter();
    users.filter_map(|it| Some((it.node.0, find_user_of_process(it.process.pid)?))).collect()
}

impl Resource {
    /// Compares the status with what else the user can see, because it may be out of date.
    pub(super) async fn report(&self) -> ResourceReport {
        let client = self.client();
        let (pods, is_operator_ready, failure) = tokio::join!(
            client.member_pods(&self.status),
            client.is_operator_ready(),
            client.status_failure(&self.object)
        );
        let sighting = Sighting {
            is_operator_ready,
            pods: pods.as_deref(),
            status_failure: failure.as_deref(),
            now: Clock.now(),
        };
        let verdict = Verdict::of(&self.object, &sighting);
        ResourceReport { object: self.object.clone(), verdict, is_operator_ready }
    }
}

impl Kubernetes {
    /// Reports on all clusters of the namespace or of all namespaces, from their statuses alone.
    pub(crate) async fn list(&self, is_everywhere: bool) -> Result<Vec<ResourceReport>> {
        let objects = if is_everywhere {
            self.client.list_everywhere().await?
        } else {
            self.client.list().await?
        };
        let is_operator_ready = self.client.is_operator_ready().await;
        // A missing operator would hide each cluster's own problem.
        let sighting = Sighting {
            is_operator_ready: None,
            pods: None,
            status_failure: None,
            now: Clock.now(),
        };
        let report = |object| {
            let verdict = Verdict::of(&object, &sighting);
            ResourceReport { object, verdict, is_operator_ready }
        };
        Ok(objects.into_iter().map(report).collect())
    }
}
