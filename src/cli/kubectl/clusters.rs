//! Prints `kubectl quorate status`. It only formats the status of a cluster and the verdict on it.

use quorate_plan::report::{ClusterHealth, ProblemView};

use crate::access::{
    ClusterStatus, KubeOptions, Kubernetes, NO_OPERATOR, ResourceReport, StoreSize, Verdict,
};
use crate::cli::certificates::cert;
use crate::cli::prelude::*;
use crate::cli::status;
use crate::cli::terminal::view;

/// Prints one line for each cluster of the namespace, or of all namespaces.
pub(in crate::cli) async fn print_clusters(
    options: KubeOptions,
    is_everywhere: bool,
    output: OutputArg,
) -> Result<ExitCode> {
    let kubernetes = Kubernetes::connect(options).await?;
    let clusters = kubernetes.list(is_everywhere).await?;
    warn_of(clusters.iter().any(|it| it.is_operator_ready == Some(false)).then_some(NO_OPERATOR));
    let rows = clusters.iter().map(|ResourceReport { object, verdict, .. }| {
        let (status, metadata) = (object.status.clone().unwrap_or_default(), &object.metadata);
        [
            metadata.namespace.clone().filter(|_| is_everywhere).unwrap_or_default(),
            metadata.name.clone().unwrap_or_default(),
            or_dash(status.phase),
            format!("{}/{}", status.ready_replicas, object.spec.replicas.unwrap_or_default()),
            or_dash(status.leader.as_ref()),
            problem_or_step(&status, verdict),
        ]
    });
    let namespace = if is_everywhere { "NAMESPACE" } else { "" };
    let objects: Vec<_> = clusters.iter().map(|it| &it.object).collect();
    output.print(&objects, || match objects.len() {
        0 if is_everywhere => vec!["no clusters in any namespace".to_owned()],
        0 => vec![format!("no clusters in the namespace {}", kubernetes.namespace())],
        _ => table([namespace, "CLUSTER", "PHASE", "READY", "LEADER", "NOW"], rows),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Prints one cluster with its members. The exit code tells how healthy the cluster is.
pub(in crate::cli) fn print_cluster(
    ResourceReport { object, verdict, .. }: &ResourceReport,
    output: OutputArg,
) -> Result<ExitCode> {
    warn_of(verdict.stale);
    output.print(object, || status_lines(&object.status.clone().unwrap_or_default(), verdict))?;
    Ok(ExitCode::from(exit_code(verdict)))
}

/// A cluster that is being bootstrapped is at work, but does not serve yet.
pub(in crate::cli) fn exit_code(verdict: &Verdict) -> u8 {
    if verdict.serves || verdict.health == Some(ClusterHealth::Degraded) {
        status::exit_code(verdict.health.unwrap_or(ClusterHealth::Working))
    } else {
        EXIT_NO_QUORUM
    }
}

/// All that is printed of one cluster.
pub(in crate::cli) fn status_lines(status: &ClusterStatus, verdict: &Verdict) -> Vec<String> {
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
        .chain(status.restore.as_ref().map(|restore| ("restored", restore.to_string())))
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
            or_dash(it.role.map(view::role_word)),
            it.health.to_string(),
            or_dash(it.version.as_ref()),
            or_dash(it.pod.as_ref()),
            or_dash(it.volume.as_ref()),
            or_dash(it.machine.as_ref()),
        ]
    });
    table(heads, members)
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
