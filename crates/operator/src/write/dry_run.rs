//! Asks the API server whether it would admit a member's next pod, before the present one is stopped
//! for it (safety 14). That finds a missing priority class or service account, a limit range, a
//! quota, a policy and a webhook that is down. Only the scheduler knows whether a machine has room.

use futures_util::future::try_join_all;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::ResourceExt;
use quorate_cluster::{NodeName, Observed, Process, Wanted};
use quorate_io::clock::Clock;

use super::Writer;
use super::start::member_config;
use crate::cluster::Cluster;
use crate::decide::chores::NEXT_PODS;
use crate::decide::quota::{fits_quota, pod_usage};
use crate::error::PodsError;
use crate::memory::{DryRun, Memory};
use crate::objects::build::{ObjectBuilder, PodStart};
use crate::readings::RawObservation;
use crate::resource::status::NodePlace;

/// How long the answer to a dry run counts.
const DRY_RUN_VALIDITY_MS: u64 = 5_000;

/// Tries the next pod of each running node that is to be restarted or replaced. Neither a refusal nor a
/// call without an answer ends the turn, because repairs have to go on.
pub(crate) async fn try_next_pods(
    cluster: &Cluster,
    memory: &mut Memory,
    writer: &Writer,
    wanted: &Wanted,
    seen: &Observed,
    raw: &RawObservation,
) {
    let generation = cluster.object.metadata.generation;
    let is_active = seen.members.known().is_some() && !cluster.object.spec.is_paused();
    let tries = seen.nodes.iter().filter_map(|(name, node)| {
        if !is_active {
            return None;
        }
        let place = cluster.status().places.get(name)?;
        let last = memory.dry_runs.get(name).filter(|run| run.generation == generation);

        let requested = seen.record.requests.get(name).and_then(|request| request.member);
        let is_replaced =
            node.data_gone || requested.is_some_and(|member| Some(member) == place.member);
        // All clusters can be queued for an upgrade at once, so each asks when its turn has come.
        let is_restarted = node.outdated
            && (!seen.rollout.is_queued || last.is_some_and(|run| run.refusal.is_some()));
        let is_due =
            matches!(node.process, Process::Running { .. }) && (is_replaced || is_restarted);
        if !is_due {
            return None;
        }

        let present = raw.pods.get(&place.pod)?;
        Some(async move {
            if let Some(last) = last.filter(|run| seen.now.since(run.at) < DRY_RUN_VALIDITY_MS) {
                return Ok((name.clone(), last.clone()));
            }
            let result = try_next_pod(cluster, writer, wanted, seen, name, place, present).await;
            let refusal = match result {
                Err(error) if error.is_unanswered() => return Err(error),
                result => result.err().map(|error| error.with_cause()),
            };
            Ok((name.clone(), DryRun { generation, at: Clock.steady_now(), refusal }))
        })
    });

    let tries: Vec<_> = tries.collect();
    if tries.is_empty() {
        drop(tries);
        memory.failures.forget(NEXT_PODS);
        memory.dry_runs.clear();
    } else if let Some(attempt) = memory.failures.begin(NEXT_PODS) {
        let answers = try_join_all(tries).await;
        memory.dry_runs = memory.failures.finish(attempt, answers).into_iter().flatten().collect();
    }
}

async fn try_next_pod(
    cluster: &Cluster,
    writer: &Writer,
    wanted: &Wanted,
    seen: &Observed,
    node: &NodeName,
    place: &NodePlace,
    present: &Pod,
) -> Result<(), PodsError> {
    let config = ObjectBuilder::of(cluster).pod_config(member_config(cluster, wanted, seen, node));
    let founding = cluster.status().founding.as_ref().map(|founding| founding.id);
    let start = PodStart { founding, member: cluster.member_of(place), ..PodStart::default() };
    let map = ObjectBuilder::of(cluster).config_map(place, &config)?;
    let pod = ObjectBuilder::of(cluster).pod(node, place, &config, &map.name_any(), start)?;

    if !writer.exists::<ConfigMap>(cluster, &map).await? {
        writer.create_in_dry_run(&map, "create a configuration").await?;
    }
    let admitted = writer.create_pod_in_dry_run(cluster, &pod, "create a pod").await;
    let Err(error) = admitted else { return Ok(()) };

    // The present pod counts against a quota until it is stopped.
    let fits = error
        .rejection_message()
        .and_then(|why| fits_quota(why, |resource| pod_usage(present, resource)));
    if fits == Some(true) { Ok(()) } else { Err(error) }
}
