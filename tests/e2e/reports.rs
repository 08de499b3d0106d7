//! What happens to a cluster is found where people look: in its logs, its status and its Events.

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::ResourceExt;
use kube::api::{DeleteParams, LogParams, Patch, PatchParams};
use serde_json::json;

use super::bed::upstream_image;
use super::scenario::scenario;
use super::wait::{seconds, until};

#[tokio::test]
async fn a_pod_shows_its_log_and_follows_its_cluster_and_a_lost_ca_is_reported() {
    scenario("reports", async |it| {
        it.apply(json!({"replicas": 1, "tls": {}})).await;
        it.settles(1, seconds(180)).await;
        let (pods, before) = (it.api::<Pod>(), it.pod("c-0").await);
        let name = before.name_any();
        let words = if upstream_image().is_some() { "leader" } else { "the data is read" };
        until("the engine's log", seconds(30), async || {
            let log = pods.logs(&name, &LogParams::default()).await.map_err(|it| it.to_string())?;
            if log.contains(words) { Ok(()) } else { Err(log) }
        })
        .await;

        let orphan = Patch::Merge(json!({"metadata": {"ownerReferences": null}}));
        pods.patch(&name, &PatchParams::default(), &orphan).await.expect("orphaned");
        let team = json!({"team": "a"});
        it.patch(json!({"podTemplate": {"labels": team, "annotations": team}})).await;
        until("the pod to get its metadata", seconds(30), async || {
            let pod = it.pod("c-0").await;
            assert_eq!(pod.uid(), before.uid(), "the pod is not restarted");
            let is_complete = pod.owner_references() == before.owner_references()
                && [pod.labels(), pod.annotations()].iter().all(|it| it.contains_key("team"));
            if is_complete { Ok(()) } else { Err(format!("{:?}", pod.metadata)) }
        })
        .await;

        it.api::<Secret>().delete("c-ca", &DeleteParams::default()).await.expect("deleted");
        // Any change of the spec has the Secrets read at once, instead of within a minute.
        it.patch(json!({"remediation": {"keepAside": 2}})).await;
        it.expect_event("NewCa", "c-client").await;
    })
    .await;
}
