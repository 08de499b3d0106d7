//! A spec that changes while the cluster runs: one member at a time, and none when it is wrong.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

use super::bed::upstream_image;
use super::exec::try_run_in_member;
use super::operator;
use super::scenario::{Scenario, scenario, sole_scenario};
use super::wait::{seconds, throughout, until};
use super::watch::is_ready;

pub(crate) fn image(pod: &Pod) -> String {
    let container = pod.spec.as_ref().and_then(|it| it.containers.first());
    container.and_then(|it| it.image.clone()).unwrap_or_default()
}

async fn uids(it: &Scenario) -> BTreeSet<Option<String>> {
    it.pods().await.iter().map(ResourceExt::uid).collect()
}

async fn ids(it: &Scenario) -> Vec<Option<quorate_cluster::MemberId>> {
    it.status().await.members.iter().map(|m| m.id).collect()
}

/// Waits until the cluster is blocked with these words, and has all its voters.
async fn is_blocked_by(it: &Scenario, words: &str) {
    until(words, seconds(150), async || {
        let status = it.status().await;
        let is_told = status.blocked.is_some_and(|it| it.message.contains(words));
        if is_told && status.ready_replicas == 3 { Ok(()) } else { Err(status.about) }
    })
    .await;
}

#[tokio::test]
async fn an_option_and_an_image_are_changed_one_member_at_a_time_without_a_failed_write() {
    scenario("rolling", async |it| {
        it.make(json!({"replicas": 3})).await;
        let members = ids(it).await;
        let (before, begun) =
            (uids(it).await, it.patch(json!({"options": {"snapshotCount": 7000}})).await);
        it.settles(3, seconds(120)).await;
        it.reached("an option changed", begun, seconds(40));
        assert!(before.is_disjoint(&uids(it).await), "every pod was made anew");
        it.writer().none_failed("an option changed").await;

        let next = it.bed.next_member_image();
        let begun = it.patch(json!({"image": next})).await;
        it.settles(3, seconds(120)).await;
        it.reached("the image changed", begun, seconds(40));
        for pod in it.pods().await {
            assert_eq!(image(&pod), next, "{}", pod.name_any());
        }
        it.writer().none_failed("the image changed").await;
        assert_eq!(ids(it).await, members, "the same members");
    })
    .await;
}

#[tokio::test]
async fn an_image_that_does_not_exist_stops_at_one_member_and_a_right_one_heals_it() {
    scenario("bad-image", async |it| {
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 45}})).await;
        let before = uids(it).await;
        let bad = "quorate.invalid/absent:1";
        it.patch(json!({"image": bad})).await;
        until("one member with it", seconds(30), async || {
            match it.pods().await.iter().filter(|pod| image(pod) == bad).count() {
                1 => Ok(()),
                count => Err(format!("{count} pods")),
            }
        })
        .await;
        throughout("one bad member of three", seconds(10), async || {
            let pods = it.pods().await;
            let bad = pods.iter().filter(|pod| image(pod) == bad).count();
            let ready = pods.iter().filter(|pod| is_ready(pod)).count();
            if bad <= 1 && ready >= 2 { Ok(()) } else { Err(format!("{bad} bad, {ready} ready")) }
        })
        .await;
        let status = it.status().await;
        let told = json!([status.operation, status.blocked, status.conditions]).to_string();
        println!("  the status says: {:?}; {:?}", status.operation.map(|o| o.step), status.blocked);
        assert!(told.contains("ImagePull") || told.contains(bad), "the status says why: {told}");
        is_blocked_by(it, "was rolled back").await;
        assert_eq!(before.intersection(&uids(it).await).count(), 2);
        it.writer().none_failed("an image that does not exist").await;
        let good = upstream_image().unwrap_or_else(|| it.bed.image.clone());
        let begun = it.patch(json!({"image": good})).await;
        it.settles(3, seconds(90)).await;
        it.reached("a right image to three voters", begun, seconds(30));
        it.writer().none_failed("an image put right").await;
    })
    .await;
}

#[tokio::test]
async fn a_paused_cluster_is_left_as_it_is() {
    scenario("paused", async |it| {
        it.make(json!({"replicas": 3})).await;
        it.patch(json!({"paused": true})).await;
        until("the condition", seconds(10), async || match it.status().await.condition("Paused") {
            Some(condition) if condition.status == "True" => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        let before = uids(it).await;
        it.patch(json!({"replicas": 5, "options": {"snapshotCount": 7000}})).await;
        throughout("nothing to be done", seconds(8), async || {
            let now = uids(it).await;
            if now == before { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
        let pod = it.pod(&it.follower().await).await;
        it.delete_pod(&pod).await;
        throughout("no pod to be made", seconds(8), async || {
            let now = uids(it).await;
            if now.is_subset(&before) { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
        let begun = it.patch(json!({"paused": false})).await;
        it.settles(5, seconds(180)).await;
        it.reached("all that was held back", begun, seconds(60));
        it.writer().none_failed("a pause").await;
    })
    .await;
}

#[tokio::test]
async fn a_sidecar_that_crashes_is_rolled_back_and_one_that_runs_is_not() {
    scenario("sidecars", async |it| {
        // The sidecar has no certificate.
        it.make(json!({"tls": {"client": {"mode": "Preferred"}}, "replicas": 3, "rollout": {"canarySeconds": 10}})).await;
        let (members, before) = (ids(it).await, uids(it).await);
        let with_sidecar = |args: &[&str]| {
            let mounts = json!([{"name": "extra", "mountPath": "/extra"}]);
            let sidecar = json!({
                "name": "job", "image": it.bed.image, "command": ["/quorate"], "args": args,
                "volumeMounts": mounts,
            });
            let volumes = json!([{"name": "extra", "emptyDir": {}}]);
            json!({"podTemplate": {"sidecars": [sidecar], "volumes": volumes, "volumeMounts": mounts}})
        };
        it.patch(with_sidecar(&["no-such-command"])).await;
        is_blocked_by(it, "the sidecar job does not run").await;
        it.expect_event("CanaryFailed", "was rolled back").await;
        assert_eq!(before.intersection(&uids(it).await).count(), 2);

        let job = ["backup", "run", "--retry-start", "--no-drill", "--store=/extra", "--scratch-dir=/extra", "--endpoints=http://127.0.0.1:2379"];
        it.patch(with_sidecar(&job)).await;
        it.settles(3, seconds(180)).await;
        for pod in it.pods().await {
            let listed = async || try_run_in_member(it, &pod.name_any(), &["backup", "list", "--store=/extra", "--scratch-dir=/extra"]);
            until("the member to see its sidecar's files", seconds(30), listed).await;
        }

        let before = uids(it).await;
        it.patch(json!({"rollout": {"restartedAt": "now"}})).await;
        it.settles(3, seconds(180)).await;
        assert!(before.is_disjoint(&uids(it).await), "every pod was made anew");
        assert_eq!(ids(it).await, members);
        it.writer().none_failed("sidecars and a restart").await;
    }).await;
}

#[tokio::test]
async fn members_move_to_smaller_volumes_if_the_data_fits() {
    scenario("smaller", async |it| {
        it.make(json!({"replicas": 3})).await;
        let members = ids(it).await;
        let storage = |size| json!({"storage": {"replaceMembers": true, "volumeClaimTemplate": {"size": size}}});
        it.patch(storage("100Mi")).await;
        is_blocked_by(it, "100Mi has no room").await;
        assert_eq!(ids(it).await, members);
        it.patch(storage("500Mi")).await;
        it.settles(3, seconds(300)).await;
        let volumes = it.volumes().await;
        for member in it.status().await.members {
            let claim = json!(volumes.iter().find(|it| it.metadata.name == member.volume));
            assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "500Mi");
        }
        it.writer().none_failed("a move to smaller volumes").await;
    }).await;
}

#[tokio::test]
async fn a_new_operator_upgrades_one_cluster_after_the_other_if_it_is_told_to() {
    sole_scenario("queue", async |it| {
        for name in ["one", "two"] {
            it.apply_as(name, json!({"replicas": 3, "rollout": {"canarySeconds": 10}})).await;
            until(name, seconds(120), async || it.settled_of(name, 3).await).await;
        }
        it.take_away_operator().await;
        operator::run_upgrading_one_at_a_time(&it.bed, &it.namespace, &it.bed.next).await;
        let upgraded = async |name| {
            it.pods_of(name)
                .await
                .iter()
                .filter(|pod| json!(pod.spec).to_string().contains(&it.bed.next))
                .count()
        };
        until("both to be upgraded", seconds(300), async || {
            let counts = [upgraded("one").await, upgraded("two").await];
            assert!(counts.iter().any(|it| [0, 3].contains(it)), "both at once: {counts:?}");
            if counts == [3, 3] { Ok(()) } else { Err(format!("{counts:?}")) }
        })
        .await;
    })
    .await;
}

#[tokio::test]
async fn an_image_that_fails_in_one_cluster_reaches_no_other_until_a_person_says_so() {
    sole_scenario("held", async |it| {
        for (name, size) in [("single", 1), ("spare", 3)] {
            it.apply_as(name, json!({"replicas": size})).await;
            until(name, seconds(120), async || it.settled_of(name, size).await).await;
        }
        let uids = async || {
            it.pods_of("single").await.into_iter().map(|it| it.metadata.uid).collect::<Vec<_>>()
        };
        let before = uids().await;
        let problem = async |reason: &str| {
            let find = async || {
                let status =
                    it.object_of("single").await.and_then(|it| it.status).expect("a status");
                status.problems.into_iter().find(|it| it.reason == reason).ok_or(status.about)
            };
            until(reason, seconds(180), find).await.0
        };
        it.take_away_operator().await;
        operator::run_upgrading_one_at_a_time(&it.bed, &it.namespace, "quorate:absent").await;
        let held = problem("UpgradeHeld").await;
        assert!(held.cause.contains("/spare") && uids().await == before, "{held}");

        let command = held.remedies.last().and_then(|it| it.command.as_ref()).expect("a command");
        assert!(
            std::process::Command::new("sh")
                .args(["-ec", command])
                .status()
                .expect("a shell")
                .success()
        );
        problem("CanaryFailed").await;
    })
    .await;
}
