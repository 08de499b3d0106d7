//! Carries out the steps of a hibernation, which stops all pods and keeps their volumes (safety 51).

use quorate_cluster::NodeName;
use quorate_plan::hibernation::HibernationStep;
use quorate_reconcile::Outcome;
use quorate_reconcile::membership::not_now;

use super::Writer;
use crate::cluster::Cluster;
use crate::error::PodsError;
use crate::memory::availability::Availability;
use crate::memory::problems::Notice;
use crate::memory::{Memory, StateTimes};
use crate::read::Reader;
use crate::read::checks::data_loss_risk;
use crate::readings::RawObservation;
use crate::resource::status::ClusterStatus;
use crate::status::facts::facts;
use crate::status::report::{hibernated_status, refused_status};

pub(crate) async fn hibernate(
    cluster: &mut Cluster,
    memory: &mut Memory,
    reader: &Reader,
    writer: &mut Writer,
    step: &HibernationStep,
    raw: &RawObservation,
) -> Result<Outcome, PodsError> {
    if cluster.status().hibernated {
        // The time without pods is no outage.
        memory.times = StateTimes::default();
    } else {
        memory.backup.is_suspended =
            matches!(step, HibernationStep::StopBackupJob | HibernationStep::Record);
    }

    let refusal = match step {
        HibernationStep::StayAwake | HibernationStep::StopBackupJob => None,
        HibernationStep::AwaitHealth => {
            let message = "the hibernation waits until the cluster is healthy".to_owned();
            memory.problems.notice.get_or_insert(Notice { reason: "HibernationWaits", message });
            None
        }
        HibernationStep::Record | HibernationStep::Wake => {
            let hibernated = *step == HibernationStep::Record;
            if !hibernated {
                memory.times.availability = Availability::Waking;
            }
            let status = ClusterStatus { hibernated, ..cluster.status().clone() };
            writer.write_status(cluster, status).await?
        }
        HibernationStep::StopNodes(nodes) => {
            stop_nodes(cluster, memory, reader, writer, nodes, raw).await?
        }
    };
    Ok(refusal.unwrap_or(Outcome::Done))
}

async fn stop_nodes(
    cluster: &mut Cluster,
    memory: &Memory,
    reader: &Reader,
    writer: &mut Writer,
    nodes: &[NodeName],
    raw: &RawObservation,
) -> Result<Option<Outcome>, PodsError> {
    let status = match cluster.spec_error() {
        // The refused spec may be the one that was meant to wake the cluster up.
        Some(error) if raw.pods.is_empty() => refused_status(cluster, error, raw.now),
        _ => hibernated_status(cluster, &facts(cluster, memory, raw), raw.pods.is_empty(), raw.now),
    };
    if let Some(refusal) = writer.write_status(cluster, status).await? {
        return Ok(Some(refusal));
    }

    // An unchanged status is not written, so nothing has shown yet that the record still stands.
    if !nodes.is_empty() && !reader.is_cluster_object_current(cluster).await? {
        return Ok(Some(not_now("somebody else has changed the cluster's resource meanwhile")));
    }

    for place in nodes.iter().filter_map(|node| cluster.status().places.get(node)) {
        if let Some(pod) = raw.pods.get(&place.pod)
            && data_loss_risk(cluster, reader, place, None).await?.is_none()
        {
            writer.delete_pod(cluster, pod).await?;
        }
    }
    Ok(None)
}
