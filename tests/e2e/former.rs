//! A cluster that the last release made, under the operator of this one.

use std::collections::BTreeSet;

use kube::ResourceExt;
use serde_json::json;

use super::bed::variable;
use super::operator;
use super::rolling::image;
use super::scenario::sole_scenario;
use super::wait::{seconds, throughout};

#[tokio::test]
#[ignore = "needs the image of a former release, which `make upgrade` makes"]
async fn a_cluster_of_the_former_release_is_taken_over_without_a_restart_and_then_upgraded() {
    let former = variable("QUORATE_E2E_FORMER").expect("QUORATE_E2E_FORMER names an image");
    sole_scenario("former", async |it| {
        it.take_away_operator().await;
        operator::run_image(&it.bed, operator::NEXT, &it.namespace, &former, &former).await;
        it.make(json!({"replicas": 3})).await;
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

        let member = it.member(&it.follower().await).await;
        it.delete_volume(member.volume.as_ref().expect("a volume")).await;
        it.replaced(&member).await;
        it.writer().none_failed("a member replaced among members of the former release").await;

        // Members of both releases run side by side meanwhile.
        operator::remove(&it.bed, operator::NEXT).await;
        operator::run_image(&it.bed, operator::NEXT, &it.namespace, &image_now, &image_now).await;
        super::wait::until("all members to run this release", seconds(120), async || {
            let images: Vec<_> = it.pods().await.iter().map(image).collect();
            let all = images.len() == 3 && images.iter().all(|it| *it == image_now);
            if all { Ok(()) } else { Err(format!("{images:?}")) }
        })
        .await;
        it.settles(3, seconds(60)).await;
        it.writer().none_failed("an upgrade of all members").await;
    })
    .await;
}
