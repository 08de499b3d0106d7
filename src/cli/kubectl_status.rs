//! Prints `kubectl quorate status`. It only formats the status of a cluster and the verdict on it.

use std::process::ExitCode;

use quorate_cluster::Role;
use quorate_plan::report::{ClusterHealth, ProblemView};

use super::status::{self, OutputFormat};
use super::view::{self, align_columns};
use super::{EXIT_NO_QUORUM, cert};
use crate::access::{ClusterStatus, Kubernetes, NO_OPERATOR, ResourceReport, StoreSize, Verdict};

/// Prints one line for each cluster of the namespace, or of all namespaces.
pub(super) async fn print_clusters(
    kubernetes: &Kubernetes,
    is_everywhere: bool,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let clusters = kubernetes.list(is_everywhere).await?;
    if clusters.iter().any(|it| it.is_operator_ready == Some(false)) {
        eprintln!("warning: {NO_OPERATOR}");
    }
    if output.print_unless_table(&clusters.iter().map(|it| &it.object).collect::<Vec<_>>())? {
        return Ok(ExitCode::SUCCESS);
    }
    if clusters.is_empty() {
        let own = format!("the namespace {}", kubernetes.namespace());
        println!("no clusters in {}", if is_everywhere { "any namespace" } else { &own });
        return Ok(ExitCode::SUCCESS);
    }
    let mut rows =
        vec![["NAMESPACE", "CLUSTER", "PHASE", "READY", "LEADER", "NOW"].map(str::to_owned)];
    for ResourceReport { object: cluster, verdict, .. } in clusters {
        let status = cluster.status.unwrap_or_default();
        rows.push([
            cluster.metadata.namespace.unwrap_or_default(),
            cluster.metadata.name.unwrap_or_default(),
            or_dash(status.phase),
            format!("{}/{}", status.ready_replicas, cluster.spec.replicas.unwrap_or_default()),
            or_dash(status.leader.as_ref()),
            problem_or_step(&status, &verdict),
        ]);
    }
    let lines = if is_everywhere {
        align_columns(&rows)
    } else {
        align_columns(&rows.into_iter().map(|[_, rest @ ..]| rest).collect::<Vec<_>>())
    };
    for line in lines {
        println!("{line}");
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints one cluster with its members. The exit code tells how healthy the cluster is.
pub(super) fn print_cluster(
    ResourceReport { object, verdict, .. }: &ResourceReport,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    if let Some(why) = verdict.stale {
        eprintln!("warning: {why}");
    }
    if !output.print_unless_table(object)? {
        for line in status_lines(&object.status.clone().unwrap_or_default(), verdict) {
            println!("{line}");
        }
    }
    Ok(ExitCode::from(exit_code(verdict)))
}

/// A cluster that is being bootstrapped is at work, but does not serve yet.
pub(super) fn exit_code(verdict: &Verdict) -> u8 {
    if verdict.serves || verdict.health == Some(ClusterHealth::Degraded) {
        status::exit_code(verdict.health.unwrap_or(ClusterHealth::Working))
    } else {
        EXIT_NO_QUORUM
    }
}

/// All that is printed of one cluster.
pub(super) fn status_lines(status: &ClusterStatus, verdict: &Verdict) -> Vec<String> {
    let mut lines = vec![verdict.sentence.clone()];
    lines.extend(member_table(status, verdict));
    let facts = [
        ("endpoints", Some(status.endpoints.join(",")).filter(|it| !it.is_empty())),
        ("sizes", describe_sizes(status)),
        ("tls", status.tls.as_ref().map(cert::describe_tls)),
    ];
    let facts = facts
        .into_iter()
        .filter_map(|(label, text)| Some((label, text?)))
        .chain(view::security_lines(status.auth.as_ref(), status.backup.as_ref()))
        .chain(status.standby.as_ref().map(|it| ("standby", it.to_string())))
        .chain(status.operation.as_ref().map(|it| ("now", it.step.clone())));
    lines.extend(facts.map(|(label, text)| format!("{label}: {text}")));
    lines.extend(verdict.problems.iter().flat_map(view::problem_lines));
    lines
}

fn member_table(status: &ClusterStatus, verdict: &Verdict) -> Vec<String> {
    let heads = ["  NODE", "MEMBER", "ROLE", "HEALTH", "VERSION", "POD", "VOLUME", "MACHINE"];
    let members = verdict.members.iter().map(|it| {
        let star = if status.leader.as_ref() == Some(&it.name) { "* " } else { "  " };
        [
            format!("{star}{}", it.name),
            or_dash(it.id),
            or_dash(it.role.map(|role| if role == Role::Voter { "voter" } else { "learner" })),
            it.health.to_string(),
            or_dash(it.version.as_ref()),
            or_dash(it.pod.as_ref()),
            or_dash(it.volume.as_ref()),
            or_dash(it.machine.as_ref()),
        ]
    });
    align_columns(&[heads.map(str::to_owned)].into_iter().chain(members).collect::<Vec<_>>())
}

fn describe_sizes(status: &ClusterStatus) -> Option<String> {
    let store = status.store.map(|StoreSize { used_mib, quota_mib }| {
        format!("keys and history take about {used_mib} MiB of a quota of {quota_mib} MiB")
    });
    let volume = status.smallest_volume.as_ref();
    let volume = volume.map(|it| format!("the smallest volume has {}", it.size));
    store.into_iter().chain(volume).reduce(|all, it| format!("{all}; {it}"))
}

/// The first problem if a person is needed, or else the present step, or else the first warning.
fn problem_or_step(status: &ClusterStatus, verdict: &Verdict) -> String {
    let problem = verdict.problems.first().map(|it| format!("{}: {}: {it}", it.reason, it.title));
    let step = status.operation.as_ref().map(|it| it.step.clone());
    let needs_person = verdict.problems.iter().any(ProblemView::needs_person);
    if needs_person { problem } else { step.or(problem) }.unwrap_or_default()
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |it| it.to_string())
}
