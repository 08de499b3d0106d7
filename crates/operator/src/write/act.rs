//! Carries out one planned step in Kubernetes.
//!
//! Each step is written into the status of the `EtcdCluster` resource before it is carried out. The
//! write contains the resource version that was read, so it fails if somebody else has changed the
//! resource since, and then nothing is done (safety 23).
//!
//! A place is the pod name and the volume of one member.

use k8s_openapi::api::core::v1::Pod;
use quorate_cluster::{MemberId, NodeName, Role};
use quorate_io::clock::Clock;
use quorate_plan::{Step, StopReason};
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::{not_now, record_removal};
use serde_json::json;

use super::Writer;
use super::budget::evict_pod;
use super::founding::stop_founding_node;
use super::start::{found_cluster, start_nodes};
use super::status::record_intent;
use crate::cluster::Cluster;
use crate::decide::TurnPlan;
use crate::error::PodsError;
use crate::memory::Memory;
use crate::names::{MEMBER_ID_ANNOTATION, ROLE_LABEL};
use crate::read::Reader;
use crate::read::checks::{data_loss_risk, refusal_to_stop_founding_node};
use crate::readings::{RawObservation, interpret};
use crate::resource::status::ClusterStatus;
use crate::status::report::build_status;

/// Writes a step into the status, and returns the refusal if the resource has changed.
pub(crate) async fn record_step(
    cluster: &mut Cluster,
    memory: &Memory,
    writer: &mut Writer,
    plan: TurnPlan<'_>,
) -> Result<Option<Outcome>, PodsError> {
    let mut status = build_status(cluster, memory, plan);
    match plan.step {
        // These write the status themselves, once they know the places.
        Step::Found { .. } | Step::Start { .. } | Step::ForgetNode { .. } => return Ok(None),
        Step::AddLearner { node, .. } => {
            if let Some(draft) = cluster.draft_places.get(node) {
                status.places.insert(node.clone(), draft.clone());
            }
        }
        Step::Remove { member, node, why } => {
            let mut record = status.record();
            record_removal(&mut record, node.as_ref(), *member, *why, Clock.steady_now());
            status.set_record(record);
        }
        _ => {}
    }

    let refusal = writer.write_status(cluster, status).await?;
    match (&refusal, plan.step) {
        (None, Step::AddLearner { node, .. }) => drop(cluster.draft_places.remove(node)),
        (None, Step::Remove { node: Some(node), .. }) => {
            label_as_learner(cluster, writer, node, plan.raw).await?;
        }
        _ => {}
    }
    Ok(refusal)
}

/// Founds the cluster, or starts, stops or forgets nodes.
pub(crate) async fn change_nodes(
    cluster: &mut Cluster,
    memory: &mut Memory,
    reader: &mut Reader,
    writer: &mut Writer,
    plan: TurnPlan<'_>,
) -> Result<Outcome, PodsError> {
    match plan.step {
        Step::Found { nodes, founding } => {
            Box::pin(found_cluster(cluster, memory, reader, writer, plan, nodes, *founding)).await
        }
        Step::Start { nodes } => {
            Box::pin(start_nodes(cluster, memory, reader, writer, plan, nodes)).await
        }
        Step::Stop { node, member, why } => {
            Box::pin(stop_node(cluster, memory, reader, writer, plan, node, (*member, *why))).await
        }
        Step::ForgetNode { node, .. } => {
            Box::pin(forget_node(cluster, memory, reader, writer, plan, node)).await
        }
        _ => Ok(Outcome::Done),
    }
}

async fn stop_node(
    cluster: &mut Cluster,
    memory: &mut Memory,
    reader: &mut Reader,
    writer: &mut Writer,
    plan: TurnPlan<'_>,
    node: &NodeName,
    (member, why): (Option<MemberId>, StopReason),
) -> Result<Outcome, PodsError> {
    let seen = plan.seen;
    let Some(place) = cluster.status().places.get(node).cloned() else { return Ok(Outcome::Done) };
    let found = reader.get::<Pod>(&place.pod, "read a pod").await?;
    let Some(pod) = found else {
        return Ok(Outcome::Done);
    };

    let runs = cluster.member_of(&place);
    if let (Some(expected), Some(runs)) = (member, runs)
        && expected != runs
    {
        return Ok(not_now(format!("{node} runs member {runs}, not {expected}")));
    }
    if why == StopReason::FoundingGivenUp
        && let Some(refusal) = refusal_to_stop_founding_node(node, &pod, Clock.now()).await
    {
        return Ok(refusal);
    }

    if pod.metadata.deletion_timestamp.is_some() {
        return Ok(Outcome::Done);
    }
    if why == StopReason::FoundingGivenUp {
        return stop_founding_node(cluster, memory, reader, writer, plan, node, &pod).await;
    }

    let annotations = pod.metadata.annotations.as_ref();
    let has_run =
        annotations.is_some_and(|annotations| annotations.contains_key(MEMBER_ID_ANNOTATION));
    if why == StopReason::Silent
        && place.volume.is_none()
        && has_run
        && seen.members.known().is_none()
    {
        return Ok(not_now(format!("{node} has its data in its pod, which is not deleted")));
    }
    if let Some(refusal) = data_loss_risk(cluster, reader, &place, seen.members.known()).await? {
        return Ok(not_now(refusal));
    }

    // The disruption budget of a cluster with one voter forbids every eviction, so its pod is
    // deleted directly. The interruption was announced before (safety 14).
    let voters = seen
        .members
        .known()
        .map_or(0, |list| list.members.iter().filter(|member| member.role == Role::Voter).count());
    if why != StopReason::Restart || voters == 1 {
        writer.delete_pod(cluster, &pod).await?;
        return Ok(Outcome::Done);
    }
    evict_pod(cluster, memory, reader, writer, node, &place, &pod).await
}

async fn forget_node(
    cluster: &mut Cluster,
    memory: &mut Memory,
    reader: &Reader,
    writer: &mut Writer,
    plan: TurnPlan<'_>,
    node: &NodeName,
) -> Result<Outcome, PodsError> {
    if let Some(place) = cluster.status().places.get(node).cloned() {
        let found = reader.get::<Pod>(&place.pod, "read a pod").await?;
        if let Some(pod) = found {
            writer.delete_pod(cluster, &pod).await?;
            return Ok(not_now(format!("the pod {} is still there", place.pod)));
        }
    }

    let forget = |status: &mut ClusterStatus| {
        status.places.remove(node);
        status.requests.remove(node);
    };
    if let Some(refusal) = record_intent(cluster, memory, writer, plan, forget).await? {
        return Ok(refusal);
    }

    memory.cache.needs_pruning = true;
    Ok(Outcome::Done)
}

/// Labels the pod of a member that is about to be removed as a learner's, so that the
/// disruption budget no longer counts it.
async fn label_as_learner(
    cluster: &Cluster,
    writer: &mut Writer,
    node: &NodeName,
    raw: &RawObservation,
) -> Result<(), PodsError> {
    let pod = cluster.status().places.get(node).and_then(|place| raw.pods.get(&place.pod));
    let Some(pod) = pod else { return Ok(()) };

    let labelled =
        writer.patch_pod_metadata(cluster, pod, json!({"labels": {ROLE_LABEL: "learner"}})).await;
    // The budget counts only pods that are ready, so the repair of any other does not need the label.
    if interpret::is_ready(pod) { labelled } else { Ok(()) }
}
