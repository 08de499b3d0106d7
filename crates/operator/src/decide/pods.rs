//! Decides whether the pod of a node is outdated, and whether it has to make way for a new one when the
//! node is to be started.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::render::{self, NodeConfig};
use quorate_cluster::{NodeName, Timestamp, Wanted};

use super::founding::is_claim_outdated;
use super::other_operator::is_from_other_operator;
use crate::cluster::Cluster;
use crate::memory::OtherOperatorCheck;
use crate::names::{DIGEST_ANNOTATION, MEMBER_ID_ANNOTATION, RESTARTED_AT_ANNOTATION};
use crate::objects::build::{ObjectBuilder, PodStart};
use crate::readings::{RawObservation, interpret};
use crate::resource::status::NodePlace;

/// If a container ended longer ago than this and does not run, its pod is deleted and created
/// again. Until then, the kubelet restarts it, with pauses that grow each time.
const MAX_BACKOFF_MS: u64 = 10_000;
/// The same for a pod that has its data in itself, which is deleted with the pod. By then the
/// kubelet has restarted the container several times.
const MAX_BACKOFF_WITH_DATA_MS: u64 = 60_000;
/// A pod that has ended is created again only at this age, because a kubelet that rejects it would
/// reject the next one at once too.
const MIN_ENDED_POD_AGE_MS: u64 = 5_000;

/// Whether a pod differs from the one that would be created now.
pub(crate) fn is_pod_outdated(
    cluster: &Cluster,
    wanted: &Wanted,
    name: &NodeName,
    place: &NodePlace,
    raw: &RawObservation,
) -> bool {
    let Some(pod) = raw.pods.get(&place.pod) else { return false };
    if !wanted.nodes.contains_key(name) {
        return false;
    }

    let builder = ObjectBuilder::of(cluster);
    let config = builder.pod_config(render::node_config(wanted, &[], name, ""));
    if pod.annotations().get(DIGEST_ANNOTATION) != Some(&builder.pod_digest(&config)) {
        return true;
    }

    let restarted_at = pod.annotations().get(RESTARTED_AT_ANNOTATION);
    if wanted.rollout.asks_for_restart(restarted_at.map(String::as_str)) {
        return true;
    }

    let founding = cluster.status().founding.as_ref();
    let is_founded = founding.is_some_and(|founding| founding.cluster.is_some());
    !is_founded && is_claim_outdated(cluster, place, raw)
}

/// Whether a pod has to be deleted, because it would not run what is wanted now. A pod that the kubelet
/// restarts by itself stays. A pod that has its data in itself is deleted only while a quorum answers
/// without it, and only if its configuration has changed or its container keeps failing.
pub(crate) fn is_pod_obsolete(
    cluster: &Cluster,
    operator_check: &OtherOperatorCheck,
    pod: &Pod,
    place: &NodePlace,
    (config, start): (&NodeConfig, PodStart),
    has_quorum: bool,
    now: Timestamp,
) -> bool {
    // No container of such a pod is ever restarted, and its `emptyDir` is gone.
    if interpret::has_ended(pod) {
        return interpret::age_ms(pod, now) >= MIN_ENDED_POD_AGE_MS;
    }
    if interpret::is_container_running(pod)
        || is_from_other_operator(cluster, operator_check, pod, now)
    {
        return false;
    }

    let annotation =
        |key| pod.metadata.annotations.as_ref().and_then(|annotations| annotations.get(key));
    let restarted_at = annotation(RESTARTED_AT_ANNOTATION).map(String::as_str);
    let is_outdated = annotation(DIGEST_ANNOTATION)
        != Some(&ObjectBuilder::of(cluster).pod_digest(config))
        || cluster.object.spec.rollout_policy().asks_for_restart(restarted_at);

    let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
    let args = containers.flat_map(|container| container.args.iter().flatten());
    let arguments: Vec<_> = args.cloned().collect();

    // A restarted container learns from this annotation which member has run in its pod
    // (`QUORATE_HAS_RUN`).
    let has_run = annotation(MEMBER_ID_ANNOTATION).is_some();
    let expected =
        start.member.filter(|id| annotation(MEMBER_ID_ANNOTATION) != Some(&id.to_string()));
    let expected = expected.map(|id| format!("--expect-member={id}"));
    let replaces = start.replaces.map(|id| format!("--replaces={id}"));
    let has_expected_arguments =
        [expected, replaces].into_iter().flatten().all(|arg| arguments.contains(&arg));

    let holds_data = place.volume.is_none() && has_run;
    if holds_data && !has_quorum {
        return false;
    }

    let pod_state = interpret::pod_state(Some(pod), None, None, now);
    let max_backoff = if holds_data { MAX_BACKOFF_WITH_DATA_MS } else { MAX_BACKOFF_MS };
    let is_backoff_too_long = pod_state.ended_at.is_some_and(|at| now.since(at) > max_backoff);
    is_outdated || !has_expected_arguments && !holds_data || is_backoff_too_long
}
