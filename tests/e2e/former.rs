//! A cluster that the last release made, under the operator of this one.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_cluster::tls::TlsMode::{Preferred, Required};
use quorate_cluster::tls::TlsStage;
use serde_json::{Value, json};

use super::bed::variable;
use super::operator;
use super::rolling::image;
use super::scenario::{Scenario, sole_scenario};
use super::tls::reaches;
use super::wait::{seconds, throughout, until};

/// A pod's mode is fixed for its life, so a client without TLS is never turned away if each pod that
/// is ever seen passes this.
fn assert_same_mode_and_requests(pods: &[Pod]) {
    for pod in pods {
        let mode = pod.annotations().get("quorate.dev/client-tls");
        assert_eq!(mode.map(String::as_str), Some("Preferred"), "{}", pod.name_any());
        assert_eq!(json!(pod)["spec"]["containers"][0]["resources"]["requests"]["cpu"], "100m");
    }
}

/// Creates the cluster `closed`, and returns its stage of TLS and its CA.
async fn create_closed(it: &Scenario, spec: Value) -> (TlsStage, Option<String>) {
    it.apply_as("closed", spec).await;
    until("the other cluster", seconds(180), async || it.settled_of("closed", 1).await).await;
    let status = it.object_of("closed").await.and_then(|object| object.status);
    let tls = status.and_then(|status| status.tls).expect("TLS");
    (tls.stage, tls.ca)
}

#[tokio::test]
#[ignore = "needs the image of a former release, which `make upgrade` makes"]
async fn a_cluster_of_the_former_release_is_taken_over_without_a_restart_and_then_upgraded() {
    let former = variable("QUORATE_E2E_FORMER").expect("QUORATE_E2E_FORMER names an image");
    sole_scenario("former", async |it| {
        it.take_away_operator().await;
        operator::run_image(&it.bed, operator::NEXT, &it.namespace, &former, &former).await;
        let closed = create_closed(it, json!({"replicas": 1, "tls": {}})).await;
        it.delete_as("closed").await;
        // The writer speaks plain text from here to the end.
        it.make(json!({"replicas": 3, "tls": {"client": {"mode": "Preferred"}}})).await;
        assert_same_mode_and_requests(&it.pods().await);
        let uids = async || it.pods().await.iter().map(ResourceExt::uid).collect::<BTreeSet<_>>();
        let before = uids().await;

        operator::remove(&it.bed, operator::NEXT).await;
        let image_now = it.bed.image.clone();
        operator::run_image(&it.bed, operator::NEXT, &it.namespace, &image_now, &former).await;
        operator::runs(&it.bed, operator::NEXT).await;
        throughout("every member to go on", seconds(30), async || {
            let now = uids().await;
            if now == before { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
        it.settles(3, seconds(30)).await;
        it.writer().none_failed("another operator").await;

        // The volumes and the CA that the former release has left are taken up again.
        assert_eq!(create_closed(it, json!({"replicas": 1})).await, closed);
        it.delete_as("closed").await;

        let member = it.member(&it.follower().await).await;
        it.delete_volume(member.volume.as_ref().expect("a volume")).await;
        it.replaced(&member).await;
        assert_same_mode_and_requests(&it.pods().await);
        it.writer().none_failed("a member replaced among members of the former release").await;

        // Members of both releases run side by side meanwhile.
        operator::remove(&it.bed, operator::NEXT).await;
        operator::run_image(&it.bed, operator::NEXT, &it.namespace, &image_now, &image_now).await;
        until("all members to run this release", seconds(120), async || {
            let pods = it.pods().await;
            assert_same_mode_and_requests(&pods);
            let images: Vec<_> = pods.iter().map(image).collect();
            let all = images.len() == 3 && images.iter().all(|it| *it == image_now);
            if all { Ok(()) } else { Err(format!("{images:?}")) }
        })
        .await;
        it.settles(3, seconds(60)).await;
        it.writer().none_failed("an upgrade of all members").await;

        // Only the volumes say that this one admits clients without TLS.
        it.writer().pause().await;
        it.delete().await;
        it.apply(json!({"replicas": 3})).await;
        reaches(it, [Required, Preferred], "Settled").await;
        assert_same_mode_and_requests(&it.pods().await);
        assert_eq!(it.status().await.store.expect("a size").quota_mib, 200);
        it.writer().resume().await;
        it.writer().goes_on(50).await;
    })
    .await;
}
