//! A standby whose spec is changed at the wrong time, its source, and the way back to etcd.

use kube::ResourceExt;
use serde_json::json;

use super::desk::Desk;
use super::{PATIENCE, create_cluster};
use crate::bed::skips_on_etcd;
use crate::people::plugin;
use crate::scenario::{CLUSTER, scenario};
use crate::wait::until;

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_is_led_from_its_first_copy_to_its_hand_over() {
    // An upstream etcd cannot be a standby.
    if skips_on_etcd() {
        return;
    }

    scenario("remedy-standby", async |scenario| {
        let desk = Desk::of(scenario);
        let tls = json!({"client": {"names": ["etcd.example.org"]}});
        scenario.apply_as("old", json!({"replicas": 1, "tls": tls})).await;
        until("the source", PATIENCE, async || scenario.settled_of("old", 1).await).await;

        let source = scenario.pods_of("old").await[0].name_any();
        let url_of = |pod: &str| format!("https://{pod}.old-peers.{}.svc:2379", scenario.namespace);
        let misspelt = json!({
            "endpoints": [url_of("misspelt")], "clients": "Relay", "credentialsSecret": "old-root",
        });
        let mut spec = json!({"replicas": 1, "tls": tls, "standby": misspelt});
        scenario.apply(spec.clone()).await;
        desk.wait_for("Standby", "");

        scenario.patch(json!({"standby": null})).await;
        desk.run_remedy("StandbyRemoved");

        spec["standby"]["endpoints"] = json!([url_of(&source)]);
        create_cluster(scenario, spec).await;
        scenario.patch(json!({"standby": null})).await;
        desk.run_remedy("RelayInUse");
        scenario.settles(1, PATIENCE).await;

        scenario.patch(json!({"tls": {"client": {"mode": "Disabled"}}})).await;
        desk.edit_spec("WeakerThanSource", "/mode: Disabled/d");
        scenario.settles(1, PATIENCE).await;

        // On a busy machine, a switch can take longer than its limit.
        until("the promotion", PATIENCE, async || {
            let promoted = plugin(scenario, &["promote", CLUSTER, "--allow-other-tls", "-y"]);
            if promoted.status.success() { Ok(()) } else { Err(format!("{promoted:?}")) }
        })
        .await;
        desk.wait_for("Standby", "the former source still runs");
        desk.act_as_told("Standby", async |_, _| {
            Desk::of(scenario).for_cluster("old").run_remedy("Fenced");
            desk.kubectl(&format!("wait --for=delete pod/{source} --timeout=100s"));
            scenario.patch(json!({"standby": null})).await;
        });
        scenario.settles(1, PATIENCE).await;

        desk.run(&format!("kubectl quorate hand-over c final.db -y -n {}", scenario.namespace))
            .ok();
        desk.answer_as_told("HandedOver", CLUSTER);
        scenario.settles(1, PATIENCE).await;
        desk.etcdctl("put key value");
    })
    .await;
}
