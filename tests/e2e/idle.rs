//! What idle clusters cost the operator, and that it still notices what happens to their objects.

use kube::api::DeleteParams;
use serde_json::json;
use tokio::time::sleep;

use super::audit::Audit;
use super::bed::variable;
use super::operator;
use super::pod_process::PodProcess;
use super::scenario::{Scenario, scenario, sole_scenario};
use super::wait::{seconds, until};

/// The operator reads everything once more, a minute after the last change.
const SETTLING_SECONDS: u64 = 85;

/// The requests of one idle minute: those for Secrets, and all others.
async fn requests_of_a_minute(it: &Scenario) -> Option<(Vec<String>, Vec<String>)> {
    sleep(seconds(SETTLING_SECONDS)).await;
    let audit = Audit::from_now()?;
    sleep(seconds(60)).await;
    Some(audit.requests(&it.namespace).into_iter().partition(|it| it.contains("/secrets/")))
}

#[tokio::test]
async fn an_idle_cluster_has_only_its_secrets_read_and_gets_a_deleted_service_back() {
    scenario("idle", async |it| {
        let failures =
            async || operator::log(&it.bed).await.matches("a call for the Lease").count();
        let before = failures().await;
        check_idle_cluster(it, 8).await;
        assert_eq!(failures().await, before, "an idle connection has failed a call for the Lease");
    })
    .await;
}

#[tokio::test]
async fn an_idle_cluster_costs_no_request_if_its_secrets_are_watched() {
    sole_scenario("watched-secrets", async |it| {
        it.take_away_operator().await;
        operator::run_watching_secrets(&it.bed, &it.namespace).await;
        check_idle_cluster(it, 0).await;
    })
    .await;
}

async fn check_idle_cluster(it: &Scenario, max_reads: usize) {
    it.apply(json!({"replicas": 1, "tls": {}, "auth": {}})).await;
    it.settles(1, seconds(180)).await;
    match requests_of_a_minute(it).await {
        Some((secrets, others)) => {
            assert!(secrets.len() <= max_reads && others.is_empty(), "{secrets:#?} {others:#?}");
        }
        None => quorate_testkit::skip("the requests of an idle operator: there is no audit log"),
    }
    // Objects are read once a minute at most, so only the first deletion is noticed at once.
    for (kind, limit) in [("Service", 30), ("Secret", 80)] {
        let api = it.bed.api("v1", kind, Some(&it.namespace));
        api.delete("c-client", &DeleteParams::default()).await.expect("it is deleted");
        until(kind, seconds(limit), async || {
            api.get("c-client").await.map_err(|it| it.to_string())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "prints figures, for `make measure`"]
async fn cost_of_many_idle_clusters() {
    sole_scenario("idle-cost", async |it| {
        let count: u32 =
            variable("QUORATE_E2E_CLUSTERS").map_or(60, |it| it.parse().expect("a number"));
        let memory = async || {
            let pods = operator::pods(&it.bed).await;
            PodProcess::find(&pods[0], "operator").expect("it runs on this machine").mib("RssAnon:")
        };
        let mut with_first = None;
        let names: Vec<_> = (0..count).map(|it| format!("t{it}")).collect();
        for batch in names.chunks(5) {
            for name in batch {
                it.apply_as(name, json!({"replicas": 1, "resources": {"requests": {"cpu": "1m"}}}))
                    .await;
            }
            for name in batch {
                until(name, seconds(240), async || it.settled_of(name, 1).await).await;
            }
            with_first.get_or_insert(memory().await);
        }
        let (secrets, others) = requests_of_a_minute(it).await.expect("an audit log");
        let memory = memory().await;
        let each = (memory - with_first.expect("a cluster")) / f64::from(count - 5);
        println!("  {count} clusters of one member: {memory:.1} MiB, {each:.2} MiB for each");
        println!("  requests a minute: {} for Secrets, {} others", secrets.len(), others.len());
        assert!(others.len() <= names.len(), "{others:#?}");
    })
    .await;
}
