//! A cluster beside objects of others that have its names, and beside its own restored objects.

use k8s_openapi::api::core::v1::{ConfigMap, Service};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::scenario::{Scenario, scenario};
use super::wait::{seconds, until};

/// Creates an object of an application. Its API version, kind and name are given together.
async fn create(it: &Scenario, [version, kind, name]: [&str; 3], mut object: Value) {
    object["metadata"]["name"] = json!(name);
    object["metadata"]["namespace"] = json!(it.namespace);
    it.bed.apply(object, version, kind).await;
}

async fn read(it: &Scenario, [version, kind, name]: [&str; 3]) -> Value {
    let object = it.bed.api(version, kind, Some(&it.namespace)).get(name).await.expect(name);
    json!([object.uid(), object.labels(), object.owner_references(), object.data["spec"]])
}

#[tokio::test]
async fn objects_of_others_are_reported_and_left_alone_and_stop_no_repair() {
    const PEERS: [&str; 3] = ["v1", "Service", "c-peers"];
    const OTHERS: [[&str; 3]; 4] = [
        ["v1", "Service", "c-client"],
        ["policy/v1", "PodDisruptionBudget", "c"],
        ["networking.k8s.io/v1", "NetworkPolicy", "c-members"],
        ["v1", "ConfigMap", "c-notes"],
    ];
    scenario("neighbours", async |it| {
        let service = json!({"spec": {"selector": {"app": "shop"}, "ports": [{"port": 2379}]}});
        let selector = json!({"matchLabels": {"app": "shop"}});
        let objects = [
            service.clone(),
            json!({"spec": {"selector": selector, "minAvailable": 2}}),
            json!({"spec": {"podSelector": selector}}),
            json!({"metadata": {"labels": {"quorate.dev/cluster": "c"}}}),
        ];
        let mut before = Vec::new();
        for (name, object) in OTHERS.into_iter().zip(objects) {
            create(it, name, object).await;
            before.push(read(it, name).await);
        }
        create(it, PEERS, service).await;

        it.apply(json!({"replicas": 3, "networkPolicy": {}})).await;
        for taken in ["Service c-peers", "Service c-client", "Budget c,", "Policy c-members"] {
            it.expect_event("NameTaken", taken).await;
        }
        assert!(it.pods().await.is_empty(), "members without host names are not started");
        it.api::<Service>().delete("c-peers", &DeleteParams::default()).await.expect("deleted");
        until("three voters, and the conflict", seconds(120), async || {
            let status = it.status().await;
            let is_told = status.blocked.is_some_and(|it| it.reason == "NameTaken");
            let is_founded = status.ready_replicas == 3 && status.operation.is_none();
            if is_told && is_founded && status.endpoints.is_empty() {
                Ok(())
            } else {
                Err(status.about)
            }
        })
        .await;
        let pod = it.pod(&it.follower().await).await;
        it.delete_pod(&pod).await;
        it.expect_successor(&pod).await;

        let off = json!({"enabled": false});
        it.patch(json!({"networkPolicy": off, "podDisruptionBudget": off})).await;
        assert_eq!(read(it, OTHERS[0]).await, before[0]);
        it.api::<Service>().delete("c-client", &DeleteParams::default()).await.expect("deleted");
        it.settles(3, seconds(60)).await;
        for (name, before) in OTHERS.into_iter().zip(before).skip(1) {
            assert_eq!(read(it, name).await, before, "{name:?}");
        }

        // A restore leaves the uid of the former resource. The second owner keeps the garbage
        // collector from deleting the Service at once.
        let service = it.api::<Service>().get("c-client").await.expect("the Service");
        let notes = it.api::<ConfigMap>().get("c-notes").await.expect("the ConfigMap");
        let mut former = json!(service.owner_references()[0]);
        former["uid"] = json!("00000000-0000-0000-0000-000000000000");
        let other =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "c-notes", "uid": notes.uid()});
        let restored = Patch::Merge(json!({"metadata": {"ownerReferences": [former, other]}}));
        it.api::<Service>()
            .patch("c-client", &PatchParams::default(), &restored)
            .await
            .expect("patched");
        it.patch(json!({"podDisruptionBudget": {"enabled": false}, "deletionPolicy": "Retain"}))
            .await;
        it.settles(3, seconds(60)).await;
        let adopted = it.api::<Service>().get("c-client").await.expect("the Service");
        assert!(adopted.owner_references().contains(&service.owner_references()[0]));
    })
    .await;
}
