//! Specs that cannot be followed, or that hold the operator back.

use serde_json::json;

use super::desk::Desk;
use super::{PATIENCE, create_cluster};
use crate::bed::skips_on_etcd;
use crate::scenario::scenario;
use crate::volumes::set_quota;

#[tokio::test(flavor = "multi_thread")]
async fn a_spec_that_kubernetes_refuses_is_corrected() {
    scenario("remedy-refused", async |scenario| {
        let desk = Desk::of(scenario);

        set_quota(scenario, json!({"requests.cpu": "1"})).await;
        scenario.apply(json!({"replicas": 1, "resources": {"requests": {"cpu": "1500m"}}})).await;
        desk.edit_spec("Refused", "s/1500m/50m/");
        scenario.settles(1, PATIENCE).await;

        scenario.patch(json!({"podTemplate": {"priorityClassName": "absent"}})).await;
        desk.edit_spec("PodRefused", "/priorityClassName/d");
        scenario.settles(1, PATIENCE).await;

        scenario.patch(json!({"paused": true})).await;
        desk.run_remedy("Paused");
        scenario.settles(1, PATIENCE).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_with_which_the_member_does_not_run_is_taken_back() {
    // With an upstream etcd, `spec.image` is not Quorate's, so a wrong one leads to other problems.
    if skips_on_etcd() {
        return;
    }

    scenario("remedy-changes", async |scenario| {
        let desk = Desk::of(scenario);
        create_cluster(scenario, json!({"replicas": 1})).await;

        scenario.patch(json!({"podTemplate": {"nodeSelector": {"no-such": "machine"}}})).await;
        desk.wait_for("CanaryFailed", "was rolled back");
        desk.edit_spec("CanaryFailed", "/no-such/d");
        scenario.settles(1, PATIENCE).await;

        // The only member is not rolled back from an image that may have changed its data.
        scenario.patch(json!({"image": scenario.bed.writer})).await;
        desk.edit_spec("ChangeFailed", "/^  image:/d");
        scenario.settles(1, PATIENCE).await;

        // A resource that is created again knows no former image to go back to.
        scenario.delete().await;
        let never_pulled = json!({"imagePullPolicy": "Never"});
        let misspelt =
            json!({"replicas": 1, "image": "quorate:misspelt", "podTemplate": never_pulled});
        scenario.apply(misspelt).await;
        desk.edit_spec("StartRefused", "/misspelt/d");
        scenario.settles(1, PATIENCE).await;
    })
    .await;
}
