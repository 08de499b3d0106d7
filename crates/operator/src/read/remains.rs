//! Reads what is left of the members of a cluster that has lost its quorum (safety 40).

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::peer;
use quorate_cluster::{ClusterId, Disk, NodeLog, NodeName, ObservedNode, Process};
use quorate_plan::Step;
use quorate_plan::recovery::NodeRemains;

use crate::cluster::Cluster;
use crate::decide::TurnPlan;
use crate::memory::Outage;
use crate::names::STATE_PORT;
use crate::readings::RawObservation;
use crate::readings::interpret::pod_address;
use crate::resource::status::NodePlace;

/// How long no quorum has to answer before the logs are read, and how often that is repeated.
const OUTAGE_MS: u64 = 10_000;
/// How long a node may take to read its log. The turn waits for it.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn read_remains_if_due(
    cluster: &Cluster,
    outage: &mut Outage,
    plan: TurnPlan<'_>,
    is_requested: bool,
) {
    let TurnPlan { seen, raw, .. } = plan;
    let has_quorum = seen.members.known().is_some();
    let id = if has_quorum { None } else { cluster.status().cluster_id };
    let Some(id) = id else {
        *outage = Outage::default();
        return;
    };

    let since = seen.now.since(*outage.read_at.get_or_insert(seen.now));
    // The status of a blocked cluster names the command, which needs what is read here.
    let is_blocked = matches!(plan.step, Step::Blocked { .. });
    let empty_nodes = seen
        .nodes
        .iter()
        .filter(|(_, node)| node.process == Process::Stopped && node.disk == Disk::Empty);
    let empty_nodes: Vec<_> = empty_nodes.map(|(name, _)| name.clone()).collect();
    // Otherwise that command would ask a person to give up data that the status calls gone.
    let is_outdated = is_requested || empty_nodes != outage.empty_nodes;
    let is_needed = if outage.remains.is_empty() { is_blocked } else { is_outdated };
    if since < OUTAGE_MS && !is_needed {
        return;
    }

    let places = cluster.status().places.iter().filter(|(_, place)| place.started);
    let nodes = places.filter_map(|(name, place)| {
        Some(read_remains(name, place, seen.nodes.get(name)?, id, raw))
    });
    *outage = Outage { remains: join_all(nodes).await, read_at: Some(seen.now), empty_nodes };
}

async fn read_remains(
    name: &NodeName,
    place: &NodePlace,
    node: &ObservedNode,
    cluster: ClusterId,
    raw: &RawObservation,
) -> NodeRemains {
    let is_running = matches!(node.process, Process::Running { .. });
    let claim = place.volume.clone().filter(|volume| raw.usable_claim(volume).is_some());
    let claim = match claim {
        Some(claim) if !node.data_gone => claim,
        _ if is_running => return NodeRemains::only_in_process(name.clone()),
        _ if may_have_data_in_pod(place, node, raw) => {
            return NodeRemains::only_in_pod(name.clone());
        }
        _ => return NodeRemains::of(name.clone(), &NodeLog::Missing, cluster, String::new()),
    };

    let address = raw.pods.get(&place.pod).and_then(pod_address);
    let log = match address {
        Some(address) if raw.reports.contains_key(name) => {
            let url = format!("http://{address}:{STATE_PORT}/log");
            let answer = peer::http_get(&url, LOG_TIMEOUT).await.ok();
            let log = answer.and_then(|answer| serde_json::from_slice(&answer.body).ok());
            log.unwrap_or_else(|| NodeLog::Unknown("it has not said where its log ends".to_owned()))
        }
        _ if node.process == Process::Stopped && node.disk == Disk::Empty => NodeLog::Missing,
        _ => NodeLog::Unknown("its pod does not answer".to_owned()),
    };
    NodeRemains::of(name.clone(), &log, cluster, claim).with_exit_of(node)
}

/// Whether a node whose member does not run may have data that is deleted with its pod: in an
/// `emptyDir`, or on a volume whose deletion waits for the pod.
fn may_have_data_in_pod(place: &NodePlace, node: &ObservedNode, raw: &RawObservation) -> bool {
    let pod = raw.pods.get(&place.pod).filter(|pod| pod.metadata.deletion_timestamp.is_none());
    let is_bound_to_pod = place.volume.as_ref().is_none_or(|volume| {
        raw.claims.get(volume).is_some_and(|claim| claim.metadata.deletion_timestamp.is_some())
    });
    pod.and_then(pod_address).is_some()
        && is_bound_to_pod
        && node.disk != Disk::Empty
        && !node.data_gone
}
