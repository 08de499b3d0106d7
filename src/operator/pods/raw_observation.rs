//! Reads all that one turn needs from the API server and from the members in their pods. Only what
//! the reading itself needs is concluded here, such as which pods run; `observe.rs` concludes the
//! rest. Each node reports its state on an HTTP page, its state page.
//!
//! A member or a node that does not answer leaves a gap. A failure of the API server fails the
//! whole observation, because a list of pods that cannot be read does not mean that there are none.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use quorate_client::Status;
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{MemberList, NodeName, NodeReport, Process, ReadResult, Timestamp};
use quorate_io::clock::Clock;
use quorate_reconcile::membership::{authorization_refusal, read_member_list};
use serde::{Deserialize, Serialize};

use super::interpret::{self, PodState};
use super::naming::NODE_LABEL;
use super::supporting_objects::SUPPORTING_OBJECTS_RECHECK_MS;
use super::tls::CLIENT_TLS_ANNOTATION;
use super::{PodExecutor, PodsError, StatePages};

/// The age after which pods and claims are read again, unless the cluster is idle.
const MAX_API_OBJECTS_AGE_MS: u64 = 30_000;

/// The pods and the volume claims of a cluster, by name.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ApiObjects {
    pods: BTreeMap<String, Pod>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
}

/// All that was read in one turn, with the few conclusions that the reading itself needs.
#[derive(Debug)]
pub(super) struct RawObservation {
    /// The wall clock, by which Kubernetes dates its objects.
    pub(super) now: Timestamp,
    /// The steady clock, for measuring how long a state lasts: setting the wall clock must neither
    /// end a dwell nor prolong it.
    pub(super) steady_now: Timestamp,
    /// The pods of the cluster, by name.
    pub(super) pods: BTreeMap<String, Pod>,
    /// The volume claims of the cluster, by name.
    pub(super) claims: BTreeMap<String, PersistentVolumeClaim>,
    /// Claims whose volumes are on machines that no longer exist.
    pub(super) unreachable_volumes: BTreeSet<String>,
    /// The state pages of the nodes that answered.
    pub(super) reports: BTreeMap<NodeName, NodeReport>,
    /// What the pod of each node tells.
    pub(super) pod_states: BTreeMap<NodeName, PodState>,
    /// The state pages of all nodes, to wait for a change on one of them; `None` if a node did not
    /// answer, or does not support waiting.
    pub(super) state_pages: Option<StatePages>,
    /// The client URLs of the nodes that run.
    pub(super) client_urls: BTreeMap<NodeName, String>,
    /// The Status answers of the members that answered.
    pub(super) statuses: BTreeMap<NodeName, Status>,
    /// The client URLs of the members that follow a leader. They can read and change the member
    /// list.
    pub(super) endpoints: Vec<String>,
    /// Nodes that do not answer their clients for a known reason other than a fault. Their
    /// unhealthy time starts over.
    pub(super) dwell_exempt: BTreeSet<NodeName>,
    /// The member list, if a quorum confirmed it.
    pub(super) members: ReadResult<MemberList>,
}

impl RawObservation {
    /// A volume claim, unless its volume is lost or on a machine that no longer exists.
    pub(super) fn usable_claim(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        let claim = self.claims.get(name)?;
        (!interpret::is_volume_lost(claim) && !self.unreachable_volumes.contains(name))
            .then_some(claim)
    }
}

impl PodExecutor {
    /// The pods and claims that were read last, unless they or the objects around them are due.
    pub(super) fn recent_api_objects(&self) -> Option<ApiObjects> {
        let (_, applied_at) = self.cache.supporting_objects_applied?;
        let (json, read_at) = self.cache.objects.as_ref()?;
        let is_due = self.is_recheck_due(*read_at, MAX_API_OBJECTS_AGE_MS)
            || self.is_recheck_due(applied_at, SUPPORTING_OBJECTS_RECHECK_MS);
        if is_due { None } else { serde_json::from_slice(json).ok() }
    }

    /// Reads the pods and the claims of the cluster from the API server.
    async fn read_api_objects(&mut self) -> Result<ApiObjects, PodsError> {
        let at = Clock.steady_now();
        let selector = self.names.label_selector();
        let pods = self.list_owned::<Pod>(&selector, "list pods").await?;
        let mut pods: BTreeMap<_, _> = pods.into_iter().filter_map(with_name).collect();
        let claims = self.list_owned::<PersistentVolumeClaim>(&selector, "list volumes").await?;
        let mut claims: BTreeMap<_, _> = claims.into_iter().filter_map(with_name).collect();
        // A claim that has lost its label still exists, so it is read by its name.
        let used = self.status().places.values().filter_map(|place| place.volume.clone());
        for name in used.filter(|name| !claims.contains_key(name)).collect::<Vec<_>>() {
            let claim = self.api::<PersistentVolumeClaim>().get_opt(&name).await;
            if let Some(claim) = claim.map_err(PodsError::api_error("read a volume"))? {
                claims.insert(name, claim);
            }
        }

        let (times, now) = (&mut self.times.future, Clock.now());
        for pod in pods.values_mut() {
            super::future_times::date_pod(times, pod, now);
        }
        for claim in claims.values_mut() {
            super::future_times::date_metadata(times, &mut claim.metadata, now);
        }
        let objects = ApiObjects { pods, claims };
        self.cache.objects = serde_json::to_vec(&objects).ok().map(|json| (json.into(), at));
        Ok(objects)
    }

    /// Reads all that one turn needs.
    pub(super) async fn read_raw_observation(&mut self) -> Result<RawObservation, PodsError> {
        let objects = self.read_api_objects().await?;
        self.read_raw_observation_with(objects, None).await
    }

    /// Reads what a turn needs beside the given pods and claims. With `unchanged_pages`, the state
    /// pages are not read again.
    pub(super) async fn read_raw_observation_with(
        &self,
        ApiObjects { pods, claims }: ApiObjects,
        unchanged_pages: Option<&StatePages>,
    ) -> Result<RawObservation, PodsError> {
        let addresses: BTreeMap<NodeName, String> = self
            .status()
            .places
            .iter()
            .filter_map(|(node, place)| Some((node.clone(), pod_address(pods.get(&place.pod)?)?)))
            .collect();
        let pages = match unchanged_pages {
            Some(pages) => pages.clone(),
            None => StatePages::read(&addresses).await,
        };
        let reports = pages.reports();
        let state_pages = Some(pages).filter(|it| it.cover_all_nodes(self.status().places.len()));
        let now = Clock.now();
        let pod_states: BTreeMap<_, _> = self
            .status()
            .places
            .iter()
            .map(|(node, place)| {
                let member = self.member_of(place);
                let pod = pods.get(&place.pod);
                (node.clone(), interpret::pod_state(pod, reports.get(node), member, now))
            })
            .collect();
        let client_urls: BTreeMap<NodeName, String> = addresses
            .iter()
            .filter(|(n, _)| {
                pod_states.get(*n).is_some_and(|s| matches!(s.process, Process::Running { .. }))
            })
            .filter_map(|(n, ip)| {
                let pod = pods.get(&self.status().places.get(n)?.pod)?;
                let has_tls = pod.annotations().contains_key(CLIENT_TLS_ANNOTATION);
                Some((n.clone(), with_scheme(&format!("{ip}:{}", client_port(pod)?), has_tls)))
            })
            .collect();

        let client = self.clients.members.sharing_connections(super::STATUS_TIMEOUT);
        let calls =
            client_urls.iter().map(|(n, url)| async { (n.clone(), client.status(url).await) });
        let (mut statuses, mut refused) = (BTreeMap::new(), BTreeMap::new());
        for (node, answer) in join_all(calls).await {
            match answer {
                Ok(status) => drop(statuses.insert(node, status)),
                Err(e) => drop(authorization_refusal(&e).map(|why| refused.insert(node, why))),
            }
        }
        let founding = self.status().founding.clone();
        let expected = founding.as_ref().map(|f| f.cluster.unwrap_or_else(|| f.cluster_id()));
        let is_of_cluster = |s: &Status| expected.is_none_or(|cluster| s.cluster == cluster);
        let endpoints: Vec<_> = client_urls
            .iter()
            .filter(|(n, _)| {
                statuses.get(*n).is_some_and(|s| is_of_cluster(s) && s.leader.is_some())
            })
            .map(|(_, url)| url.clone())
            .collect();
        let why = refused.values().next();
        let client = &self.clients.members;
        let members =
            read_member_list(client, &endpoints, statuses.len(), why, founding.as_ref()).await;
        let silent = client_urls.keys().filter(|n| {
            !statuses.contains_key(*n) && self.times.history.may_be_starting(n, Clock.steady_now())
        });
        // A node whose state page says that its engine runs, and that answers its peers, is still
        // starting.
        let dwell_exempt = self.nodes_answering_peers(silent, &addresses).await;
        let dwell_exempt = dwell_exempt.into_iter().chain(refused.into_keys()).collect();
        // The time is read after all answers have come, so that the time spent on asking does not
        // count towards a dwell.
        let (now, steady_now) = (Clock.now(), Clock.steady_now());
        let unreachable_volumes = self.find_unreachable_volumes(&reports, &claims).await?;
        Ok(RawObservation {
            now,
            steady_now,
            pods,
            claims,
            unreachable_volumes,
            reports,
            pod_states,
            state_pages,
            client_urls,
            statuses,
            endpoints,
            dwell_exempt,
            members,
        })
    }

    async fn nodes_answering_peers(
        &self,
        silent: impl Iterator<Item = &NodeName>,
        addresses: &BTreeMap<NodeName, String>,
    ) -> Vec<NodeName> {
        let port = super::naming::peer_port(&self.object.spec);
        let calls = silent.filter_map(|node| {
            let has_tls = self.addresses_of(node, self.place(node)?).peer_url.starts_with("https");
            let url = with_scheme(&format!("{}:{port}", addresses.get(node)?), has_tls);
            let client = &self.tls.certificates.peer_client;
            Some(async move {
                let answers = client.version(&url, super::STATUS_TIMEOUT).await.is_ok();
                answers.then(|| node.clone())
            })
        });
        join_all(calls).await.into_iter().flatten().collect()
    }
}

fn with_name<K: ResourceExt>(mut object: K) -> Option<(String, K)> {
    // These are never read, and would take most of the object's memory.
    object.meta_mut().managed_fields = None;
    Some((object.meta().name.clone()?, object))
}

/// The IP address of a pod; `None` once the pod has ended, because another pod may have its address
/// by then.
pub(super) fn pod_address(pod: &Pod) -> Option<String> {
    if interpret::has_ended(pod) {
        return None;
    }
    let ip = pod.status.as_ref()?.pod_ip.clone().filter(|ip| !ip.is_empty())?;
    Some(if ip.contains(':') { format!("[{ip}]") } else { ip })
}

/// The client port of the pod's member. The spec may name another one by now.
pub(super) fn client_port(pod: &Pod) -> Option<i32> {
    let containers = pod.spec.iter().flat_map(|s| &s.containers);
    let ports = containers.flat_map(|c| c.ports.iter().flatten());
    ports.into_iter().find(|p| p.name.as_deref() == Some("client")).map(|p| p.container_port)
}

/// The node that a pod or a claim belongs to.
pub(super) fn node_of<K: ResourceExt>(object: &K) -> Option<NodeName> {
    object.labels().get(NODE_LABEL).cloned().map(NodeName)
}
