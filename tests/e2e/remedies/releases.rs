//! A cluster whose operator has skipped a release.

use kube::ResourceExt;
use serde_json::json;

use super::desk::Desk;
use super::{PATIENCE, create_cluster};
use crate::bed::variable;
use crate::operator::{self, NEXT};
use crate::rolling::image;
use crate::scenario::{Scenario, sole_scenario};
use crate::wait::until;

/// Replaces the operator, and the image that it gives its members.
async fn install(scenario: &Scenario, release: &str) {
    operator::remove(&scenario.bed, NEXT).await;
    operator::run_image(&scenario.bed, NEXT, &scenario.namespace, release, release).await;
}

async fn wait_until_member_runs(scenario: &Scenario, release: &str) {
    until(release, PATIENCE, async || {
        let images: Vec<_> = scenario.pods().await.iter().map(image).collect();
        if images == [release] { scenario.settled(1).await } else { Err(format!("{images:?}")) }
    })
    .await;
}

/// Asserts the defaults of a cluster that a release before 0.5 has bootstrapped.
async fn assert_former_defaults(scenario: &Scenario) {
    for pod in scenario.pods().await {
        let mode = pod.annotations().get("quorate.dev/client-tls");
        assert_eq!(mode.map(String::as_str), Some("Preferred"), "{}", pod.name_any());
        assert!(json!(pod)["spec"]["containers"][0]["resources"]["requests"].is_null());
    }

    let (store, _) = until("the size of the store", PATIENCE, async || {
        scenario.status().await.store.ok_or_else(|| "the status has none".to_owned())
    })
    .await;
    assert_eq!(store.quota_mib, 2048);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the images of two former releases, which `make upgrade` makes"]
async fn a_too_old_release_is_upgraded_through_the_next_one() {
    let too_old = variable("QUORATE_E2E_TOO_OLD").expect("QUORATE_E2E_TOO_OLD names an image");
    let former = variable("QUORATE_E2E_FORMER").expect("QUORATE_E2E_FORMER names an image");

    sole_scenario("remedy-release", async |scenario| {
        scenario.take_away_operator().await;
        install(scenario, &too_old).await;
        create_cluster(scenario, json!({"replicas": 1})).await;

        install(scenario, &scenario.bed.image).await;
        Desk::of(scenario).act_as_told("ReleaseTooOld", async |_, _| {
            install(scenario, &former).await;
            wait_until_member_runs(scenario, &former).await;
            install(scenario, &scenario.bed.image).await;
            wait_until_member_runs(scenario, &scenario.bed.image).await;
        });
        assert_former_defaults(scenario).await;

        // The volumes alone keep them too.
        scenario.delete().await;
        create_cluster(scenario, json!({"replicas": 1})).await;
        assert_former_defaults(scenario).await;
    })
    .await;
}
