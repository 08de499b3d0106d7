//! The way from a `StatefulSet` such as Bitnami's to a standby, as docs/move.md describes it.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service};
use quorate_testkit::skip;
use serde_json::{Value, json};

use super::bed::variable;
use super::exec::exec;
use super::moves::is_blocked_by;
use super::people::plugin;
use super::scenario::{CLUSTER, Scenario, scenario};
use super::wait::{seconds, until};

const ETCDCTL: &str = "/usr/local/bin/etcdctl";

async fn apply(it: &Scenario, version: &str, kind: &str, name: &str, spec: Value) {
    it.bed
        .apply(
            json!({"metadata": {"name": name, "namespace": it.namespace}, "spec": spec}),
            version,
            kind,
        )
        .await;
}

fn pod_spec(mut container: Value) -> Value {
    container["securityContext"] =
        json!({"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
    json!({
        "terminationGracePeriodSeconds": 0,
        "enableServiceLinks": false,
        "securityContext": {"runAsNonRoot": true, "fsGroup": 65532, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
    })
}

/// Three members whose probes fail under a fence, so that the kubelet restarts them.
fn stateful_set(it: &Scenario, image: &str, replicas: u32) -> Value {
    let host = |pod: &str| format!("http://{pod}.old-headless.{}.svc", it.namespace);
    let peers =
        [0, 1, 2].map(|at| format!("old-{at}={}:2380", host(&format!("old-{at}")))).join(",");
    let mut pod = pod_spec(json!({
        "name": "etcd",
        "image": image,
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
        "args": [
            "--name=$(POD)", "--data-dir=/bitnami/etcd/data", format!("--initial-cluster={peers}"),
            "--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380",
            format!("--advertise-client-urls={}:2379,http://old.{}.svc:2379", host("$(POD)"), it.namespace),
            format!("--initial-advertise-peer-urls={}:2380", host("$(POD)")),
        ],
        "ports": [{"name": "client", "containerPort": 2379}],
        "volumeMounts": [{"name": "data", "mountPath": "/bitnami/etcd"}],
    }));
    let probe = |failures| json!({"httpGet": {"path": "/health", "port": "client"}, "periodSeconds": 3, "timeoutSeconds": 5, "failureThreshold": failures});
    for (name, failures) in [("startupProbe", 60), ("readinessProbe", 2), ("livenessProbe", 5)] {
        pod["containers"][0][name] = probe(failures);
    }
    let claim =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json!({
        "replicas": replicas,
        "serviceName": "old-headless",
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": {"app": "old"}},
        "template": {"metadata": {"labels": {"app": "old"}}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    })
}

/// Repeats a command of etcdctl, through the application's Service, until it prints these words.
async fn answers(it: &Scenario, command: &str, words: &str) {
    let args: Vec<_> = ["--endpoints=old:2379"].into_iter().chain(command.split(' ')).collect();
    until(command, seconds(180), async || {
        let (Ok(text) | Err(text)) = exec(it, "application", ETCDCTL, &args);
        if text.contains(words) { Ok(()) } else { Err(text) }
    })
    .await;
}

#[tokio::test]
async fn a_stateful_set_with_passwords_moves_by_the_selector_of_its_service() {
    scenario("stateful-set", async |it| {
        let Some(image) = variable("QUORATE_E2E_ETCD") else { return skip("QUORATE_E2E_ETCD names no image of etcd") };
        let service = |selector| json!({"selector": selector, "ports": [{"port": 2379, "targetPort": "client"}]});
        let headless = json!({"clusterIP": "None", "publishNotReadyAddresses": true, "selector": {"app": "old"}});
        apply(it, "v1", "Service", "old-headless", headless).await;
        apply(it, "v1", "Service", "old", service(json!({"app": "old"}))).await;
        apply(it, "apps/v1", "StatefulSet", "old", stateful_set(it, &image, 3)).await;
        // The image has no `sleep`, and a gateway runs without doing anything.
        let idle = json!({"name": "idle", "image": image, "args": ["gateway", "start"]});
        apply(it, "v1", "Pod", "application", pod_spec(idle)).await;
        answers(it, "put direct 1", "OK").await;
        answers(it, "user add root:secret", "created").await;
        answers(it, "user add app:first", "created").await;
        answers(it, "user grant-role app root", "granted").await;
        answers(it, "auth enable", "Enabled").await;

        it.store_secret("source", json!({"password": "secret"})).await;
        let endpoints = [0, 1, 2].map(|at| format!("http://old-{at}.old-headless.{}.svc:2379", it.namespace));
        let standby = json!({"endpoints": endpoints, "clients": "Relay", "credentialsSecret": "source"});
        let spec = json!({"replicas": 3, "tls": {"client": {"mode": "Preferred"}}, "standby": standby});
        apply(it, "quorate.dev/v1alpha1", "EtcdCluster", CLUSTER, spec).await;
        it.settles(3, seconds(240)).await;
        let own = json!(it.api::<Service>().get(&format!("{CLUSTER}-client")).await.unwrap());
        apply(it, "v1", "Service", "old", service(own["spec"]["selector"].clone())).await;
        answers(it, "--user=app:first put relayed 2", "OK").await;
        // `user passwd` reads standard input.
        answers(it, "--user=root:secret user delete app", "deleted").await;
        answers(it, "--user=root:secret user add app:second", "created").await;
        answers(it, "--user=root:secret user grant-role app root", "granted").await;

        // On a busy machine, a switch can take longer than its limit.
        until("the promotion", seconds(180), async || {
            let done = plugin(it, &["promote", CLUSTER, "-y"]);
            if done.status.success() { Ok(()) } else { Err(format!("{done:?}")) }
        })
        .await;
        answers(it, "--user=app:second put promoted 3", "OK").await;
        answers(it, "--user=app:first get direct", "authentication failed").await;
        is_blocked_by(it, "the former source still runs").await;
        until("a restart by the probe", seconds(120), async || {
            let status = json!(it.api::<Pod>().get("old-0").await.unwrap().status);
            if status["containerStatuses"][0]["restartCount"] == 0 { Err(status.to_string()) } else { Ok(()) }
        })
        .await;
        until("the fence after the restart", seconds(120), async || {
            let refusal = exec(it, "old-0", ETCDCTL, &["--user=root:secret", "put", "late", "4"]).expect_err("it is fenced");
            if refusal.contains("corrupt cluster") { Ok(()) } else { Err(refusal) }
        })
        .await;

        apply(it, "apps/v1", "StatefulSet", "old", stateful_set(it, &image, 0)).await;
        until("the end of the source", seconds(120), async || {
            let status = it.api::<StatefulSet>().get("old").await.unwrap().status.unwrap();
            if status.replicas == 0 { it.settled(3).await } else { Err(format!("{status:?}")) }
        })
        .await;
        answers(it, "--user=app:second get a z --print-value-only", "1\n3\n2\n").await;
    })
    .await;
}
