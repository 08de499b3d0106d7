//! Agents with the file that the chart `quorate-care` gives them, which has neither the cluster's ID nor a
//! host for the upkeep. `tests/kubeadm/care.py` runs them in real pods.

use std::fs;

use quorate_testkit::member::Member;
use quorate_testkit::process::Ran;
use quorate_testkit::report::{Problem, Report};
use quorate_testkit::spec::write_whole;
use quorate_testkit::up::Up;
use quorate_testkit::wait::{SOON, eventually};
use quorate_testkit::{quorate_binary, wire};

use crate::care::Etcds;

const POD_VARIABLES: [(&str, &str); 4] = [
    ("QUORATE_CARE_POD", "care-abcde"),
    ("QUORATE_CARE_NAMESPACE", "kube-system"),
    ("QUORATE_CARE_RELEASE", "care"),
    ("QUORATE_CARE_CHART", "charts/quorate-care"),
];

/// The file names only the member on its own host, and these further fields of `spec.external`.
fn write_file(member: &Member, fields: &str) {
    let text = format!(
        "apiVersion: quorate.dev/v1alpha1\nkind: EtcdCluster\nmetadata: {{name: kubernetes}}\nspec:\n  \
         external: {{endpoints: ['{}'], dataDir: '{}', {fields}}}\n",
        member.client,
        member.data().display()
    );
    write_whole(&member.dir().join("cluster.yaml"), &text);
}

fn start_agent(member: &Member) -> Up {
    let dir = member.dir();
    Up::start(&[], dir, Some(&dir.join("cluster.yaml")), &dir.join("home"), &POD_VARIABLES)
}

/// Waits until the status beside this member has the problem, or lacks it, and returns it.
fn wait_for_problem(member: &Member, reason: &str, is_expected: bool) -> Option<Problem> {
    let home = member.dir().join("home");
    let arguments = ["status", "-o", "json", "--home", home.to_str().unwrap()];

    eventually(reason, 2 * SOON, || {
        let ran = Ran::with_env(quorate_binary(), &arguments, &POD_VARIABLES);
        let report: Report = serde_json::from_str(&ran.stdout).map_err(|_| ran.text())?;
        let problem = report.problems.into_iter().find(|problem| problem.reason == reason);
        if problem.is_some() == is_expected { Ok(problem) } else { Err(report.sentence) }
    })
}

#[test]
#[ignore = "slow, so the release check runs it"]
fn agents_elect_one_for_the_upkeep_and_keep_the_first_cluster_id() {
    let etcds = Etcds::start();
    let [first, second, third] = &etcds.members;
    for member in &etcds.members {
        write_file(member, "");
    }

    // One of three cannot tell whether the others are only out of its reach.
    let mut agents = vec![start_agent(third)];
    let missing = wait_for_problem(third, "UpkeepMissing", true).unwrap();
    assert!(missing.commands()[0].starts_with("kubectl get pods -n kube-system"), "{missing:?}");

    etcds.put("compact_rev_key");
    wire::use_up_quota(&etcds.endpoints());
    agents.extend([first, second].map(start_agent));
    wait_for_problem(third, "UpkeepMissing", false);
    etcds.put("after the alarm");
    let have_acted = agents.iter().map(|agent| agent.text().contains("defragment m"));
    assert_eq!(have_acted.collect::<Vec<_>>(), [false, true, false], "{}", agents[1].text());

    // The ID outlasts the agent, as when a pod is replaced while the cluster is rebuilt.
    for agent in &mut agents {
        agent.kill_9();
    }
    for member in &etcds.members {
        member.kill();
        fs::remove_dir_all(member.data()).unwrap();
    }
    for member in &etcds.members {
        member.start(&["--initial-cluster-token=rebuilt"]);
    }
    let _agent = start_agent(first);

    let other = wait_for_problem(first, "OtherCluster", true).unwrap();
    let upgrade = "helm upgrade care charts/quorate-care -n kube-system --reuse-values --set-string etcd.clusterId=";
    let cluster_id = other.commands()[0].strip_prefix(upgrade).unwrap();
    write_file(first, &format!("clusterId: '{cluster_id}'"));
    wait_for_problem(first, "OtherCluster", false);
}
