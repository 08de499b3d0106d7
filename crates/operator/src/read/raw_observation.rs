//! Reads all that one turn needs from the API server and from the members in their pods. Only what
//! the reading itself needs is concluded here, such as which pods run; `observation` concludes the
//! rest. Each node reports its state on an HTTP page, its state page.
//!
//! A member or a node that does not answer leaves a gap. A failure of the API server fails the
//! whole observation, because a list of pods that cannot be read does not mean that there are none.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use quorate_client::{ClientError, Status, TimeLimit, observed_releases};
use quorate_cluster::tls::with_scheme;
use quorate_cluster::{CallRefusal, NodeName, Process, RefusalKind, quorum};
use quorate_io::clock::Clock;
use quorate_reconcile::membership::{authorization_refusal, read_member_list};
use serde::{Deserialize, Serialize};

use super::Reader;
use super::machines::{MachineFindings, find_unreachable_volumes};
use super::state_pages::read_state_pages;
use super::traffic::read_traffic;
use crate::cluster::Cluster;
use crate::decide::chores;
use crate::error::PodsError;
use crate::memory::{ClusterTls, Memory};
use crate::names::{CLIENT_TLS_ANNOTATION, peer_port};
use crate::readings::RawObservation;
use crate::readings::future_times::{date_metadata, date_pod};
use crate::readings::interpret::{self, PodState, client_port, pod_address};
use crate::readings::state_pages::StatePages;

/// The pods and the volume claims of a cluster, by name.
#[derive(Debug, Serialize, Deserialize)]
struct ApiObjects {
    pods: BTreeMap<String, Pod>,
    claims: BTreeMap<String, PersistentVolumeClaim>,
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

    let times = &mut memory.times.future;
    let now = Clock.now();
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
    raw.volume_reach.clone_from(&reader.machines.volume_reach);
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
    let pages =
        unchanged_pages.filter(|pages| pages.cover_all_nodes(cluster.status().places.len()));
    let mut raw = ask_members(cluster, memory, reader, objects, pages).await;
    raw.unreachable_volumes.clone_from(&reader.machines.unreachable_volumes);
    raw.volume_reach.clone_from(&reader.machines.volume_reach);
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
        None => read_state_pages(&addresses).await,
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
    let client_urls = client_urls_of_running_nodes(cluster, &addresses, &pods, &pod_states);

    let client = reader.members.sharing_connections(TimeLimit::Answer);
    let calls =
        client_urls.iter().map(|(node, url)| async { (node.clone(), client.status(url).await) });
    let Answers { statuses, refused, unreachable, out_of_sight } =
        sort_answers(cluster, memory, &pods, join_all(calls).await);
    let traffic = read_traffic(&client, &statuses, &client_urls, out_of_sight).await;
    let releases = observed_releases(&statuses, |_| Some(cluster.object.spec.engine()));
    let founding = cluster.status().founding.clone();
    let expected =
        founding.as_ref().map(|founding| founding.cluster.unwrap_or_else(|| founding.cluster_id()));
    let is_of_cluster = |status: &Status| expected.is_none_or(|cluster| status.cluster == cluster);
    let serves = |status: &Status| is_of_cluster(status) && status.leader.is_some();
    let endpoints: Vec<_> = client_urls
        .iter()
        .filter(|(node, _)| statuses.get(*node).is_some_and(serves))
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

    let silent = client_urls.keys().filter(|node| {
        !statuses.contains_key(*node)
            && memory.times.history.may_be_starting(node, Clock.steady_now())
    });
    // A node whose state page says that its engine runs, and that answers its peers, is still
    // starting.
    let dwell_exempt = nodes_answering_peers(cluster, &memory.tls, silent, &addresses).await;
    let dwell_exempt = dwell_exempt.into_iter().chain(refused.into_keys()).collect();

    // The time is read after all answers have come, so that the time spent on asking does not
    // count towards a dwell.
    let now = Clock.now();
    let steady_now = Clock.steady_now();
    RawObservation {
        now,
        steady_now,
        pods,
        claims,
        unreachable_volumes: BTreeSet::new(),
        volume_reach: BTreeMap::new(),
        reports,
        pod_states,
        state_pages,
        client_urls,
        statuses,
        releases,
        endpoints,
        dwell_exempt,
        unreachable,
        traffic,
        members,
    }
}

/// Where the member of each running node is called.
fn client_urls_of_running_nodes(
    cluster: &Cluster,
    addresses: &BTreeMap<NodeName, String>,
    pods: &BTreeMap<String, Pod>,
    pod_states: &BTreeMap<NodeName, PodState>,
) -> BTreeMap<NodeName, String> {
    let client_url = |node: &NodeName, address: &str| {
        if !matches!(pod_states.get(node)?.process, Process::Running { .. }) {
            return None;
        }
        let pod = pods.get(&cluster.status().places.get(node)?.pod)?;
        let has_tls = pod.annotations().contains_key(CLIENT_TLS_ANNOTATION);
        Some(with_scheme(&format!("{address}:{}", client_port(pod)?), has_tls))
    };

    let mut urls = BTreeMap::new();
    for (node, address) in addresses {
        if let Some(url) = client_url(node, address) {
            urls.insert(node.clone(), url);
        }
    }
    urls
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

/// What has come of asking the members for their status.
#[derive(Default)]
struct Answers {
    statuses: BTreeMap<NodeName, Status>,
    refused: BTreeMap<NodeName, CallRefusal>,
    /// The nodes that the operator is cut off from, although their pods are ready.
    unreachable: BTreeSet<NodeName>,
    /// The members that the operator is cut off from, and that the leader is asked about.
    out_of_sight: Vec<(NodeName, quorate_cluster::MemberId)>,
}

fn sort_answers(
    cluster: &Cluster,
    memory: &Memory,
    pods: &BTreeMap<String, Pod>,
    answers: Vec<(NodeName, Result<Status, ClientError>)>,
) -> Answers {
    let mut sorted = Answers::default();
    for (node, answer) in answers {
        // A frozen member accepts connections, so a call that only times out does not count at first.
        let is_cut_off = answer.as_ref().is_err_and(|error| match error {
            ClientError::Timeout { .. } => memory.times.unreachable.contains_key(&node),
            ClientError::Unreachable { .. } | ClientError::Interrupted { .. } => {
                authorization_refusal(error).is_none()
            }
            _ => false,
        });
        if is_cut_off
            && let Some(place) = cluster.status().places.get(&node)
            && let Some(pod) = pods.get(&place.pod)
        {
            if interpret::is_ready(pod) {
                sorted.unreachable.insert(node.clone());
            }
            if let Some(member) = cluster.member_of(place)
                && interpret::was_ready_for_kubelet(pod)
            {
                sorted.out_of_sight.push((node.clone(), member));
            }
        }

        match answer {
            Ok(status) => drop(sorted.statuses.insert(node, status)),
            Err(error) => {
                if let Some(why) = authorization_refusal(&error) {
                    sorted.refused.insert(node, why);
                }
            }
        }
    }
    sorted
}

fn with_name<K: ResourceExt>(mut object: K) -> Option<(String, K)> {
    // These are never read, and would take most of the object's memory.
    object.meta_mut().managed_fields = None;
    Some((object.meta().name.clone()?, object))
}
