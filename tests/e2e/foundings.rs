//! Clusters that cannot be founded as they were first written, and are corrected.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use quorate_testkit::skip;
use serde_json::{Value, json};

use super::bed::variable;
use super::scenario::{CLUSTER, Scenario, scenario};
use super::wait::{seconds, until};

/// Waits until the status names this as what is in the way.
async fn names(it: &Scenario, what: &str) {
    until(&format!("the status to name {what}"), seconds(40), async || {
        let status = it.status().await;
        let conditions: Vec<_> = status.conditions.iter().map(|it| &it.message).collect();
        let told = conditions.iter().find(|it| it.contains(what));
        told.map(|it| println!("  {it}")).ok_or_else(|| format!("{conditions:?}"))
    })
    .await;
}

/// No volume is left but those of the members, and none of another cluster.
async fn has_no_others(it: &Scenario, count: usize) {
    until("what was never used to go", seconds(30), async || match it.volumes().await.len() {
        now if now == count => Ok(()),
        now => Err(format!("{now} volumes")),
    })
    .await;
}

/// Three members that must not share a machine, and may run on one only.
fn crowded(it: &Scenario) -> Value {
    let [machine, ..] = it.bed.platform.machines();
    let apart = json!({
        "topologyKey": "kubernetes.io/hostname",
        "labelSelector": {"matchLabels": {"quorate.dev/cluster": CLUSTER}},
    });
    json!({
        "nodeSelector": {"kubernetes.io/hostname": machine},
        "affinity": {
            "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]},
        },
    })
}

#[tokio::test]
async fn a_founding_that_finds_no_machines_is_given_up_once_the_spec_is_corrected() {
    scenario("no-machines", async |it| {
        for storage in [json!({"volumeClaimTemplate": {"size": "1Gi"}}), json!({"emptyDir": {}})] {
            let spec = |replicas: u32| {
                json!({"replicas": replicas, "podTemplate": crowded(it), "storage": storage})
            };
            for is_made_anew in [false, true] {
                it.apply(spec(3)).await;
                names(it, "Unschedulable").await;
                if is_made_anew {
                    it.delete().await;
                }
                let begun = it.apply(spec(1)).await;
                it.settles(1, seconds(120)).await;
                it.reached("a corrected spec to its member", begun, seconds(25));
                if storage["emptyDir"].is_null() {
                    has_no_others(it, 1).await;
                }
                it.delete().await;
                for volume in it.volumes().await {
                    it.delete_volume(&volume.name_any()).await;
                }
                has_no_others(it, 0).await;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn a_misspelt_storage_class_can_be_corrected() {
    scenario("class", async |it| {
        let right = it.bed.platform.storage_class();
        let spec = |class: &str, size: &str| {
            let claim = json!({"size": size, "storageClassName": class});
            json!({"replicas": 3, "storage": {"volumeClaimTemplate": claim}})
        };
        for is_made_anew in [false, true] {
            it.apply(spec("misspelt", "2Gi")).await;
            names(it, "misspelt").await;
            if is_made_anew {
                it.delete().await;
            }
            let begun = it.apply(spec(right, "1Gi")).await;
            it.settles(3, seconds(120)).await;
            it.reached("a corrected class to three voters", begun, seconds(30));
            has_no_others(it, 3).await;
            let classes: Vec<_> = it.volumes().await.into_iter().map(class_of).collect();
            assert!(classes.iter().all(|it| it.as_deref() == Some(right)), "{classes:?}");
            // Once there is data it is too late.
            let api = it.bed.api("quorate.dev/v1alpha1", "EtcdCluster", Some(&it.namespace));
            let patch = kube::api::Patch::Merge(json!({"spec": spec("other", "1Gi")}));
            let refused = api.patch(CLUSTER, &kube::api::PatchParams::default(), &patch).await;
            let refused = refused.expect_err("the volumes are there").to_string();
            assert!(refused.contains("storage class of a volume cannot be changed"), "{refused}");
            it.delete().await;
            for volume in it.volumes().await {
                it.delete_volume(&volume.name_any()).await;
            }
            has_no_others(it, 0).await;
        }
    })
    .await;
}

fn class_of(claim: PersistentVolumeClaim) -> Option<String> {
    claim.spec?.storage_class_name
}

#[tokio::test]
async fn members_of_both_engines_start_under_a_quota_of_compute_resources() {
    scenario("compute-quota", async |it| {
        let quota = json!({
            "metadata": {"name": "all", "namespace": it.namespace},
            "spec": {"hard": {
                "limits.memory": "2Gi", "requests.memory": "2Gi", "limits.cpu": "8", "requests.cpu": "2",
            }},
        });
        it.bed.apply(quota, "v1", "ResourceQuota").await;
        let resources = json!({
            "requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"cpu": "1", "memory": "256Mi"},
        });
        let mut specs = vec![json!({"replicas": 3, "resources": resources})];
        match variable("QUORATE_E2E_ETCD") {
            Some(image) => specs.push(json!({
                "replicas": 3, "resources": resources, "engine": "Etcd", "image": image,
            })),
            None => skip("for an upstream etcd: QUORATE_E2E_ETCD names no image"),
        }
        for spec in specs {
            it.apply(spec).await;
            it.settles(3, seconds(90)).await;
            it.delete().await;
            for volume in it.volumes().await {
                it.delete_volume(&volume.name_any()).await;
            }
            has_no_others(it, 0).await;
        }
        // Without any, the API server refuses the pods: that stands where a person looks.
        it.apply(json!({"replicas": 1})).await;
        names(it, "must specify").await;
    })
    .await;
}

#[tokio::test]
async fn copies_of_another_namespaces_volumes_do_not_speak_to_the_members_there() {
    scenario("copies", async |it| {
        // As a backup tool puts them into a namespace of another name.
        let place = "c-0-bcdfg";
        let nodes = json!({"c-0": format!("http://{place}.c-peers.orders.svc:2380")});
        let claim = json!({
            "metadata": {
                "name": place,
                "namespace": it.namespace,
                "labels": {"quorate.dev/cluster": CLUSTER, "quorate.dev/node": "c-0"},
                "annotations": {
                    "quorate.dev/place": place,
                    "quorate.dev/token": "c-1234",
                    "quorate.dev/cluster-id": "cdf818194e3a8c32",
                    "quorate.dev/member-id": "8e9e05c52164694d",
                    "quorate.dev/founding-id": "1f2e3d4c5b6a7988",
                    "quorate.dev/founding-nodes": nodes.to_string(),
                },
            },
            "spec": {
                "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
            },
        });
        it.bed.apply(claim, "v1", "PersistentVolumeClaim").await;
        it.apply(json!({"replicas": 1})).await;
        names(it, "the cluster c in the namespace orders").await;
        assert!(it.pods().await.is_empty(), "nothing is started");
        it.delete_volume(place).await;
        it.settles(1, seconds(90)).await;
    })
    .await;
}
