//! A zone is lost and returns, under the rule for spreading that the sample for production has.

use std::collections::BTreeSet;

use kube::ResourceExt;
use quorate_report::ProblemView;
use quorate_testkit::manual::read_page;
use quorate_testkit::process::Ran;
use serde_json::{Value, json};

use super::scenario::{CLUSTER, Scenario, sole_scenario};
use super::wait::{seconds, until};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// To the scheduler, a zone has no Node until this is dropped: its machine is cordoned, and counts as
/// part of another.
struct LostZone {
    machine: String,
    zone: String,
}

impl LostZone {
    fn of(machine: &str, neighbour: &str) -> LostZone {
        let lost = LostZone { machine: machine.to_owned(), zone: zone_of(machine) };
        Ran::of("kubectl", &["cordon", machine]).ok();
        lost.label(&zone_of(neighbour)).ok();
        lost
    }

    fn label(&self, zone: &str) -> Ran {
        let label = format!("{ZONE_LABEL}={zone}");
        Ran::of("kubectl", &["label", "--overwrite", "node", &self.machine, &label])
    }
}

impl Drop for LostZone {
    fn drop(&mut self) {
        self.label(&self.zone);
        Ran::of("kubectl", &["uncordon", &self.machine]);
    }
}

fn zone_of(machine: &str) -> String {
    let node = Ran::of("kubectl", &["get", "node", machine, "-o", "json"]).ok();
    let node: Value = serde_json::from_str(&node).expect("JSON");
    node["metadata"]["labels"][ZONE_LABEL].as_str().expect("a zone").to_owned()
}

async fn uneven_spread(scenario: &Scenario) -> Option<ProblemView> {
    let problems = scenario.status().await.problems;
    problems.into_iter().find(|problem| problem.reason == "UnevenSpread")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returned_zone_strands_no_member_and_the_printed_command_spreads_them_again() {
    sole_scenario("zones", async |scenario| {
        let sample = read_page("deploy/samples/production-secure.yaml");
        let sample = sample.replace("cluster: payments", &format!("cluster: {CLUSTER}"));
        let template =
            serde_yaml::from_str::<Value>(&sample).expect("YAML")["spec"]["podTemplate"].take();
        let [_, second, third] = scenario.bed.platform.machines();
        let lost_zone = LostZone::of(&third, &second);
        scenario.make(json!({"replicas": 3, "podTemplate": template})).await;
        assert_eq!(uneven_spread(scenario).await, None);

        drop(lost_zone);
        let (problem, _) = until("the advice to spread", seconds(60), async || {
            uneven_spread(scenario).await.ok_or_else(|| "there is none".to_owned())
        })
        .await;
        println!("  {}", problem.cause);
        let command = problem.remedies[0].command.clone().expect("a command");
        let named = command.split_once(r#""node":""#).and_then(|(_, rest)| rest.split_once('"'));
        let (node, _) = named.expect("it names a node");

        scenario.pod_comes_back(node).await;
        let pod = scenario.pod(node).await;
        assert_eq!(pod.annotations()["quorate.dev/relaxed-spreading"], ZONE_LABEL);

        let member = scenario.member(node).await;
        Ran::of("sh", &["-c", &command]).ok();
        scenario.replaced(&member).await;
        let members = scenario.status().await.members;
        let machines = members.iter().filter_map(|member| member.machine.as_deref());
        assert_eq!(machines.map(zone_of).collect::<BTreeSet<_>>().len(), 3);
        assert_eq!(uneven_spread(scenario).await, None);
    })
    .await;
}
