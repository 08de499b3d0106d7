//! What people are told once a quorum is lost, and what is not done.

use kube::ResourceExt;
use serde_json::json;
use tokio::time::Instant;

use super::audit::Audit;
use super::scenario::{scenario, sole_scenario};
use super::successors::while_cordoned;
use super::wait::{seconds, throughout, until};

#[tokio::test]
async fn a_lost_quorum_is_left_to_a_person_who_is_told_what_to_do() {
    scenario("quorum-lost", async |it| {
        // The one that is left is waited for that long.
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 10}})).await;
        it.is_lost();
        let members = it.status().await.members;
        let founding = it.status().await.founding.expect("it was founded");
        let left = members[2].clone();
        let pod = it.pod(&left.name.0).await;
        for member in &members[..2] {
            it.delete_volume(member.volume.as_ref().expect("a volume")).await;
        }
        for member in &members[..2] {
            let pod = it.pod(&member.name.0).await;
            it.delete_pod(&pod).await;
        }
        let (blocked, _) = until("the status to say so", seconds(60), async || {
            let status = it.status().await;
            let is_told =
                status.condition("RecoveryRequired").is_some_and(|it| it.status == "True");
            match status.blocked {
                Some(why) if is_told => Ok(why),
                _ => Err(format!("{:?}, {:?}", status.phase, status.operation)),
            }
        })
        .await;
        println!("  {}: {}; {}", blocked.reason, blocked.message, blocked.unblock);
        assert_eq!(blocked.reason, "RecoveryRequired");
        assert!(!blocked.unblock.is_empty(), "what to do next");
        let problems = it.status().await.problems;
        let first: Vec<_> =
            problems.iter().take(2).map(|it| (&*it.reason, it.caused_by.as_deref())).collect();
        assert_eq!(first, [("ClaimDeleted", None), ("RecoveryRequired", Some("ClaimDeleted"))]);
        let volumes = it.volumes().await;
        let volume =
            volumes.iter().find(|v| Some(v.name_any()) == left.volume).expect("the last copy");
        let kept = (pod.uid(), volume.uid());
        throughout("nothing to be destroyed", seconds(15), async || {
            let pods = it.pods().await;
            let volumes = it.volumes().await;
            let is_there =
                pods.iter().any(|p| p.uid() == kept.0 && p.metadata.deletion_timestamp.is_none())
                    && volumes
                        .iter()
                        .any(|v| v.uid() == kept.1 && v.metadata.deletion_timestamp.is_none());
            let status = it.status().await;
            let again = status.founding.map(|f| f.id);
            if is_there && again == Some(founding.id) {
                Ok(())
            } else {
                Err(format!("the last copy is there: {is_there}; founding {again:?}"))
            }
        })
        .await;
    })
    .await;
}

/// Waits for half a minute with five requests at most. The count may start over, because the last
/// changes are still being read, and those of the Services only after a minute.
async fn expect_ten_requests_a_minute() {
    let Some(audit) = Audit::from_now() else {
        return quorate_testkit::skip("the requests of a waiting operator: there is no audit log");
    };
    let mut window = (audit, Instant::now());
    until("the operator to back off", seconds(100), async || {
        let (lasted, requests) = (window.1.elapsed(), window.0.requests_for_clusters());
        if requests.len() > 5 {
            window = (Audit::from_now().expect("an audit log"), Instant::now());
        } else if lasted >= seconds(30) {
            println!("  {} requests in {lasted:.0?}", requests.len());
            return Ok(());
        }
        Err(format!("in {lasted:?}: {requests:#?}"))
    })
    .await;
}

#[tokio::test]
async fn an_outage_of_cordoned_machines_names_that_cause() {
    sole_scenario("quorum-cordoned", async |it| {
        it.make(json!({"replicas": 1, "remediation": {"unhealthySeconds": 10}})).await;
        it.writer().pause().await;
        let pod = it.pod("c-0").await;
        let machine = pod.spec.as_ref().and_then(|it| it.node_name.clone()).expect("a machine");
        while_cordoned(it, &machine, async {
            it.delete_pod(&pod).await;
            until("the status to say so", seconds(120), async || match it.status().await.blocked {
                Some(why)
                    if why.message.starts_with("c-0 has no machine (Unschedulable")
                        && why.unblock.starts_with("uncordon") =>
                {
                    Ok(())
                }
                other => Err(format!("{other:?}")),
            })
            .await;
            expect_ten_requests_a_minute().await;
        })
        .await;
        it.settles(1, seconds(90)).await;
        it.writer().resume().await;
        it.writer().goes_on(20).await;
    })
    .await;
}

#[tokio::test]
async fn a_member_waits_for_its_cordoned_machine_in_one_pod_and_with_few_requests() {
    sole_scenario("member-cordoned", async |it| {
        it.make(json!({"replicas": 3, "remediation": {"unhealthySeconds": 10}})).await;
        it.writer().pause().await;
        let (member, pod) = (it.member("c-1").await, it.pod("c-1").await);
        while_cordoned(it, &it.machine_of("c-1").await, async {
            it.delete_pod(&pod).await;
            let (waiting, _) = until("another pod of the same name", seconds(60), async || {
                let mut pods = it.pods().await.into_iter();
                let next = pods.find(|it| it.name_any() == pod.name_any() && it.uid() != pod.uid());
                next.map(|it| it.uid()).ok_or_else(|| "none yet".to_owned())
            })
            .await;
            expect_ten_requests_a_minute().await;
            assert_eq!(it.pod("c-1").await.uid(), waiting);
        })
        .await;
        it.settles(3, seconds(90)).await;
        it.is_same(&member).await;
        it.writer().resume().await;
    })
    .await;
}
