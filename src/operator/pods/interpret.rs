//! Interprets a pod and a volume claim, as the API server returns them: whether the node runs, how
//! it ended, and which member's data the volume holds. Pure: nothing is read here.

use k8s_openapi::api::core::v1::{ContainerState, ContainerStatus, PersistentVolumeClaim, Pod};
use quorate_cluster::{
    DataOwner, Exit, ExitKind, Incarnation, MemberId, NodePhase, NodeReport, Process, Timestamp,
};
use quorate_reconcile::backup::error_in_output;

use super::backup_pods::RESTORE_CONTAINER;
use super::naming::{
    CLUSTER_ID_ANNOTATION, FOUNDING_ID_ANNOTATION, INCARNATION_ANNOTATION, MEMBER_CONTAINER,
    MEMBER_ID_ANNOTATION,
};

/// Reasons for which a container waits and that only a change of the spec can remove.
const PERMANENT_WAIT_REASONS: &[&str] = &[
    "CreateContainerConfigError",
    "CreateContainerError",
    "ErrImageNeverPull",
    "ErrImagePull",
    "ImageInspectError",
    "ImagePullBackOff",
    "InvalidImageName",
    "RunContainerError",
];

const OUT_OF_MEMORY: &str = "OOMKilled: it needs more than spec.resources.limits.memory";

/// A container that has run for less than this may not answer yet.
const STARTUP_GRACE_MS: u64 = 3_000;

/// How long a crash may be the reason why a pod is not ready. The kubelet waits for up to half of
/// this before it starts the container again.
const RECENT_CRASH_MS: u64 = 600_000;

/// What a pod tells of its node.
#[derive(Clone, Debug)]
pub(super) struct PodState {
    pub(super) process: Process,
    /// How the node last ended, from its own report if it left one. For a running node, this is the
    /// problem that its engine reports without ending.
    pub(super) exit: Option<Exit>,
    /// The last report of the node, from its termination message.
    pub(super) last_report: Option<NodeReport>,
    /// Why the pod waits or has failed, as Kubernetes reports it, for people.
    pub(super) detail: Option<String>,
    /// When the container last ended; `None` while it runs.
    pub(super) ended_at: Option<Timestamp>,
}

/// Interprets a pod. `report` is what the node itself reports now, if it answers, and `member` is
/// the member that the pod was made for.
pub(super) fn pod_state(
    pod: Option<&Pod>,
    report: Option<&NodeReport>,
    member: Option<MemberId>,
    now: Timestamp,
) -> PodState {
    let mut pod_state = PodState {
        process: Process::Stopped,
        exit: None,
        last_report: None,
        detail: None,
        ended_at: None,
    };
    let Some(pod) = pod else { return pod_state };
    let status = pod.status.clone().unwrap_or_default();
    if let Some(report) = report {
        pod_state.process = match report.phase {
            NodePhase::Preparing | NodePhase::Barrier => Process::Preparing,
            NodePhase::Running => Process::Running { supervised: true },
            NodePhase::Ended => Process::Stopped,
        };
        pod_state.exit.clone_from(&report.complaint);
        if pod_state.process != Process::Stopped {
            return pod_state;
        }
    }
    if matches!(status.phase.as_deref(), Some("Failed" | "Succeeded")) {
        let reason = status.reason.unwrap_or_else(|| "it ended".to_owned());
        let detail = format!("{reason}: {}", status.message.unwrap_or_default());
        pod_state.detail = Some(detail.clone());
        pod_state.ended_at = Some(now);
        pod_state.exit = Some(Exit { kind: ExitKind::Killed, member, at: now, detail });
        return pod_state;
    }
    let inits = status.init_container_statuses.unwrap_or_default();
    let main = status.container_statuses.unwrap_or_default();
    let main = main.iter().find(|c| c.name == MEMBER_CONTAINER);
    let init_container_failure = || inits.iter().find_map(init_container_failure);
    if let Some(what) =
        inits.iter().chain(main).find_map(permanent_wait_reason).or_else(init_container_failure)
    {
        pod_state.detail = Some(what.clone());
        pod_state.ended_at = Some(now);
        let detail = format!("the pod {} cannot start: {what}", pod_name(pod));
        pod_state.exit = Some(Exit { kind: ExitKind::BadConfig, member, at: now, detail });
        return pod_state;
    }
    let Some(main) = main else {
        pod_state.process = Process::Preparing;
        pod_state.detail = scheduling_failure(pod);
        return pod_state;
    };
    let state = main.state.clone().unwrap_or_default();
    if let Some(running) = &state.running {
        let since = running.started_at.as_ref().map_or(now, |at| to_timestamp(&at.0));
        // The node does not answer: it has just started, or is frozen, or cannot be reached.
        let is_young = now.since(since) < STARTUP_GRACE_MS;
        pod_state.process =
            if is_young { Process::Preparing } else { Process::Running { supervised: true } };
        return pod_state;
    }
    let ended = termination(&state).or_else(|| main.last_state.as_ref().and_then(termination));
    let Some((at, code, message)) = ended else {
        pod_state.process = Process::Preparing;
        // The kubelet reports a pull that hangs like any other start, so the image is named too.
        let reason = state.waiting.and_then(|w| w.reason);
        pod_state.detail = reason.map(|it| format!("{it}, image {}", main.image));
        return pod_state;
    };
    pod_state.ended_at = Some(at);
    pod_state.last_report = message.as_deref().and_then(parse_last_report);
    pod_state.exit =
        pod_state.last_report.as_ref().and_then(|report| report.exit.clone()).or_else(|| {
            let known = ExitKind::ALL.into_iter().find(|k| i32::from(k.code()) == code);
            let kind =
                if code > 128 { ExitKind::Killed } else { known.unwrap_or(ExitKind::Unknown) };
            let detail = match message {
                Some(text) if !text.trim().is_empty() => text.trim_end().to_owned(),
                _ => format!("the container ended with exit code {code}"),
            };
            Some(Exit { kind, member, at, detail })
        });
    pod_state.detail = pod_state.exit.as_ref().map(|e| format!("{}: {}", e.kind, e.detail));
    pod_state
}

/// Why the member's container last failed, if that is recent and the pod is not ready. In a crash
/// loop, this stays the same while the container runs again.
pub(super) fn recent_crash(pod: &Pod, now: Timestamp) -> Option<String> {
    let mut containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    let main = containers.find(|it| it.name == MEMBER_CONTAINER && !it.ready)?;
    let (at, code, message) = main.state.iter().chain(&main.last_state).find_map(termination)?;
    if code == 0 || now.since(at) > RECENT_CRASH_MS || pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    match message.as_deref().and_then(|it| parse_last_report(it)?.exit) {
        Some(Exit { kind: ExitKind::Removed, .. }) => None,
        Some(Exit { kind, detail, .. }) => Some(format!("{kind}: {detail}")),
        // Any other message is the end of the log, which does not say why a process was killed.
        None => message.filter(|it| it == OUT_OF_MEMORY).or(Some(format!("exit code {code}"))),
    }
}

/// Why the only container of a backup job's pod does not run, and when it has ended if it has.
/// `None` while it runs or starts.
pub(super) fn job_failure(pod: &Pod) -> Option<(String, Option<Timestamp>)> {
    let status = pod.status.as_ref()?;
    if status.phase.as_deref() == Some("Failed") {
        let why = status.message.as_deref().unwrap_or("no reason is given");
        return Some((format!("the job's pod has failed: {why}"), Some(Timestamp(0))));
    }
    let Some(container) = status.container_statuses.iter().flatten().next() else {
        return Some((format!("the job's pod has no machine: {}", scheduling_failure(pod)?), None));
    };
    let state = container.state.as_ref().filter(|it| it.running.is_none())?;
    match termination(state).or_else(|| termination(container.last_state.as_ref()?)) {
        Some((at, code, message)) => {
            let message = message.map(|it| it.replace("spec.resources", "spec.backup.resources"));
            Some((
                message.unwrap_or_else(|| format!("the job has ended with code {code}")),
                Some(at),
            ))
        }
        None => Some((permanent_wait_reason(container)?, None)),
    }
}

/// Whether the member's container has never been created.
pub(super) fn lacks_image(pod: &Pod) -> bool {
    let mut containers = pod.status.iter().flat_map(|it| it.container_statuses.iter().flatten());
    !containers.any(|it| it.name == MEMBER_CONTAINER && !it.image_id.is_empty())
}

/// The containers beside the member's that keep its pod out of the Service.
pub(super) fn unready_sidecars(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let containers = pod.status.iter().flat_map(|it| it.container_statuses.iter().flatten());
    containers.filter(|it| it.name != MEMBER_CONTAINER && !it.ready)
}

/// Why one of them has ended or cannot start.
pub(super) fn sidecar_failure(pod: &Pod) -> Option<String> {
    unready_sidecars(pod).filter(|_| pod.metadata.deletion_timestamp.is_none()).find_map(|it| {
        let ended = it.state.iter().chain(&it.last_state).find_map(termination);
        let why =
            permanent_wait_reason(it).or(ended.map(|(_, code, _)| format!("exit code {code}")))?;
        Some(format!("the sidecar {} does not run: {why}", it.name))
    })
}

/// Whether the container with the member runs.
pub(super) fn is_container_running(pod: &Pod) -> bool {
    let main = pod.status.iter().flat_map(|s| s.container_statuses.iter().flatten());
    let state = main.filter(|c| c.name == MEMBER_CONTAINER).find_map(|c| c.state.as_ref());
    state.is_some_and(|state| state.running.is_some())
}

/// The image of the container with the member, as the pod names it.
pub(super) fn member_image(pod: &Pod) -> Option<&str> {
    let containers = &pod.spec.as_ref()?.containers;
    containers.iter().find(|it| it.name == MEMBER_CONTAINER)?.image.as_deref()
}

fn pod_name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

fn permanent_wait_reason(container: &ContainerStatus) -> Option<String> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason =
        waiting.reason.as_deref().filter(|reason| PERMANENT_WAIT_REASONS.contains(reason))?;
    let message = waiting.message.as_deref().unwrap_or_default();
    Some(format!("{reason} ({}): {message}", container.image))
}

/// Why an init container keeps failing; `None` if none does. The member cannot start before it
/// succeeds. An admission webhook may have added the container to the pod.
fn init_container_failure(container: &ContainerStatus) -> Option<String> {
    let now = container.state.as_ref().and_then(|state| state.terminated.as_ref());
    let last = container.last_state.as_ref()?.terminated.as_ref()?;
    if last.exit_code == 0 || now.is_some_and(|now| now.exit_code == 0) {
        return None;
    }
    let ContainerStatus { name, image, .. } = container;
    let reason = last.reason.as_deref().unwrap_or("Error");
    let message = last.message.as_deref().unwrap_or_default().trim();
    let code = last.exit_code;
    if let Some(error) = error_in_output(message, true).filter(|_| name == RESTORE_CONTAINER) {
        return Some(format!("there is no snapshot to start from: {error}"));
    }
    Some(format!(
        "its init container {name} ({image}) fails: {reason}, exit code {code}: {message}"
    ))
}

/// When a container ended, its exit code, and the message that it left; `None` while it runs or
/// waits.
fn termination(state: &ContainerState) -> Option<(Timestamp, i32, Option<String>)> {
    let ended = state.terminated.as_ref()?;
    let at = ended.finished_at.as_ref().map_or(Timestamp(0), |at| to_timestamp(&at.0));
    // A container that was killed for its memory cannot leave a report.
    let message = if ended.reason.as_deref() == Some("OOMKilled") {
        Some(OUT_OF_MEMORY.to_owned())
    } else {
        ended.message.clone()
    };
    Some((at, ended.exit_code, message))
}

/// Finds the node's report, which is one line of JSON, after any other output of the container.
fn parse_last_report(message: &str) -> Option<NodeReport> {
    message.lines().rev().find_map(|line| serde_json::from_str(line).ok())
}

fn scheduling_failure(pod: &Pod) -> Option<String> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let not = conditions.iter().find(|c| c.type_ == "PodScheduled" && c.status == "False")?;
    Some(format!(
        "{}: {}",
        not.reason.as_deref().unwrap_or("Unschedulable"),
        not.message.as_deref().unwrap_or_default()
    ))
}

/// Since when the kubelet has reported a pod as not ready; `None` if it is ready, or was never
/// probed.
pub(super) fn unready_since(pod: &Pod) -> Option<Timestamp> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let ready = conditions.iter().find(|c| c.type_ == "Ready" && c.status != "True")?;
    Some(to_timestamp(&ready.last_transition_time.as_ref()?.0))
}

/// Whether the scheduler finds no machine for the pod at present.
pub(super) fn is_unschedulable(pod: &Pod) -> bool {
    scheduling_failure(pod).is_some()
}

pub(super) fn to_timestamp(at: &k8s_openapi::jiff::Timestamp) -> Timestamp {
    Timestamp(u64::try_from(at.as_millisecond()).unwrap_or_default())
}

/// Which member's data a volume holds, from the annotations of its claim.
pub(super) fn volume_data_owner(claim: &PersistentVolumeClaim) -> Option<DataOwner> {
    let of = |key: &str| claim.metadata.annotations.as_ref()?.get(key)?.parse().ok();
    Some(DataOwner {
        cluster: quorate_cluster::ClusterId(hex_annotation(claim, CLUSTER_ID_ANNOTATION)?),
        member: of(MEMBER_ID_ANNOTATION)?,
        founding: hex_annotation(claim, FOUNDING_ID_ANNOTATION).map(quorate_cluster::FoundingId),
    })
}

/// Which data directory of the member a volume holds, from the annotations of its claim.
pub(super) fn volume_incarnation(claim: &PersistentVolumeClaim) -> Option<Incarnation> {
    hex_annotation(claim, INCARNATION_ANNOTATION).map(Incarnation)
}

/// The number that an annotation of the claim has in hexadecimal digits.
fn hex_annotation(claim: &PersistentVolumeClaim, key: &str) -> Option<u64> {
    u64::from_str_radix(claim.metadata.annotations.as_ref()?.get(key)?, 16).ok()
}

/// When somebody deleted a claim that still exists because a pod uses it. Kubernetes removes it
/// together with that pod.
pub(super) fn volume_deleted_at(claim: &PersistentVolumeClaim) -> Option<Timestamp> {
    claim.metadata.deletion_timestamp.as_ref().map(|at| to_timestamp(&at.0))
}

/// Whether the data of a volume is lost, or will be lost with its pod.
pub(super) fn is_volume_lost(claim: &PersistentVolumeClaim) -> bool {
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    claim.metadata.deletion_timestamp.is_some() || phase == Some("Lost")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod_state_with_init_container(init: &Value) -> PodState {
        let waits = json!({"waiting": {"reason": "PodInitializing"}});
        let status = |name: &str, state: &Value, last: &Value| {
            json!({
                "name": name, "image": "quorate:dev", "imageID": "", "ready": false,
                "restartCount": 0, "state": state, "lastState": last,
            })
        };
        let made = serde_json::from_value(json!({
            "metadata": {"name": "c-0-abcde"},
            "status": {
                "phase": "Pending",
                "initContainerStatuses": [status("quorate", &init["state"], &init["lastState"])],
                "containerStatuses": [status(MEMBER_CONTAINER, &waits, &json!({}))],
            },
        }));
        pod_state(Some(&made.expect("a pod")), None, None, Timestamp(5))
    }

    #[test]
    fn a_container_that_was_killed_for_its_memory_names_the_field_to_raise() {
        let state = serde_json::from_value(json!({"terminated": {
            "exitCode": 137, "reason": "OOMKilled", "finishedAt": "2026-01-01T00:00:00Z",
        }}));
        let (_, code, message) = termination(&state.expect("a state")).expect("it has ended");
        assert_eq!(code, 137);
        assert!(message.expect("a message").contains("spec.resources.limits.memory"));
    }

    #[test]
    fn an_init_container_that_fails_is_named_with_its_reason() {
        let failed = json!({"terminated": {
            "exitCode": 1, "reason": "Error", "message": "cannot write /quorate-bin/quorate\n",
        }});
        let waits = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        // The kubelet restarts the container again and again; the reported reason has to stay the
        // same.
        for state in [&waits, &json!({"running": {}}), &failed] {
            let pod_state =
                pod_state_with_init_container(&json!({"state": state, "lastState": failed}));
            let detail = pod_state.exit.expect("it does not start").detail;
            for part in ["c-0-abcde", "quorate (quorate:dev)", "exit code 1", "cannot write"] {
                assert!(detail.contains(part), "{detail}");
            }
            assert_eq!(pod_state.process, Process::Stopped);
        }
        let done = json!({"terminated": {"exitCode": 0}});
        let pod_state = pod_state_with_init_container(&json!({"state": done, "lastState": failed}));
        assert_eq!((pod_state.process, pod_state.exit), (Process::Preparing, None));
    }
}
