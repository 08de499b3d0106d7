//! Machines that are lost, cut off or frozen.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams};
use quorate::operator::resource::status::MemberStatus;
use quorate::operator::resource::status::Phase;
use quorate_cluster::Role;
use serde_json::json;
use tokio::time::Instant;

use super::bed::Bed;
use super::disks::{create_volume, delete_volume};
use super::platform::Provider;
use super::restarts::{kill_until_it_waits, waits};
use super::scenario::{Scenario, sole_scenario};
use super::wait::{seconds, throughout, until};

/// A volume that the tests make, and what its machine is labelled with.
const LABELLED: &str = "quorate-e2e-labelled";

/// A member that is not on the machine that stays, and its machine.
async fn victim(it: &Scenario, stays: &str) -> (MemberStatus, String) {
    first_elsewhere(it, it.status().await.members, stays).await
}

/// The first of these members that is not on the machine that stays, and its own.
async fn first_elsewhere(
    it: &Scenario,
    members: impl IntoIterator<Item = MemberStatus>,
    stays: &str,
) -> (MemberStatus, String) {
    for member in members {
        let machine = it.machine_of(&member.name.0).await;
        if machine != stays {
            return (member, machine);
        }
    }
    panic!("each of them is on {stays}");
}

async fn is_ready(it: &Scenario, machine: &str) {
    let nodes: Api<Node> = Api::all(it.bed.kube.clone());
    // After a partition, the kubelet can back off for a minute before it watches and reports again.
    until("the machine to be ready", seconds(120), async || {
        let node = nodes.get_opt(machine).await.ok().flatten();
        let conditions =
            node.and_then(|it| it.status).and_then(|it| it.conditions).unwrap_or_default();
        match conditions.iter().find(|it| it.type_ == "Ready") {
            Some(ready) if ready.status == "True" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Three machines, whatever a scenario before this one has left: each is to hold one member.
pub(crate) async fn all_machines(it: &Scenario) {
    for machine in it.bed.platform.machines() {
        it.bed.platform.repair(&machine);
        is_ready(it, &machine).await;
    }
}

/// A node keeps its member for a while.
async fn keeps_its_member(it: &Scenario, member: &MemberStatus, lasting: Duration) {
    throughout("no replacement", lasting, async || {
        let now = it.member(&member.name.0).await;
        if now.id == member.id { Ok(()) } else { Err(format!("{now:?}")) }
    })
    .await;
}

/// Waits until a node has another member on another volume, and all three are ready; returns how
/// long it took. The pod of the old one ends when its machine is heard again, and is still there.
async fn replaced_elsewhere(it: &Scenario, old: &MemberStatus) -> Duration {
    let (again, took) = until("another member", seconds(120), async || {
        let (status, now) = (it.status().await, it.member(&old.name.0).await);
        let is_there = status.phase == Some(Phase::Ready) && status.ready_replicas == 3;
        if is_there && now.id != old.id { Ok(now) } else { Err(format!("{now:?}")) }
    })
    .await;
    assert!(again.volume.is_some() && again.volume != old.volume, "elsewhere");
    took
}

/// A machine that was cut off is heard again, and all three members are ready.
async fn is_heard_again(it: &Scenario, machine: &str) {
    it.watch.note(&format!("machine {machine} is heard again"));
    it.bed.platform.repair(machine);
    is_ready(it, machine).await;
    it.settles(3, seconds(120)).await;
}

/// Labels a machine with the name that local volumes find theirs by.
async fn label(bed: &Bed, machine: &str, name: &str) {
    let nodes: Api<Node> = Api::all(bed.kube.clone());
    let label = Patch::Merge(json!({"metadata": {"labels": {"kubernetes.io/hostname": name}}}));
    let how = PatchParams::default();
    nodes.patch(machine, &how, &label).await.expect("it is labelled");
}

/// Makes a volume for the one machine that is labelled so. A provisioner might name the Node, so that
/// no pod could use the volume there.
async fn labelled_volume(bed: &Bed, machine: &str) {
    let path = format!("/var/lib/{LABELLED}");
    bed.platform.run(machine, &format!("rm -rf {path} && mkdir -m 777 {path}"));
    create_volume(bed, LABELLED, bed.platform.storage_class(), LABELLED, &path).await;
}

/// Labels each machine with its own name again, and lets the volume go.
async fn unlabel(bed: &Bed) {
    for machine in bed.platform.machines() {
        label(bed, &machine, &machine).await;
    }
    delete_volume(bed, LABELLED).await;
}

#[tokio::test]
async fn a_machine_that_is_lost_and_deleted_is_replaced_and_one_that_comes_back_is_used_again() {
    sole_scenario("machine-lost", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        it.make(json!({"replicas": 3})).await;
        // The volume on the lost machine counts until it gives way.
        let quota = json!({
            "metadata": {"name": "three", "namespace": it.namespace},
            "spec": {"hard": {"persistentvolumeclaims": "3"}},
        });
        it.bed.apply(quota, "v1", "ResourceQuota").await;
        let (member, machine) = victim(it, &stays).await;
        it.watch.note(&format!("machine {machine} of {} is lost", member.name));
        it.bed.platform.lose(&machine);
        // A silent machine is no lost one: nothing may be replaced yet.
        keeps_its_member(it, &member, seconds(10)).await;
        let nodes: Api<Node> = Api::all(it.bed.kube.clone());
        let begun = Instant::now();
        it.watch.note("its Node is deleted");
        nodes.delete(&machine, &DeleteParams::default()).await.expect("deleted");
        it.replaced(&member).await;
        it.reached("machine deleted to three voters", begun, seconds(60));
        it.writer().none_failed("a machine lost").await;
        it.bed.platform.repair(&machine);
        is_ready(it, &machine).await;
        it.settles(3, seconds(60)).await;
        it.writer().none_failed("a machine that came back").await;
    })
    .await;
}

#[tokio::test]
async fn a_machine_that_cannot_be_heard_for_a_while_keeps_its_member() {
    outlasts("partition", |platform, machine| platform.cut_off(machine)).await;
}

/// Unlike one that is cut off, it still accepts connections.
#[tokio::test]
async fn a_machine_that_is_frozen_for_a_while_keeps_its_member() {
    outlasts("freeze", |platform, machine| platform.freeze(machine)).await;
}

/// A member outlasts a fault of its machine, and no write fails meanwhile.
async fn outlasts(name: &str, fault: fn(&dyn Provider, &str)) {
    sole_scenario(name, async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        // The delay is longer than the fault: nothing is to be replaced.
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 600}})).await;
        let (member, machine) = victim(it, &stays).await;
        it.watch.note(&format!("{name} of machine {machine}, of {}", member.name));
        fault(&*it.bed.platform, &machine);
        keeps_its_member(it, &member, seconds(30)).await;
        it.writer().none_failed(&format!("the {name} of a machine")).await;
        let begun = Instant::now();
        it.bed.platform.repair(&machine);
        is_ready(it, &machine).await;
        it.settles(3, seconds(120)).await;
        it.reached("healed to three voters", begun, seconds(40));
        assert_eq!(it.member(&member.name.0).await.id, member.id, "the same member");
        it.writer().none_failed("a machine healed").await;
    })
    .await;
}

#[tokio::test]
async fn a_machine_that_is_silent_for_longer_than_the_delay_loses_its_member() {
    sole_scenario("silent", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 10}})).await;
        let (member, machine) = victim(it, &stays).await;
        let volume = member.volume.clone().expect("a volume");
        it.watch.note(&format!("machine {machine} of {} is cut off", member.name));
        it.bed.platform.cut_off(&machine);
        let begun = Instant::now();
        let took = replaced_elsewhere(it, &member).await;
        it.reached("silent for 10 s to three voters", begun, seconds(80));
        assert!(took >= seconds(10), "not before the delay is over");
        it.writer().none_failed("a machine that fell silent").await;
        is_heard_again(it, &machine).await;
        let kept = it.volumes().await.iter().any(|it| it.metadata.name.as_ref() == Some(&volume));
        assert!(kept, "what the lost member had is kept aside");
        it.writer().none_failed("a machine heard again").await;
    })
    .await;
}

/// Rules of a machine's packet filter, which hold until this is dropped.
pub(crate) struct DroppedPackets<'a> {
    platform: &'a dyn Provider,
    machine: &'a str,
    rule: String,
}

impl<'a> DroppedPackets<'a> {
    pub(crate) fn new(platform: &'a dyn Provider, machine: &'a str, rule: String) -> Self {
        platform.run(machine, &format!("iptables -t raw -I {rule} -j DROP"));
        DroppedPackets { platform, machine, rule }
    }
}

impl Drop for DroppedPackets<'_> {
    fn drop(&mut self) {
        self.platform.run(self.machine, &format!("iptables -t raw -D {} -j DROP", self.rule));
    }
}

#[tokio::test]
async fn a_member_that_only_its_kubelet_and_then_only_its_peers_see_at_work_is_kept() {
    sole_scenario("unseen", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 10}})).await;
        let leader = it.leader().await;
        let followers = it.status().await.members.into_iter().filter(|it| it.name.0 != leader);
        let (member, machine) = first_elsewhere(it, followers, &stays).await;
        let address = |pod: Pod| pod.status.and_then(|it| it.pod_ip).expect("an address");
        let operator = address(super::operator::pods(&it.bed).await.swap_remove(0));
        let drop_packets = |rule| DroppedPackets::new(&*it.bed.platform, &machine, rule);

        let from_operator = drop_packets(format!("PREROUTING -s {operator}"));
        keeps_its_member(it, &member, seconds(15)).await;
        let to_api_server = drop_packets("OUTPUT -p tcp --dport 6443".to_owned());
        until("the pod to be unready, and the problem", seconds(120), async || {
            let conditions = it.pod(&member.name.0).await.status.and_then(|it| it.conditions);
            let is_unready =
                conditions.iter().flatten().any(|it| it.type_ == "Ready" && it.status != "True");
            let problems = it.status().await.problems;
            let is_reported = problems.iter().any(|it| it.reason == "MembersUnreachable");
            if is_unready && is_reported { Ok(()) } else { Err(format!("{problems:?}")) }
        })
        .await;
        keeps_its_member(it, &member, seconds(15)).await;

        drop((from_operator, to_api_server));
        is_heard_again(it, &machine).await;
        it.is_same(&member).await;
        it.writer().none_failed("a member out of the operator's sight").await;
    })
    .await;
}

#[tokio::test]
async fn a_member_that_ended_just_before_its_machine_fell_silent_is_replaced() {
    sole_scenario("ended-silent", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        it.make(json!({
            "replicas": 3,
            "remediation": {"unhealthySeconds": 10},
            "podTemplate": {"terminationGracePeriodSeconds": 5},
        }))
        .await;
        let (member, machine) = victim(it, &stays).await;
        // While its kubelet waits there is time to cut the machine off.
        kill_until_it_waits(it, &member.name.0).await;
        it.watch.note(&format!("machine {machine} of {} is cut off", member.name));
        it.bed.platform.cut_off(&machine);
        let begun = Instant::now();
        assert!(waits(&it.pod(&member.name.0).await), "the last that is heard of it is its end");
        replaced_elsewhere(it, &member).await;
        it.reached("ended and cut off to three voters", begun, seconds(60));
        it.writer().none_failed("a member that ended on a silent machine").await;
        is_heard_again(it, &machine).await;
        it.writer().none_failed("a machine heard again").await;
    })
    .await;
}

#[tokio::test]
async fn a_cluster_shrinks_although_a_machine_is_silent() {
    sole_scenario("shrinks", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        let template = json!({"terminationGracePeriodSeconds": 5});
        it.make(json!({"replicas": 3, "podTemplate": template})).await;
        // One after the other, so that the two share no machine: one of them is not on that which
        // stays.
        it.patch(json!({"replicas": 5})).await;
        it.settles(5, seconds(120)).await;
        let surplus = it.status().await.members.into_iter().skip(3).rev();
        let (silent, machine) = first_elsewhere(it, surplus, &stays).await;
        it.watch.note(&format!("machine {machine} of {} is cut off", silent.name));
        it.bed.platform.cut_off(&machine);
        let begun = it.patch(json!({"replicas": 3})).await;
        until("the first three to be the only voters", seconds(120), async || {
            let status = it.status().await;
            let voters = status.members.iter().filter(|m| m.role == Some(Role::Voter));
            let voters: Vec<_> = voters.map(|m| &*m.name.0).collect();
            if voters == ["c-0", "c-1", "c-2"] && status.voting_members == 3 {
                Ok(())
            } else {
                Err(format!("{voters:?}; {:?}", status.operation.as_ref().map(|it| &it.step)))
            }
        })
        .await;
        it.reached("to three voters beside a silent machine", begun, seconds(40));
        let pod = it.api::<Pod>().get(silent.pod.as_ref().expect("a pod")).await;
        let pod = pod.expect("it cannot end while its machine is not heard");
        assert!(pod.metadata.deletion_timestamp.is_some(), "it is to end");
        it.writer().none_failed("shrinking beside a silent machine").await;
        is_heard_again(it, &machine).await;
        it.writer().none_failed("a machine heard again").await;
    })
    .await;
}

#[tokio::test]
async fn a_machine_whose_hostname_label_is_not_its_name_keeps_its_member() {
    let bed = Bed::open().await;
    let result = AssertUnwindSafe(sole_scenario("labelled", async |it| {
        all_machines(it).await;
        let stays = it.stays().await;
        unlabel(&it.bed).await;
        let machine = it.bed.platform.machines().into_iter().find(|it| *it != stays);
        let machine = &machine.expect("one that does not stay");
        label(&it.bed, machine, LABELLED).await;
        labelled_volume(&it.bed, machine).await;
        it.make(json!({"replicas": 3})).await;
        let volumes: Api<PersistentVolume> = Api::all(it.bed.kube.clone());
        let spec = volumes.get(LABELLED).await.expect("the volume").spec;
        let claim = spec.and_then(|it| it.claim_ref?.name).expect("it is used");
        let mut members = it.status().await.members.into_iter();
        let member = members.find(|m| m.volume.as_ref() == Some(&claim)).expect("its member");
        it.pod_comes_back(&member.name.0).await;
        it.writer().none_failed("a pod deleted").await;
        it.watch.note(&format!("machine {machine} of {} is cut off", member.name));
        it.bed.platform.cut_off(machine);
        keeps_its_member(it, &member, seconds(10)).await;
        is_heard_again(it, machine).await;
        it.is_same(&member).await;
        it.writer().none_failed("a machine healed").await;
    }))
    .catch_unwind()
    .await;
    // The scenarios after this one find each machine by its name.
    unlabel(&bed).await;
    if let Err(panic) = result {
        resume_unwind(panic);
    }
}
