//! Makes the pages of clusters in Kubernetes from their status, their Events and their members' metrics, all read
//! with the user's own credentials.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use quorate_client::Client;
use quorate_cluster::tls::TlsMode;
use quorate_cluster::{Role, Timestamp, quorum};
use quorate_io::clock::{Clock, Moment};
use quorate_plan::StoreProblem;
use quorate_plan::report::{ClusterHealth, NodeHealth};
use tokio::sync::watch;

use super::Source;
use super::attention::Commands;
use super::page::{ClusterPage, MemberRow};
use crate::cli::kubectl::{
    CONTRADICTED, NO_OPERATOR, cluster_summary, do_pods_contradict, find_cluster, is_condition_true,
};
use crate::cli::next_command::shell_quote;
use crate::cli::port_forward::forward;
use crate::local::step_log::PastStep;
use crate::operator::cluster_client::{
    ClusterClient, ClusterClientError, MemberPod, OPERATOR_SELECTOR,
};
use crate::operator::pods::resource::ClusterObject;
use crate::operator::pods::status::{ClusterStatus, Phase};
use crate::operator::pods::{CLUSTER_LABEL, client_ports, metrics_port};

const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a tunnel is kept that nobody uses, and how long the failure of one.
const TUNNEL_LINGER: Duration = Duration::from_secs(10);
/// How long a list of Events is used again while the status is the same. The API server has no cache for them.
const EVENTS_LIFETIME: Duration = Duration::from_secs(5);
const CONCURRENT_LISTS: usize = 8;
/// After how long a missing voter needs a person, as for the alert `QuorateQuorumAtRisk`.
const MISSING_VOTER_PATIENCE: Duration = Duration::from_mins(10);

/// The local address of a tunnel or its failure; `None` while it is being opened.
type Tunnel = watch::Receiver<Option<Result<String, String>>>;

pub(super) struct KubernetesSource {
    client: ClusterClient,
    /// `None` for all of them.
    namespaces: Option<Vec<String>>,
    /// By namespace, pod and port, each with when it was last used.
    tunnels: BTreeMap<(String, String, u16), (Tunnel, Moment)>,
    /// By the resource version of their cluster, with when they were read.
    events: BTreeMap<Option<String>, (Vec<PastStep>, Moment)>,
}

impl KubernetesSource {
    /// Finds out where the user may read clusters.
    pub(super) async fn open(
        client: ClusterClient,
        is_one_namespace: bool,
    ) -> anyhow::Result<Self> {
        let namespaces = if is_one_namespace {
            Some(vec![client.namespace().to_owned()])
        } else if client.list_everywhere().await.is_err_and(|it| it.is_forbidden()) {
            Some(readable_namespaces(&client).await)
        } else {
            None
        };
        let mut source = KubernetesSource {
            client,
            namespaces,
            tunnels: BTreeMap::new(),
            events: BTreeMap::new(),
        };
        source.list().await.context("check the context of kubectl, or name a namespace with -n")?;
        Ok(source)
    }

    async fn read_events(
        &mut self,
        client: &ClusterClient,
        object: &ClusterObject,
    ) -> Result<Vec<PastStep>, ClusterClientError> {
        let (version, now) = (&object.metadata.resource_version, Clock.monotonic());
        self.events.retain(|_, it| now.since(it.1) < EVENTS_LIFETIME);
        if !self.events.contains_key(version) {
            let events = client.list_events(object).await?.into_iter();
            let steps = events.map(|(at, text, is_warning)| PastStep { at, text, is_warning });
            self.events.insert(version.clone(), (steps.collect(), now));
        }
        Ok(self.events[version].0.clone())
    }

    async fn add_metrics(
        &mut self,
        page: &mut ClusterPage,
        namespace: &str,
        object: &ClusterObject,
    ) {
        let requires_tls = page.tls.as_ref().is_some_and(|it| it.stage.client == TlsMode::Required);
        let port = client_ports(&object.spec).into_iter().next().filter(|_| !requires_tls);
        let (port, now) = (port.unwrap_or_else(|| metrics_port(&object.spec)), Clock.monotonic());
        self.tunnels.retain(|_, (tunnel, used_at)| {
            tunnel.has_changed().is_ok() && now.since(*used_at) < TUNNEL_LINGER
        });
        page.at = Clock.now();
        let reads = page.members.iter_mut().filter(|it| it.version.is_some()).filter_map(|row| {
            let entry = self.tunnels.entry((namespace.to_owned(), row.location.clone()?, port));
            let (tunnel, used_at) = entry.or_insert_with_key(|it| (open_tunnel(it.clone()), now));
            *used_at = now;
            let address = tunnel.borrow().clone()?;
            Some(async move {
                let url = format!("http://{}", address?);
                let metrics = Client::new(METRICS_TIMEOUT).member_metrics(&url).await;
                metrics
                    .map(|it| row.add_metrics(it))
                    .map_err(|_| format!("{} does not answer", row.node))
            })
        });
        let failure = join_all(reads).await.into_iter().find_map(Result::err);
        page.unread.extend(failure.map(|why| format!("size, lag and load: {why}")));
    }
}

impl Source for KubernetesSource {
    async fn list(&mut self) -> anyhow::Result<Vec<ClusterPage>> {
        let mut objects = Vec::new();
        if self.namespaces.is_none() {
            objects = self.client.list_everywhere().await?;
        }
        for namespace in self.namespaces.iter().flatten() {
            objects.extend(self.client.in_namespace(namespace).list().await?);
        }
        let is_operator_ready = self.client.is_operator_ready().await;
        Ok(objects.iter().map(|it| describe(it, is_operator_ready)).collect())
    }

    async fn read(&mut self, name: &str) -> anyhow::Result<ClusterPage> {
        let is_served = |(namespace, name): &(&str, &str)| {
            !name.contains('/')
                && self.namespaces.as_ref().is_none_or(|all| all.iter().any(|it| it == namespace))
        };
        let (namespace, name) =
            name.split_once('/').filter(is_served).context("there is no such cluster")?;
        let client = self.client.in_namespace(namespace);
        let (object, is_operator_ready) =
            tokio::join!(find_cluster(&client, name), client.is_operator_ready());
        let object = object?;
        let mut page = describe(&object, is_operator_ready);
        if let Some(status) = &object.status
            && let Some(pods) = client.member_pods(status).await
        {
            if do_pods_contradict(status, &pods) {
                page.stale.get_or_insert(CONTRADICTED);
            }
            add_machines(&mut page, &pods);
        }
        match self.read_events(&client, &object).await {
            Ok(steps) => page.past_steps.merge(steps),
            Err(error) => page.unread.push(format!("past steps: {:#}", anyhow::Error::from(error))),
        }
        self.add_metrics(&mut page, namespace, &object).await;
        Ok(page)
    }
}

/// Falls back to the namespace of the context, because many users may not list the others.
async fn readable_namespaces(client: &ClusterClient) -> Vec<String> {
    let check = |name: String| async move {
        let is_forbidden =
            client.in_namespace(&name).list().await.is_err_and(|it| it.is_forbidden());
        (!is_forbidden).then_some(name)
    };
    let all = stream::iter(client.list_namespaces().await.unwrap_or_default());
    let readable: Vec<_> =
        all.map(check).buffered(CONCURRENT_LISTS).filter_map(std::future::ready).collect().await;
    if readable.is_empty() { vec![client.namespace().to_owned()] } else { readable }
}

/// A tunnel is opened in the background, so that a lost machine does not hold up the page.
fn open_tunnel((namespace, pod, port): (String, String, u16)) -> Tunnel {
    let (sender, tunnel) = watch::channel(None);
    tokio::spawn(async move {
        match forward(&namespace, &pod, port).await {
            Ok((address, mut process)) => {
                sender.send_replace(Some(Ok(address)));
                tokio::select! {
                    _ = process.wait() => {}
                    () = sender.closed() => {}
                }
            }
            Err(error) => {
                sender.send_replace(Some(Err(format!("{error:#}"))));
                tokio::time::sleep(TUNNEL_LINGER).await;
            }
        }
    });
    tunnel
}

fn describe(object: &ClusterObject, is_operator_ready: Option<bool>) -> ClusterPage {
    let (status, metadata) = (object.status.clone().unwrap_or_default(), &object.metadata);
    let [namespace, name] =
        [&metadata.namespace, &metadata.name].map(|it| it.as_deref().unwrap_or_default());
    let members = status.members.iter().map(|it| MemberRow {
        node: it.name.to_string(),
        id: it.id,
        role: it.role,
        is_leader: status.leader.as_ref() == Some(&it.name),
        health: it.health,
        location: it.pod.clone(),
        version: it.version.clone(),
        ..MemberRow::default()
    });
    // The condition outlasts a lost quorum by some seconds.
    let is_available = is_condition_true(&status, "Available") && status.ready_replicas > 0;
    let step = status.operation.as_ref().map(|it| it.step.clone());
    let job = status.backup.as_ref().and_then(|it| Some(shell_quote(it.pod.as_ref()?.as_ref())));
    let mut page = ClusterPage {
        name: format!("{namespace}/{name}"),
        sentence: cluster_summary(name, &status),
        stale: (status.observed_generation != metadata.generation)
            .then_some("the operator has not reported on the present spec yet"),
        tolerance: is_available.then(|| {
            status.healthy_voters().saturating_sub(quorum(status.voting_members as usize))
        }),
        members: members.collect(),
        why: status.operation.as_ref().and_then(|it| it.why.clone()),
        plan: status
            .plan
            .iter()
            .filter(|it| step.as_ref().is_some_and(|step| !step.starts_with(*it)))
            .cloned()
            .collect(),
        step,
        tls: status.tls.clone(),
        auth: status.auth.clone(),
        backup: status.backup.clone(),
        backup_command: job
            .as_ref()
            .map(|pod| format!("kubectl exec -n {namespace} {pod} -- /quorate backup list")),
        standby: status.standby.clone(),
        ..ClusterPage::default()
    };
    let known = commands(namespace, name, job);
    match is_operator_ready {
        Some(true) => {}
        Some(false) => {
            page.stale = Some(NO_OPERATOR);
            page.add_problem(
                "NoReconciler",
                "no operator is ready, so no step is taken".to_owned(),
                &known,
            );
        }
        None => page.unread.push("whether the operator runs, whose last report this is".to_owned()),
    }
    page.add_common_problems(object.spec.is_paused(), &known);
    add_problems(&mut page, &status, &known);
    if let Some(text) = describe_missing_voter(&status, Clock.now())
        && is_available
        && !object.spec.is_paused()
    {
        page.add_problem("VoterMissing", text, &known);
    }
    page.health = status.phase.map(|phase| match phase {
        _ if status.hibernated => ClusterHealth::Stopped,
        Phase::Founding => ClusterHealth::Working,
        _ if !is_available => ClusterHealth::NoQuorum,
        Phase::Ready => ClusterHealth::Healthy,
        _ => ClusterHealth::Working,
    });
    page
}

fn add_problems(page: &mut ClusterPage, status: &ClusterStatus, known: &Commands) {
    if let Some(it) = &status.blocked {
        page.add_problem(&it.reason, format!("{}; {}", it.message, it.unblock), known);
    }
    for it in status.conditions.iter().filter(|_| !status.hibernated) {
        let is_problem = match (it.type_.as_str(), it.status.as_str()) {
            ("StoreHealthy", _) => StoreProblem::ALL_REASONS.contains(&it.reason.as_str()),
            ("Available", "False") => status.blocked.is_none() && status.cluster_id.is_some(),
            // The operator itself takes care of members that are not healthy.
            ("Degraded", "True") => it.reason != "NotHealthy",
            _ => false,
        };
        if is_problem {
            page.add_problem(&it.reason, it.message.clone(), known);
        }
    }
}

/// Set if a voter stays away although the operator is not blocked, as when its pod cannot be scheduled.
fn describe_missing_voter(status: &ClusterStatus, now: Timestamp) -> Option<String> {
    let mut voters = status.members.iter().filter(|it| it.role == Some(Role::Voter));
    let node = &voters.find(|it| !it.is_serving())?.name;
    let degraded = status.condition("Degraded").filter(|it| it.reason == "NotHealthy")?;
    let since = Timestamp(degraded.last_transition_time.0.as_millisecond().try_into().ok()?);
    let lasting = Duration::from_millis(now.since(since));
    (lasting >= MISSING_VOTER_PATIENCE).then(|| {
        format!(
            "the cluster has been degraded for {} minutes, and {node} does not serve; bring its machine back or \
             uncordon it; if the machine is gone, replace {node}",
            lasting.as_secs() / 60
        )
    })
}

/// Adds each member's machine, and a warning if the failure of one machine would cost the quorum.
fn add_machines(page: &mut ClusterPage, pods: &[MemberPod]) {
    let mut voters = BTreeMap::<&str, usize>::new();
    for row in &mut page.members {
        let pod = pods.iter().find(|it| it.name == row.location);
        let Some(machine) = pod.and_then(|it| it.machine.as_deref()) else {
            continue;
        };
        row.machine = Some(machine.to_owned());
        if row.role == Some(Role::Voter) && row.health == NodeHealth::Healthy {
            *voters.entry(machine).or_default() += 1;
        }
    }
    let tolerance = page.tolerance.filter(|it| *it > 0);
    let crowded = voters.into_iter().find(|(_, count)| tolerance.is_some_and(|it| *count > it));
    page.placement = crowded.map(|(machine, count)| {
        format!(
            "{count} voters run on the machine {machine}, so its failure would cost the quorum."
        )
    });
}

fn commands(namespace: &str, name: &str, job: Option<String>) -> Commands {
    let plugin = |verb| format!("kubectl quorate {verb} -n {namespace} {name}");
    let for_node = |command: String| {
        Box::new(move |node: &str| format!("{command} {}", shell_quote(node.as_ref())))
    };
    Commands {
        edit_spec: format!("kubectl edit etcdcluster -n {namespace} {name}"),
        recover: plugin("recover"),
        machines: format!(
            "kubectl get nodes; kubectl get pods -n {namespace} -o wide -l {CLUSTER_LABEL}={name}"
        ),
        status: format!("kubectl describe etcdcluster -n {namespace} {name}"),
        reconciler: format!("kubectl get deployments,pods -A -l {OPERATOR_SELECTOR}"),
        reconciler_runbook: "docs/runbooks.md#quorateoperatordown",
        backup_log: job.map(|pod| format!("kubectl logs -n {namespace} {pod} --tail 50")),
        node_log: for_node(plugin("logs --tail 50")),
        replace: for_node(plugin("replace")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn page_of(health: &str, degraded_since: &str) -> ClusterPage {
        let member =
            |node, health| json!({"name": node, "role": "voter", "health": health, "pod": node});
        let condition = |kind, reason| json!({"type": kind, "status": "True", "reason": reason, "message": "", "lastTransitionTime": degraded_since});
        let status = json!({
            "phase": "Progressing", "votingMembers": 3, "readyReplicas": 2,
            "members": [member("c-0", "Healthy"), member("c-1", "Healthy"), member("c-2", health)],
            "conditions": [condition("Available", "Quorum"), condition("Degraded", "NotHealthy")],
        });
        let object = json!({
            "apiVersion": "quorate.dev/v1alpha1", "kind": "EtcdCluster",
            "metadata": {"name": "c", "namespace": "db"}, "spec": {"replicas": 3}, "status": status,
        });
        describe(&serde_json::from_value(object).unwrap(), Some(true))
    }

    #[test]
    fn a_voter_needs_a_person_only_once_it_has_been_missing_for_long() {
        let now = quorate_cluster::time::format_time(Clock.now());
        assert!(page_of("Starting", &now).attention.is_empty());
        let attention = json!(page_of("Starting", "2020-01-01T00:00:00Z").attention);
        assert_eq!(attention[0]["manual"], "docs/runbooks.md#quoratequorumatrisk");
        assert_eq!(attention[0]["commands"][1], "kubectl quorate replace -n db c c-2");
        assert_eq!(attention[1], Value::Null);
    }

    #[test]
    fn a_machine_that_has_a_quorum_of_voters_is_named() {
        let placement = |machines: [&str; 3]| {
            let pod = |(at, machine): (usize, &str)| MemberPod {
                name: Some(format!("c-{at}")),
                machine: Some(machine.to_owned()),
                is_ready: true,
            };
            let pods: Vec<_> = machines.into_iter().enumerate().map(pod).collect();
            let mut page = page_of("Healthy", "2020-01-01T00:00:00Z");
            add_machines(&mut page, &pods);
            page.placement
        };
        assert_eq!(placement(["a", "b", "c"]), None);
        assert_eq!(
            placement(["a", "b", "b"]).unwrap(),
            "2 voters run on the machine b, so its failure would cost the quorum."
        );
    }
}
