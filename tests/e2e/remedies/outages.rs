//! Members that hang, that the operator cannot reach, or whose disks hang.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use quorate_testkit::skip;
use serde_json::json;

use super::desk::Desk;
use super::faults::signal_member;
use super::{PATIENCE, create_cluster, plain_text};
use crate::bed::Bed;
use crate::disks::{HANGING_CLASS, Hang, can_hang, create_hanging_disks, remove_hanging_disks};
use crate::machines::DroppedPackets;
use crate::operator;
use crate::people::plugin;
use crate::scenario::{CLUSTER, Scenario, scenario, sole_scenario};

fn address_of(pod: &Pod) -> String {
    pod.status.as_ref().and_then(|status| status.pod_ip.clone()).expect("an address")
}

fn machine_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).expect("a machine")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_member_is_waited_for_and_made_reachable() {
    scenario("remedy-only-member", async |scenario| {
        let desk = Desk::of(scenario);

        // Packets between two pods of one machine need not pass its filter.
        let operator = operator::pods(&scenario.bed).await.swap_remove(0);
        let machines = scenario.bed.platform.machines();
        let machine = machines.iter().find(|name| *name != machine_of(&operator)).unwrap();
        let pod_template = json!({"nodeSelector": {"kubernetes.io/hostname": machine}});
        create_cluster(scenario, json!({"replicas": 1, "podTemplate": pod_template})).await;
        let pod = scenario.pod("c-0").await;

        signal_member(scenario, &pod, "STOP");
        desk.act_as_told("SlowStart", async |_, _| signal_member(scenario, &pod, "CONT"));
        scenario.settles(1, PATIENCE).await;

        let rule = format!("PREROUTING -s {} -d {}", address_of(&operator), address_of(&pod));
        let firewall = DroppedPackets::new(&*scenario.bed.platform, machine, rule);
        desk.act_as_told("MembersUnreachable", async move |_, _| drop(firewall));
        scenario.settles(1, PATIENCE).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quorum_of_members_that_hang_comes_back() {
    scenario("remedy-quorum", async |scenario| {
        let desk = Desk::of(scenario);
        let pod_template = json!({"terminationGracePeriodSeconds": 2});
        create_cluster(scenario, json!({"replicas": 3, "podTemplate": pod_template})).await;
        let members = scenario.status().await.members;
        let majority = [scenario.pod("c-1").await, scenario.pod("c-2").await];
        let signal_majority = |signal| {
            for pod in &majority {
                signal_member(scenario, pod, signal);
            }
        };

        signal_majority("STOP");
        desk.act_as_told("NoQuorum", async |_, listed| {
            assert!(majority.iter().all(|pod| listed.contains(&pod.name_any())), "{listed}");
            signal_majority("CONT");
        });
        scenario.settles(3, PATIENCE).await;

        // The planner stops waiting for members that have run for longer than this.
        scenario.patch(json!({"remediation": {"unhealthySeconds": 20}})).await;
        signal_majority("STOP");
        desk.wait_for("QuorumLost", "c-1 runs and does not answer, c-2 runs and does not answer");
        desk.act_as_told("QuorumLost", async |problem, listed| {
            assert!(!listed.contains("NotReady"), "no machine is down: {listed}");
            for pod in &majority {
                scenario.watch.by_test(pod.uid());
            }
            desk.run_printed(problem, "delete pod");
            scenario.patch(json!({"remediation": null})).await;
        });

        scenario.settles(3, PATIENCE).await;
        for member in &members {
            scenario.is_same(member).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_that_vote_and_do_not_answer_are_brought_back() {
    scenario("remedy-too-few", async |scenario| {
        let remediation = json!({"unhealthySeconds": 20});
        let spec = json!({"replicas": 3, "tls": plain_text(), "remediation": remediation});
        create_cluster(scenario, spec).await;

        let operator = operator::pods(&scenario.bed).await.swap_remove(0);
        let mut pods = scenario.pods().await;
        pods.sort_by_key(|pod| machine_of(pod) == machine_of(&operator));

        // Without TLS the kubelets probe the client ports too, so the operator does not count as cut off.
        // An upstream etcd is probed on its port for metrics.
        // A member that answers the operator on the peer port would count as starting for minutes.
        let mut firewalls = Vec::new();
        for pod in &pods[..2] {
            let to_pod = format!("-d {} -p tcp", address_of(pod));
            for rule in [
                format!("PREROUTING {to_pod} --dport 2379"),
                format!("OUTPUT {to_pod} --dport 2379"),
                format!("OUTPUT {to_pod} --dport 2381"),
                format!("PREROUTING -s {} {to_pod} --dport 2380", address_of(&operator)),
            ] {
                firewalls.push(DroppedPackets::new(&*scenario.bed.platform, machine_of(pod), rule));
            }
        }

        Desk::of(scenario).act_as_told("TooFewHealthy", async move |_, _| drop(firewalls));
        scenario.settles(3, PATIENCE).await;
    })
    .await;
}

async fn repair_two_hanging_disks(scenario: &Scenario) {
    let desk = Desk::of(scenario);
    create_hanging_disks(&scenario.bed).await;
    let claim = json!({"size": "1Gi", "storageClassName": HANGING_CLASS});
    create_cluster(scenario, json!({"replicas": 3, "storage": {"volumeClaimTemplate": claim}}))
        .await;

    let leader = scenario.leader().await;
    let mut hangs = Vec::new();
    for follower in ["c-0", "c-1", "c-2"].into_iter().filter(|node| *node != leader) {
        hangs.push(Hang::begin(&scenario.bed, &scenario.machine_of(follower).await));
    }

    // A disk that hangs shows with the next write.
    let write = plugin(scenario, &["etcdctl", CLUSTER, "--", "put", "key", "value"]);
    assert!(!write.status.success(), "{write:?}");

    desk.act_as_told("MembersStalled", async move |_, _| drop(hangs));
    scenario.settles(3, PATIENCE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storage_of_a_quorum_is_repaired() {
    let bed = Bed::open().await;
    if !can_hang(&bed) {
        return skip("the machines have no loop devices");
    }

    let scenario = sole_scenario("remedy-disks", repair_two_hanging_disks);
    let result = AssertUnwindSafe(scenario).catch_unwind().await;
    remove_hanging_disks(&bed).await;
    result.unwrap_or_else(|panic| resume_unwind(panic));
}
