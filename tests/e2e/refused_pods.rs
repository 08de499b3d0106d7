//! Pods that the API server would refuse, that fit on no machine, or that a kubelet has ended.

use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::scenario::{Scenario, scenario};
use super::wait::{seconds, until};

/// Waits until the cluster is blocked for this reason and with these words, and its member serves.
async fn is_blocked(it: &Scenario, reason: &str, words: &str) {
    until(words, seconds(90), async || {
        let status = it.status().await;
        let is_told =
            status.blocked.is_some_and(|it| it.reason == reason && it.message.contains(words));
        if is_told && status.ready_replicas == 1 { Ok(()) } else { Err(status.about) }
    })
    .await;
}

#[tokio::test]
async fn the_only_member_is_not_stopped_for_a_refused_pod_and_soon_returns_from_one_without_a_machine()
 {
    scenario("dry-run", async |it| {
        it.apply(json!({"replicas": 1, "resources": {"limits": {"cpu": 1}, "requests": {"cpu": "10m"}}})).await;
        it.settles(1, seconds(120)).await;
        let metadata = json!({"name": "full", "namespace": it.namespace});
        let quota = json!({"metadata": metadata, "spec": {"hard": {"pods": 1, "limits.cpu": 2}}});
        it.bed.apply(quota, "v1", "ResourceQuota").await;
        until("the quota to be used up", seconds(30), async || {
            let quota = json!(it.api::<ResourceQuota>().get("full").await.expect("the quota"));
            if quota["status"]["used"]["pods"] == "1" { Ok(()) } else { Err(quota.to_string()) }
        })
        .await;

        let before = it.pod("c-0").await;
        for (change, words) in [
            (json!({"podTemplate": {"priorityClassName": "absent"}}), "no PriorityClass"),
            (json!({"podTemplate": {"priorityClassName": null, "serviceAccountName": "absent"}}), "service account"),
            (json!({"podTemplate": {"serviceAccountName": null, "volumes": [{"name": "host", "hostPath": {"path": "/tmp"}}]}}), "violates PodSecurity"),
            (json!({"podTemplate": null, "resources": {"limits": {"cpu": 3}}}), "exceeded quota"),
        ] {
            it.patch(change).await;
            is_blocked(it, "PodRefused", words).await;
            let pod = it.pod("c-0").await;
            assert_eq!((pod.uid(), pod.metadata.deletion_timestamp), (before.uid(), None));
        }
        // This fits the quota only without the present pod.
        it.patch(json!({"resources": {"limits": {"cpu": 2}}})).await;
        it.expect_successor(&before).await;
        it.settles(1, seconds(60)).await;

        it.patch(json!({"podTemplate": {"nodeSelector": {"no-such": "machine"}}})).await;
        is_blocked(it, "CanaryFailed", "its pod has no machine").await;
    })
    .await;
}

#[tokio::test]
async fn members_whose_pods_a_kubelet_has_ended_come_back() {
    scenario("ended", async |it| {
        it.apply(json!({"replicas": 3})).await;
        it.settles(3, seconds(120)).await;
        let (pods, members) = (it.pods().await, it.status().await.members);
        // The kubelet ends a pod at its deadline as it does in an eviction or a shutdown.
        let deadline = Patch::Merge(json!({"spec": {"activeDeadlineSeconds": 1}}));
        for pod in &pods {
            it.watch.by_test(pod.uid());
            it.api::<Pod>()
                .patch(&pod.name_any(), &PatchParams::default(), &deadline)
                .await
                .expect("patched");
        }
        for pod in &pods {
            it.expect_successor(pod).await;
        }
        it.settles(3, seconds(60)).await;
        for member in &members {
            it.is_same(member).await;
        }
    })
    .await;
}
