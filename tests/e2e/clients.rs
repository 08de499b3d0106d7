//! Whom the Service for clients sends them to.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::ListParams;
use serde_json::json;
use tokio::time::Instant;

use super::bed::upstream_image;
use super::people::plugin;
use super::scenario::{CLUSTER, Scenario, scenario};
use super::wait::{seconds, throughout, until};

/// The pods that clients are sent to.
async fn served_by(it: &Scenario) -> BTreeSet<String> {
    let of_service = format!("kubernetes.io/service-name={CLUSTER}-client");
    let slices = it.api::<EndpointSlice>().list(&ListParams::default().labels(&of_service)).await;
    // On a busy machine an answer may come too late.
    let slices = slices.map_or_default(|it| it.items);
    let endpoints = slices.into_iter().flat_map(|it| it.endpoints);
    let ready =
        endpoints.filter(|it| it.conditions.as_ref().is_some_and(|it| it.ready == Some(true)));
    ready.filter_map(|it| it.target_ref?.name).collect()
}

#[tokio::test]
async fn a_full_quota_takes_no_member_from_its_clients_and_can_be_raised() {
    scenario("full", async |it| {
        it.make(json!({
            "replicas": 3,
            "options": {"quotaBackendBytes": 16 << 20},
            "maintenance": {"disarmNoSpace": false, "compactWhenFull": "Never"},
        }))
        .await;
        until("the space to be used up", seconds(60), async || {
            match it.writer().try_once("put", 1 << 20).await {
                Err(why) if why.contains("space exceeded") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        it.writer().pause().await;
        // A kubelet needs four seconds to call a member unready.
        throughout("all to serve", seconds(12), async || match served_by(it).await.len() {
            3 => Ok(()),
            count => Err(format!("{count} do")),
        })
        .await;
        it.expect_event("NoSpace", "raise spec.options.quotaBackendBytes").await;
        let status = plugin(it, &["status", CLUSTER]);
        assert_eq!(status.status.code(), Some(3), "{status:?}");
        assert!(status.stdout.starts_with(b"c refuses writes"), "{status:?}");
        let begun = it.patch(json!({"options": {"quotaBackendBytes": 256 << 20}})).await;
        let generation = it.object().await.and_then(|it| it.metadata.generation);
        until("only the alarm to be left", seconds(120), async || {
            let status = it.status().await;
            let has_room = status.blocked.is_some_and(|blocked| {
                blocked.message.contains("fit the quota")
                    && blocked.unblock.contains(r#""maintain":{"#)
            });
            let is_rolled =
                status.observed_generation == generation && served_by(it).await.len() == 3;
            if has_room && is_rolled { Ok(()) } else { Err(status.about) }
        })
        .await;
        it.reached("a larger quota", begun, seconds(40));
        // As a person would: delete something, then end the alarm.
        it.writer().try_once("free", 1).await.expect("deletes work, and the alarm ends");
        it.settles(3, seconds(30)).await;
        it.writer().resume().await;
        it.writer().goes_on(50).await;
    })
    .await;
}

#[tokio::test]
async fn a_quota_that_is_full_of_history_needs_no_person() {
    scenario("upkeep", async |it| {
        it.make(json!({
            "replicas": 3,
            "options": {"quotaBackendBytes": 16 << 20},
            "maintenance": {"compactWhenFull": "Never"},
        }))
        .await;
        until("the space to be used up", seconds(60), async || {
            match it.writer().try_once("put", 1 << 20).await {
                Err(why) if why.contains("space exceeded") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
        it.writer().pause().await;
        it.writer().try_once("compact", 0).await.expect("deletions and compactions work");
        if upstream_image().is_some() {
            it.expect_event("Defragmenting", "the others serve").await;
        }
        it.expect_event("DisarmingAlarm", "room again").await;
        it.settles(3, seconds(60)).await;
        it.writer().resume().await;
        it.writer().goes_on(50).await;
    })
    .await;
}

#[tokio::test]
async fn history_that_has_filled_the_quota_is_compacted_on_request() {
    scenario("compaction", async |it| {
        it.make(json!({
            "replicas": 3,
            "options": {"quotaBackendBytes": 16 << 20},
            "maintenance": {"compactWhenFull": "Auto"},
        }))
        .await;
        it.writer().pause().await;
        let put = async || it.writer().try_once("put", 1 << 19).await;
        // No kube-apiserver has written its key, so `Auto` keeps the history. An upstream etcd
        // raises its first alarm for unused space, and that one ends with a defragmentation.
        let accepted_at = Cell::new(Instant::now());
        until("an alarm that stays", seconds(120), async || match put().await {
            Err(why) if why.contains("space exceeded") => {
                (accepted_at.get().elapsed() > seconds(12)).then_some(()).ok_or(why)
            }
            other => {
                accepted_at.set(Instant::now());
                Err(format!("{other:?}"))
            }
        })
        .await;
        let begun = it.patch(json!({"maintenance": {"compactWhenFull": "Always"}})).await;
        until("room for a put", seconds(90), &put).await;
        it.reached("writes after a full quota", begun, seconds(30));
        it.expect_event("Compacting", "of the quota is in use").await;
        it.settles(3, seconds(60)).await;
        it.writer().resume().await;
        it.writer().goes_on(50).await;
    })
    .await;
}

#[tokio::test]
async fn no_client_is_sent_to_a_learner_nor_to_nobody() {
    scenario("learners", async |it| {
        it.make(json!({"replicas": 1})).await;
        let (is_over, looks) = (AtomicBool::new(false), async |over: &AtomicBool| {
            let mut count = 0;
            while !over.load(Ordering::SeqCst) {
                let served = served_by(it).await;
                for pod in &served {
                    // A voter never becomes a learner: who is one now was one when it was served.
                    let told = it.ask_member(pod, "readyz/non_learner").await;
                    let is_learner = told.is_err_and(|why| why.contains("for learner"));
                    assert!(!is_learner, "clients are sent to the learner {pod}");
                }
                count += usize::from(!served.is_empty());
            }
            count
        });
        let grows = async {
            it.patch(json!({"replicas": 3})).await;
            it.settles(3, seconds(120)).await;
            is_over.store(true, Ordering::SeqCst);
        };
        let (looks, ()) = tokio::join!(looks(&is_over), grows);
        assert!(looks > 10, "{looks} looks");
        until("all three to serve", seconds(10), async || match served_by(it).await.len() {
            3 => Ok(()),
            count => Err(format!("{count} do")),
        })
        .await;
        it.writer().none_failed("members that learn").await;
    })
    .await;
}
