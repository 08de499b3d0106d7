//! Clusters in namespaces with rules: a limit range, policies on images and labels, and a quota of
//! Services. Each refusal is reported, and the cluster continues once its cause is gone.

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod, Service};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use quorate::operator::resource::status::Phase;
use quorate_testkit::skip;
use serde_json::{Value, json};

use super::bed::variable;
use super::scenario::{CLUSTER, Scenario, scenario};
use super::wait::{seconds, until};

/// Creates or changes a policy for the pods, claims, Services and ConfigMaps of the namespace, and
/// waits until the API server enforces a policy of this name. `rule` and `message` are in CEL.
async fn enforce(it: &Scenario, name: &str, rule: &str, message: &str) {
    const VERSION: &str = "admissionregistration.k8s.io/v1";
    let (policy, probe) = (format!("{}-{name}", it.namespace), format!("probe-{name}"));
    let namespaces = Api::<Namespace>::all(it.bed.kube.clone());
    let uid = namespaces.get(&it.namespace).await.expect("the namespace").uid();
    // With this owner the policy is deleted even if the test fails.
    let owner = json!({"apiVersion": "v1", "kind": "Namespace", "name": it.namespace, "uid": uid});
    let metadata = json!({"name": policy, "ownerReferences": [owner]});
    let spec = json!({
        "matchConstraints": {
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": it.namespace}},
            "resourceRules": [{
                "apiGroups": [""],
                "apiVersions": ["v1"],
                "operations": ["CREATE", "UPDATE"],
                "resources": ["pods", "persistentvolumeclaims", "services", "configmaps"],
            }],
        },
        "validations": [
            {"expression": format!("object.metadata.name != '{probe}'"), "message": "enforced"},
            {
                "expression": format!("!object.metadata.name.startsWith('{CLUSTER}-') || ({rule})"),
                "messageExpression": message,
            },
        ],
    });
    let object = |spec: Value| json!({"metadata": metadata, "spec": spec});
    it.bed.apply(object(spec), VERSION, "ValidatingAdmissionPolicy").await;
    let binding = json!({"policyName": policy, "validationActions": ["Deny"]});
    it.bed.apply(object(binding), VERSION, "ValidatingAdmissionPolicyBinding").await;
    let probe: ConfigMap =
        serde_json::from_value(json!({"metadata": {"name": probe}})).expect("a ConfigMap");
    let dry_run = PostParams { dry_run: true, ..PostParams::default() };
    until("the policy to be enforced", seconds(30), async || {
        match it.api::<ConfigMap>().create(&dry_run, &probe).await {
            Err(error) if error.to_string().contains("enforced") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

async fn require_label(it: &Scenario, label: &str) {
    let rule = format!("has(object.metadata.labels) && '{label}' in object.metadata.labels");
    enforce(it, label, &rule, &format!("'the label {label} is required'")).await;
}

async fn allow_images(it: &Scenario, images: &[&str]) {
    let containers = "(object.spec.containers + object.spec.?initContainers.orValue([]))";
    let others = format!("{containers}.filter(c, !(c.image in {images:?}))");
    let rule = format!("request.kind.kind != 'Pod' || size({others}) == 0");
    let message = format!("'the container ' + string({others}[0].name) + ' has a forbidden image'");
    enforce(it, "images", &rule, &message).await;
}

/// Waits until the conditions and an Event report a refusal with these words.
async fn expect_refusal(it: &Scenario, reason: &str, words: &str) {
    for (kind, value) in [("Ready", "False"), ("Degraded", "True")] {
        until(&format!("{kind} to say {words}"), seconds(60), async || {
            let status = it.status().await;
            match status.condition(kind) {
                Some(c) if c.status == value && c.reason == reason && c.message.contains(words) => {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    it.expect_event(reason, words).await;
}

/// Begins with a spec that breaks every rule, and corrects one thing after the other. `container`
/// is the one that runs the image of Quorate.
async fn found_under_rules(it: &Scenario, mut spec: Value, container: &str) {
    let range = json!({
        "metadata": {"name": "limits", "namespace": it.namespace},
        "spec": {"limits": [
            {"type": "Container", "max": {"memory": "512Mi"}, "default": {"memory": "192Mi"}},
            {"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}},
        ]},
    });
    it.bed.apply(range, "v1", "LimitRange").await;
    require_label(it, "team").await;
    let etcd = variable("QUORATE_E2E_ETCD").unwrap_or_default();
    allow_images(it, &[&etcd]).await;

    spec["storage"] = json!({"volumeClaimTemplate": {"size": "5Gi"}});
    spec["resources"] = json!({"limits": {"memory": "1Gi"}});
    // This is applied as it is, because the engine must not follow `QUORATE_E2E_ENGINE`.
    let cluster = json!({"metadata": {"name": CLUSTER, "namespace": it.namespace}, "spec": spec});
    it.bed.apply(cluster, "quorate.dev/v1alpha1", "EtcdCluster").await;
    expect_refusal(it, "Refused", "the label team is required").await;
    it.patch(json!({"inheritedMetadata": {"labels": {"team": "orders"}}})).await;
    expect_refusal(it, "Refused", "maximum storage usage").await;
    it.patch(json!({"storage": {"volumeClaimTemplate": {"size": "1Gi"}}})).await;
    expect_refusal(it, "Refused", "maximum memory usage").await;
    it.patch(json!({"resources": null})).await;
    expect_refusal(it, "Refused", &format!("container {container} has a forbidden image")).await;
    allow_images(it, &[&etcd, &it.bed.image]).await;
    it.settles(3, seconds(120)).await;
    it.write().await;
    assert_eq!(it.volumes().await.len(), 3, "the refusals have left no volume behind");
    for spec in it.pods().await.into_iter().filter_map(|pod| pod.spec) {
        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            assert_eq!(json!(container.resources)["limits"]["memory"], "192Mi");
            // The default request is above that limit, and gives way.
            assert_eq!(json!(container.resources)["requests"]["memory"], "192Mi");
        }
    }
}

/// Requires another label while the operator has to change a pod that lacks it, and then has a
/// member replaced under all the rules.
async fn follow_new_rule(it: &Scenario) {
    let before = it.pods().await;
    it.patch(json!({"paused": true})).await;
    until("the pause", seconds(30), async || match it.status().await.phase {
        Some(Phase::Paused) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    let patch = Patch::Merge(json!({"metadata": {"annotations": {"quorate.dev/member-id": null}}}));
    let pods = it.api::<Pod>();
    pods.patch(&before[0].name_any(), &PatchParams::default(), &patch).await.expect("patched");
    require_label(it, "cost").await;
    it.patch(json!({"paused": false})).await;
    expect_refusal(it, "Refused", "the label cost is required").await;
    it.patch(json!({
        "inheritedMetadata": {"labels": {"cost": "7"}},
        "podTemplate": {"labels": {"team": "storage"}},
    }))
    .await;
    it.settles(3, seconds(60)).await;
    for (old, pod) in before.iter().zip(it.pods().await) {
        assert_eq!(pod.uid(), old.uid(), "neither labels nor default limits restart a member");
        assert_eq!([&pod.labels()["cost"], &pod.labels()["team"]], ["7", "storage"]);
    }
    it.writer().none_failed("a new rule").await;
    let member = it.member(&it.follower().await).await;
    it.ask_to_replace(&member.name.0).await;
    it.replaced(&member).await;
}

#[tokio::test]
async fn both_engines_run_under_a_limit_range_and_policies_on_images_and_labels() {
    let mut engines = vec![("rules", json!({"replicas": 3}), "etcd")];
    match variable("QUORATE_E2E_ETCD") {
        Some(image) => {
            let spec = json!({"replicas": 3, "engine": "Etcd", "image": image});
            engines.push(("rules-etcd", spec, "quorate"));
        }
        None => skip("for an upstream etcd: QUORATE_E2E_ETCD names no image"),
    }
    for (name, spec, container) in engines {
        scenario(name, async |it| {
            found_under_rules(it, spec, container).await;
            follow_new_rule(it).await;
        })
        .await;
    }
}

#[tokio::test]
async fn a_client_service_that_a_quota_refuses_is_reported_and_stops_no_repair() {
    scenario("service-quota", async |it| {
        let quota = json!({
            "metadata": {"name": "services", "namespace": it.namespace},
            "spec": {"hard": {"services.loadbalancers": "0"}},
        });
        it.bed.apply(quota, "v1", "ResourceQuota").await;
        it.make(json!({"replicas": 3, "clientService": {"type": "NodePort"}})).await;
        let ports = async || {
            let service = it.api::<Service>().get(&format!("{CLUSTER}-client")).await;
            service.expect("the Service").spec.and_then(|spec| spec.ports)
        };
        let before = ports().await;
        it.patch(json!({"clientService": {"type": "LoadBalancer"}})).await;
        expect_refusal(it, "SpecRefused", "services.loadbalancers").await;
        let pod = it.pod(&it.follower().await).await;
        it.delete_pod(&pod).await;
        it.expect_successor(&pod).await;
        expect_refusal(it, "SpecRefused", "spec.clientService").await;
        it.patch(json!({"clientService": {"type": "NodePort"}})).await;
        it.settles(3, seconds(40)).await;
        assert_eq!(ports().await, before, "the node port stays when the Service is applied again");
        it.writer().none_failed("a refused Service").await;
    })
    .await;
}
