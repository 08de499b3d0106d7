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
use quorate_client::{ClientError, Status, TimeLimit};
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{
    CallRefusal, MemberList, NodeName, NodeReport, Process, ReadResult, RefusalKind, Timestamp,
    quorum,
};
use quorate_io::clock::Clock;
use quorate_reconcile::membership::{authorization_refusal, read_member_list};
use serde::{Deserialize, Serialize};

use super::Reader;
use super::future_times::{date_metadata, date_pod};
use super::interpret::{self, PodState};
use super::machines::{MachineFindings, find_unreachable_volumes};
use super::peer_view::{Traffic, read_traffic};
use super::state_pages::StatePages;
use crate::cluster::Cluster;
use crate::decide::chores;
use crate::error::PodsError;
use crate::memory::{ClusterTls, Memory};
use crate::objects::naming::{CLIENT_TLS_ANNOTATION, NODE_LABEL, peer_port};
use crate::status::NodePlace;

/// The pods and the volume claims of a cluster, by name.
#[derive(Debug, Serialize, Deserialize)]
struct ApiObjects {
    pods: BTreeMap<String, Pod>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
}

/// All that was read in one turn, with the few conclusions that the reading itself needs.
#[derive(Debug)]
pub(crate) struct RawObservation {
    /// The wall clock, by which Kubernetes dates its objects.
    pub(crate) now: Timestamp,
    /// The steady clock, for measuring how long a state lasts: setting the wall clock must neither
    /// end a dwell nor prolong it.
    pub(crate) steady_now: Timestamp,
    /// The pods of the cluster, by name.
    pub(crate) pods: BTreeMap<String, Pod>,
    /// The volume claims of the cluster, by name.
    pub(crate) claims: BTreeMap<String, PersistentVolumeClaim>,
    /// Claims whose volumes are on machines that no longer exist.
    pub(crate) unreachable_volumes: BTreeSet<String>,
    /// The state pages of the nodes that answered.
    pub(crate) reports: BTreeMap<NodeName, NodeReport>,
    /// What the pod of each node tells.
    pub(crate) pod_states: BTreeMap<NodeName, PodState>,
    /// The state pages on which a change can be waited for; `None` if there are none.
    pub(crate) state_pages: Option<StatePages>,
    /// The client URLs of the nodes that run.
    pub(crate) client_urls: BTreeMap<NodeName, String>,
    /// The Status answers of the members that answered.
    pub(crate) statuses: BTreeMap<NodeName, Status>,
    /// The client URLs of the members that follow a leader. They can read and change the member
    /// list.
    pub(crate) endpoints: Vec<String>,
    /// Nodes that do not answer their clients for a known reason other than a fault. Their
    /// unhealthy time starts over.
    pub(crate) dwell_exempt: BTreeSet<NodeName>,
    /// The nodes whose pods are ready, and to whose members no connection can be made from here.
    pub(crate) unreachable: BTreeSet<NodeName>,
    /// What the leader has received from such members, also if their kubelets have fallen silent since.
    pub(crate) traffic: BTreeMap<NodeName, Traffic>,
    /// The member list, if a quorum confirmed it.
    pub(crate) members: ReadResult<MemberList>,
}

impl RawObservation {
    /// A volume claim, unless its volume is lost or on a machine that no longer exists.
    pub(crate) fn usable_claim(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        let claim = self.claims.get(name)?;
        (!interpret::is_volume_lost(claim) && !self.unreachable_volumes.contains(name))
            .then_some(claim)
    }
}

/// Reads the pods and the claims of the cluster from the API server.
async fn read_api_objects(
    cluster: &Cluster,
    memory: &mut Memory,
    reader: &Reader,
) -> Result<ApiObjects, PodsError> {
    let selector = cluster.names.label_selector();
    let pods = reader.list_owned::<Pod>(cluster, &selector, "list pods").await?;
    let mut pods: BTreeMap<_, _> = pods.into_iter().filter_map(with_name).collect();
    let claims =
        reader.list_owned::<PersistentVolumeClaim>(cluster, &selector, "list volumes").await?;
    let mut claims: BTreeMap<_, _> = claims.into_iter().filter_map(with_name).collect();
    // A claim that has lost its label still exists, so it is read by its name.
    let used = cluster.status().places.values().filter_map(|place| place.volume.clone());
    for name in used.filter(|name| !claims.contains_key(name)).collect::<Vec<_>>() {
        if let Some(claim) = reader.get(&name, "read a volume").await? {
            claims.insert(name, claim);
        }
    }

    let (times, now) = (&mut memory.times.future, Clock.now());
    for pod in pods.values_mut() {
        date_pod(times, pod, now);
    }
    for claim in claims.values_mut() {
        date_metadata(times, &mut claim.metadata, now);
    }
    Ok(ApiObjects { pods, claims })
}

/// Reads all that one turn needs.
pub(crate) async fn read_raw_observation(
    cluster: &Cluster,
    memory: &mut Memory,
    reader: &mut Reader,
) -> Result<RawObservation, PodsError> {
    let objects = read_api_objects(cluster, memory, reader).await?;
    let json = serde_json::to_vec(&objects).ok();
    let mut raw = ask_members(cluster, memory, reader, objects, None).await;
    // Without the machines, no volume counts as lost, and its member is replaced only after the delay.
    reader.machines = MachineFindings::default();
    if let Some(attempt) = memory.failures.begin(chores::MACHINES) {
        let found = find_unreachable_volumes(cluster, reader, &raw.reports, &raw.claims).await;
        reader.machines = memory.failures.finish(attempt, found).unwrap_or_default();
    }
    reader.objects = json.map(Into::into);
    raw.unreachable_volumes.clone_from(&reader.machines.unreachable_volumes);
    Ok(raw)
}

/// Asks the members again, and takes the rest from the last [`read_raw_observation`]. With
/// `unchanged_pages` of all nodes, the state pages are not read again.
pub(crate) async fn reuse_raw_observation(
    cluster: &Cluster,
    memory: &Memory,
    reader: &Reader,
    unchanged_pages: Option<&StatePages>,
) -> Option<RawObservation> {
    let objects = serde_json::from_slice(reader.objects.as_ref()?).ok()?;
    let pages = unchanged_pages.filter(|it| it.cover_all_nodes(cluster.status().places.len()));
    let mut raw = ask_members(cluster, memory, reader, objects, pages).await;
    raw.unreachable_volumes.clone_from(&reader.machines.unreachable_volumes);
    Some(raw)
}

/// Asks the nodes and members in these pods. It leaves the machines to the caller.
async fn ask_members(
    cluster: &Cluster,
    memory: &Memory,
    reader: &Reader,
    ApiObjects { pods, claims }: ApiObjects,
    unchanged_pages: Option<&StatePages>,
) -> RawObservation {
    let addresses: BTreeMap<NodeName, String> = cluster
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
    let state_pages = pages.into_watchable();
    let now = Clock.now();
    let pod_states: BTreeMap<_, _> = cluster
        .status()
        .places
        .iter()
        .map(|(node, place)| {
            let member = cluster.member_of(place);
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
            let pod = pods.get(&cluster.status().places.get(n)?.pod)?;
            let has_tls = pod.annotations().contains_key(CLIENT_TLS_ANNOTATION);
            Some((n.clone(), with_scheme(&format!("{ip}:{}", client_port(pod)?), has_tls)))
        })
        .collect();

    let client = reader.members.sharing_connections(TimeLimit::Answer);
    let calls = client_urls.iter().map(|(n, url)| async { (n.clone(), client.status(url).await) });
    let (mut statuses, mut refused) = (BTreeMap::new(), BTreeMap::new());
    let (mut unreachable, mut out_of_sight) = (BTreeSet::new(), Vec::new());
    for (node, answer) in join_all(calls).await {
        // A frozen member accepts connections, so a call that only times out does not count at first.
        let is_cut_off = answer.as_ref().is_err_and(|error| match error {
            ClientError::Timeout { .. } => memory.times.unreachable.contains_key(&node),
            ClientError::Unreachable { .. } | ClientError::Interrupted { .. } => {
                authorization_refusal(error).is_none()
            }
            _ => false,
        });
        let place = cluster.status().places.get(&node).filter(|_| is_cut_off);
        if let Some((place, pod)) = place.and_then(|it| Some((it, pods.get(&it.pod)?))) {
            unreachable.extend(interpret::is_ready(pod).then(|| node.clone()));
            let member = cluster.member_of(place).filter(|_| interpret::was_ready_for_kubelet(pod));
            out_of_sight.extend(member.map(|it| (node.clone(), it)));
        }
        match answer {
            Ok(status) => drop(statuses.insert(node, status)),
            Err(e) => drop(authorization_refusal(&e).map(|why| refused.insert(node, why))),
        }
    }
    let traffic = read_traffic(&client, &statuses, &client_urls, out_of_sight).await;
    let founding = cluster.status().founding.clone();
    let expected = founding.as_ref().map(|f| f.cluster.unwrap_or_else(|| f.cluster_id()));
    let is_of_cluster = |s: &Status| expected.is_none_or(|cluster| s.cluster == cluster);
    let endpoints: Vec<_> = client_urls
        .iter()
        .filter(|(n, _)| statuses.get(*n).is_some_and(|s| is_of_cluster(s) && s.leader.is_some()))
        .map(|(_, url)| url.clone())
        .collect();
    let out_of_reach = (unreachable.len() >= quorum(cluster.status().voting_members as usize))
        .then(|| CallRefusal {
            kind: RefusalKind::Unreachable,
            answer: "the operator cannot connect to them, although their pods are ready".to_owned(),
        });
    let why = refused.values().next().or(out_of_reach.as_ref());
    let client = &reader.members;
    let members =
        read_member_list(client, &endpoints, statuses.len(), why, founding.as_ref()).await;
    let silent = client_urls.keys().filter(|n| {
        !statuses.contains_key(*n) && memory.times.history.may_be_starting(n, Clock.steady_now())
    });
    // A node whose state page says that its engine runs, and that answers its peers, is still
    // starting.
    let dwell_exempt = nodes_answering_peers(cluster, &memory.tls, silent, &addresses).await;
    let dwell_exempt = dwell_exempt.into_iter().chain(refused.into_keys()).collect();
    // The time is read after all answers have come, so that the time spent on asking does not
    // count towards a dwell.
    let (now, steady_now) = (Clock.now(), Clock.steady_now());
    RawObservation {
        now,
        steady_now,
        pods,
        claims,
        unreachable_volumes: BTreeSet::new(),
        reports,
        pod_states,
        state_pages,
        client_urls,
        statuses,
        endpoints,
        dwell_exempt,
        unreachable,
        traffic,
        members,
    }
}

async fn nodes_answering_peers(
    cluster: &Cluster,
    tls: &ClusterTls,
    silent: impl Iterator<Item = &NodeName>,
    addresses: &BTreeMap<NodeName, String>,
) -> Vec<NodeName> {
    let port = peer_port(&cluster.object.spec);
    let calls = silent.filter_map(|node| {
        let has_tls =
            cluster.addresses_of(node, cluster.place(node)?).peer_url.starts_with("https");
        let url = with_scheme(&format!("{}:{port}", addresses.get(node)?), has_tls);
        let client = &tls.certificates.peer_client;
        Some(async move {
            let answers = client.version(&url, TimeLimit::Answer).await.is_ok();
            answers.then(|| node.clone())
        })
    });
    join_all(calls).await.into_iter().flatten().collect()
}

fn with_name<K: ResourceExt>(mut object: K) -> Option<(String, K)> {
    // These are never read, and would take most of the object's memory.
    object.meta_mut().managed_fields = None;
    Some((object.meta().name.clone()?, object))
}

/// The IP address of a pod; `None` once the pod has ended, because another pod may have its address
/// by then.
pub(crate) fn pod_address(pod: &Pod) -> Option<String> {
    if interpret::has_ended(pod) {
        return None;
    }
    let ip = pod.status.as_ref()?.pod_ip.clone().filter(|ip| !ip.is_empty())?;
    Some(if ip.contains(':') { format!("[{ip}]") } else { ip })
}

/// The client port of the pod's member. The spec may name another one by now.
pub(crate) fn client_port(pod: &Pod) -> Option<i32> {
    let containers = pod.spec.iter().flat_map(|s| &s.containers);
    let ports = containers.flat_map(|c| c.ports.iter().flatten());
    ports.into_iter().find(|p| p.name.as_deref() == Some("client")).map(|p| p.container_port)
}

/// The node that a pod or a claim belongs to.
pub(crate) fn node_of<K: ResourceExt>(object: &K) -> Option<NodeName> {
    object.labels().get(NODE_LABEL).cloned().map(NodeName)
}

/// Whether the member that this place was made for has been removed from the cluster.
pub(crate) fn is_member_removed(
    cluster: &Cluster,
    place: &NodePlace,
    raw: &RawObservation,
) -> bool {
    let Some(list) = raw.members.known() else { return false };
    // The member has to be known. The peer URL alone is not enough, because it may have changed
    // with the spec.
    let Some(member) = cluster.member_of(place) else { return false };
    let url = cluster.names.member_addresses(&cluster.object.spec, &place.pod).peer_url;
    let is_here = |it: &String| with_scheme(it, false) == url;
    place.started && list.members.iter().all(|m| m.id != member && !m.peer_urls.iter().any(is_here))
}

/// Whether the volume of a place is on a machine that no longer exists.
pub(crate) fn is_volume_unreachable(place: &NodePlace, raw: &RawObservation) -> bool {
    place.volume.as_ref().is_some_and(|volume| raw.unreachable_volumes.contains(volume))
}

/// Whether somebody has deleted the claim that a node uses. Kubernetes removes it together with the
/// node's pod.
pub(crate) fn is_volume_being_deleted(place: &NodePlace, raw: &RawObservation) -> bool {
    let claim = place.volume.as_ref().and_then(|volume| raw.claims.get(volume));
    claim.is_some_and(|claim| interpret::volume_deleted_at(claim).is_some())
}
