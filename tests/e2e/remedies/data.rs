//! Claims that somebody deletes, and data that somebody changes.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use quorate_testkit::skip;
use serde_json::{Value, json};

use super::desk::Desk;
use super::faults::{create_object, run_on_volume, signal_member};
use super::{PATIENCE, create_cluster, plain_text, wait_for_next_voter};
use crate::bed::variable;
use crate::people::said;
use crate::scenario::{CLUSTER, Scenario, scenario};
use crate::wait::until;

/// Deletes the claim of a node's member.
async fn delete_claim(scenario: &Scenario, node: &str) {
    scenario.delete_volume(&scenario.member(node).await.volume.expect("a volume")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_keeps_its_keys_although_its_claim_is_deleted() {
    scenario("remedy-only-claim", async |scenario| {
        let desk = Desk::of(scenario);
        create_cluster(scenario, json!({"replicas": 1})).await;
        desk.etcdctl("put key kept");

        let member = scenario.member("c-0").await;
        let name = member.volume.clone().expect("a volume");
        let claim = scenario.api::<PersistentVolumeClaim>().get(&name).await.expect("the claim");
        let former = claim.spec.expect("a spec");
        let volume = former.volume_name.expect("it is bound");
        let patch_volume = |spec: Value| {
            desk.kubectl(&format!("patch pv {volume} -p '{}'", json!({"spec": spec})));
        };

        patch_volume(json!({"persistentVolumeReclaimPolicy": "Retain"}));
        scenario.patch(json!({"paused": true})).await;
        delete_claim(scenario, "c-0").await;
        scenario.delete_pod(&scenario.pod("c-0").await).await;
        desk.kubectl(&format!("wait --for=jsonpath={{.status.phase}}=Released pv/{volume} --timeout=100s"));
        scenario.patch(json!({"paused": false})).await;

        // While the pod was still there, the same problem had another remedy.
        desk.wait_for("RecoveryRequired", "listed as Released");
        desk.act_as_told("RecoveryRequired", async |_, listed| {
            let is_released = |line: &str| line.contains(&name) && line.contains("Released");
            assert!(listed.lines().any(is_released), "{listed}");

            patch_volume(json!({"claimRef": null}));
            let spec = json!({
                "accessModes": former.access_modes, "resources": former.resources, "volumeName": volume,
            });
            let labels = json!({"quorate.dev/cluster": CLUSTER, "quorate.dev/node": "c-0"});
            let claim = json!({"metadata": {"labels": labels}, "spec": spec});
            create_object(scenario, "PersistentVolumeClaim", &name, claim).await;
        });
        scenario.settles(1, PATIENCE).await;
        scenario.is_same(&member).await;
        patch_volume(json!({"persistentVolumeReclaimPolicy": "Delete"}));

        // This time the pod is left, and with it the claim.
        delete_claim(scenario, "c-0").await;
        desk.run_printed(&desk.wait_for("RecoveryRequired", "only voter"), "snapshot save");
        desk.run_remedy("RecoveryRequired");
        scenario.replaced_within(&member, PATIENCE).await;
        assert_eq!(desk.etcdctl("get key"), "key\nkept\n");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_whose_claims_are_deleted_get_new_ones() {
    scenario("remedy-claims", async |scenario| {
        let desk = Desk::of(scenario);
        create_cluster(scenario, json!({"replicas": 3})).await;
        let members = scenario.status().await.members;

        for pod in scenario.pods().await {
            scenario.watch.by_test(pod.uid());
        }
        scenario.patch(json!({"hibernated": true})).await;
        let is_hibernated = "--for=jsonpath={.status.phase}=Hibernated --timeout=100s";
        desk.kubectl(&format!("wait etcdclusters.quorate.dev/c {is_hibernated}"));
        scenario.delete_volume(members[0].volume.as_ref().expect("a volume")).await;
        desk.run_remedy("ClaimDeleted");
        scenario.replaced_within(&members[0], PATIENCE).await;

        delete_claim(scenario, "c-1").await;
        desk.act_as_told("VolumesDeleted", async |problem, _| {
            desk.run_printed(problem, "c-1-replace-");
        });
        scenario.replaced_within(&members[1], PATIENCE).await;
    })
    .await;
}

/// The spec of a cluster of upstream etcds; `None` without an image of one.
fn upstream_spec(replicas: u32) -> Option<Value> {
    let Some(image) = variable("QUORATE_E2E_ETCD") else {
        skip("QUORATE_E2E_ETCD names no image of etcd");
        return None;
    };
    Some(json!({"replicas": replicas, "engine": "Etcd", "image": image, "tls": plain_text()}))
}

/// Changes the stored value `balance=100` under an upstream etcd, which has no checksum to notice that.
async fn change_balance(scenario: &Scenario, node: &str, balance: u32) {
    let script = format!(
        "for at in $(grep -boa balance=100 data/member/snap/db | cut -d : -f 1); do \
         printf balance={balance} | dd of=data/member/snap/db bs=1 seek=$at conv=notrunc; echo $at; done"
    );

    until("the value to be stored", PATIENCE, async || {
        let changed = run_on_volume(scenario, node, &script).await;
        if changed.is_empty() { Err(format!("{node} lacks it")) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_wrong_keys_are_replaced() {
    let Some(spec) = upstream_spec(3) else { return };

    scenario("remedy-keys", async |scenario| {
        let desk = Desk::of(scenario);
        create_cluster(scenario, spec).await;
        desk.etcdctl("put account balance=100");

        let leader = scenario.leader().await;
        let mut followers = scenario.status().await.members;
        followers.retain(|member| member.name.0 != leader);
        change_balance(scenario, &followers[0].name.0, 555).await;
        change_balance(scenario, &followers[1].name.0, 999).await;
        scenario.patch(json!({"maintenance": {"hashCheckSeconds": 3}})).await;

        desk.act_as_told("KeysDiffer", async |_, hashes| {
            assert_eq!(hashes.lines().count(), 3, "{hashes}");
            for wrong in &followers {
                scenario.ask_to_replace(&wrong.name.0).await;
                wait_for_next_voter(scenario, wrong).await;
            }
        });

        scenario.settles(3, PATIENCE).await;
        for node in ["c-0", "c-1", "c-2"] {
            let read =
                ["etcdctl", CLUSTER, "--node", node, "--", "get", "account", "--consistency=s"];
            assert_eq!(said(scenario, &read), "account\nbalance=100\n");
        }
    })
    .await;
}

/// Makes the data of a member that lacks its quorum, and returns the machine and the directory with it.
async fn make_data_of_other_cluster(scenario: &Scenario, mut spec: Value) -> (String, String) {
    spec["replicas"] = json!(1);
    scenario.apply_as("other", spec).await;
    until("the other cluster", PATIENCE, async || scenario.settled_of("other", 1).await).await;

    let absent = format!("http://absent.other-peers.{}.svc:2380", scenario.namespace);
    let desk = Desk::of(scenario).for_cluster("other");
    desk.etcdctl(&format!("member add absent --peer-urls={absent}"));

    let claim = scenario.pods_of("other").await[0].name_any();
    scenario.delete_as("other").await;
    scenario.files(&claim).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_its_peers_reject_is_replaced() {
    let Some(spec) = upstream_spec(3) else { return };

    scenario("remedy-mismatch", async |scenario| {
        let desk = Desk::of(scenario);
        let (machine, other_data) = make_data_of_other_cluster(scenario, spec.clone()).await;
        let archive = tempfile::NamedTempFile::new().unwrap();
        let mut pack = scenario
            .bed
            .platform
            .shell(&machine, &format!("tar -C {other_data} -cS data member.json"));
        assert!(pack.stdout(archive.reopen().unwrap()).status().unwrap().success());

        create_cluster(scenario, spec).await;
        let rejected = scenario.member("c-0").await;
        let pods =
            [scenario.pod("c-0").await, scenario.pod("c-1").await, scenario.pod("c-2").await];
        let (machine, path) = scenario.files(rejected.volume.as_ref().expect("a volume")).await;

        // A node refuses such data if its stamps name a bootstrap, or if a quorum answers at its start.
        for pod in &pods {
            signal_member(scenario, pod, "STOP");
        }
        let script = format!(
            r#"set -e; cd {path}; rm -r data; tar -xp
            sed -i 's/"founding": *"[^"]*"/"founding": null/' member.json data/quorate-stamp.json"#
        );
        let mut unpack = scenario.bed.platform.shell(&machine, &script);
        assert!(unpack.stdin(archive.reopen().unwrap()).status().unwrap().success());
        signal_member(scenario, &pods[0], "KILL");

        desk.wait_for("NoQuorum", "");
        until("its etcd to run", PATIENCE, async || match scenario.pod("c-0").await.status {
            Some(status) if json!(status)["containerStatuses"][0]["restartCount"] == 1 => {
                let log = desk.kubectl(&format!("logs {}", pods[0].name_any()));
                if log.contains("starting an etcd server") { Ok(()) } else { Err(log) }
            }
            other => Err(format!("{other:?}")),
        })
        .await;
        for pod in &pods[1..] {
            signal_member(scenario, pod, "CONT");
        }

        desk.act_as_told("ClusterIdMismatch", async |problem, _| {
            desk.run_printed(problem, "c-0-replace-");
        });
        scenario.replaced_within(&rejected, PATIENCE).await;
    })
    .await;
}
