//! Every phase, reason and condition that Kubernetes gives a pod or a claim, and what it means here.
//! They are those of `core/v1/types.go`, and of the packages of `pkg/kubelet` that the rows name.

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

const NOW: Timestamp = Timestamp(1_800_000_000_000);
const LONG_AGO: &str = "2026-01-01T00:00:00Z";
const RUNS: Process = Process::Running { supervised: true };

fn container_status(name: &str, state: &Value) -> Value {
    json!({"name": name, "image": "i", "imageID": "", "ready": false, "restartCount": 0, "state": state})
}

/// A pod in which the member and the backup job have this state, beside a sidecar that runs.
fn pod_with(mut status: Value, state: Option<&Value>) -> Pod {
    if let Some(state) = state {
        let own = [BACKUP_CONTAINER, MEMBER_CONTAINER].map(|name| container_status(name, state));
        status["containerStatuses"] =
            json!([container_status("agent", &running()), own[0], own[1]]);
    }
    serde_json::from_value(json!({"metadata": {"name": "c-0-bcdfg"}, "status": status})).unwrap()
}

fn running() -> Value {
    json!({"running": {"startedAt": LONG_AGO}})
}

fn terminated(reason: &str, code: i32) -> Value {
    json!({"terminated": {"reason": reason, "exitCode": code, "finishedAt": LONG_AGO}})
}

fn verdict(pod: &Pod) -> (Process, Option<ExitKind>) {
    let state = pod_state(Some(pod), None, None, NOW);
    (state.process, state.exit.map(|exit| exit.kind))
}

#[test]
fn a_pod_that_has_ended_is_made_again_whatever_its_reason_and_its_containers_say() {
    // From `eviction`, `preemption`, `nodeshutdown`, `lifecycle`, `sysctl` and the active deadline.
    let reasons = [
        "Evicted",
        "Preempting",
        "Terminated",
        "NodeShutdown",
        "DeadlineExceeded",
        "OutOfcpu",
        "OutOfmemory",
        "OutOfpods",
        "NodeAffinity",
        "UnexpectedAdmissionError",
        "AppArmor",
        "SysctlForbidden",
        "TopologyAffinityError",
        "PodOSNotSupported",
    ];
    let disruptions = [
        "TerminationByKubelet",
        "PreemptionByScheduler",
        "EvictionByEvictionAPI",
        "DeletionByTaintManager",
        "DeletionByPodGC",
    ];

    let disrupted = |reason| json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason}]});
    let causes = reasons.map(|reason| (reason, json!({"reason": reason})));
    let states = [terminated("Completed", 0), terminated("ContainerStatusUnknown", 137), running()];

    for (cause, mut status) in
        causes.into_iter().chain(disruptions.map(|reason| (reason, disrupted(reason))))
    {
        for phase in ["Succeeded", "Failed"] {
            status["phase"] = json!(phase);
            for state in states.iter().map(Some).chain([None]) {
                let pod = pod_with(status.clone(), state);
                assert!(has_ended(&pod), "{status}");
                assert_eq!(verdict(&pod), (Process::Stopped, Some(ExitKind::Killed)), "{status}");
                let (why, ended_at) = job_failure(&pod).expect("the job does not run");
                assert!(why.contains(cause) && ended_at == Some(Timestamp(0)), "{status}: {why}");
            }
        }
    }
}

#[test]
fn a_container_is_starting_running_ended_or_refused() {
    let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
    let mut rows = vec![
        (waiting("ContainerCreating"), Process::Preparing, None),
        (waiting("PodInitializing"), Process::Preparing, None),
        (running(), RUNS, None),
        (terminated("Completed", 0), Process::Stopped, Some(ExitKind::Clean)),
        (terminated("OOMKilled", 137), Process::Stopped, Some(ExitKind::Killed)),
        (terminated("ContainerStatusUnknown", 137), Process::Stopped, Some(ExitKind::Killed)),
        // containerd reports this after a reboot.
        (terminated("Unknown", 255), Process::Stopped, Some(ExitKind::Killed)),
        (terminated("StartError", 128), Process::Stopped, Some(ExitKind::Unknown)),
    ];

    // From `images`, `kuberuntime` and `container`, and the errors of the CRI.
    for reason in [
        "ErrImagePull",
        "ImagePullBackOff",
        "ErrImageNeverPull",
        "ImageInspectError",
        "InvalidImageName",
        "RegistryUnavailable",
        "SignatureValidationFailed",
        "CreateContainerConfigError",
        "CreateContainerError",
        "PreCreateHookError",
        "PreStartHookError",
        "PostStartHookError",
        "RunContainerError",
    ] {
        rows.push((waiting(reason), Process::Stopped, Some(ExitKind::BadConfig)));
    }

    for cache in ["configmap", "secret"] {
        let mut state = waiting("CreateContainerConfigError");
        state["waiting"]["message"] =
            json!(format!("failed to sync {cache} cache: timed out waiting for the condition"));
        rows.push((state, Process::Preparing, None));
    }

    for (state, process, exit) in rows {
        for phase in ["Pending", "Running", "Unknown"] {
            let pod = pod_with(json!({"phase": phase}), Some(&state));
            assert!(!has_ended(&pod));
            assert_eq!(verdict(&pod), (process.clone(), exit), "{phase} {state}");
            assert_eq!(job_failure(&pod).is_some(), exit.is_some(), "{phase} {state}");
        }
    }
}

#[test]
fn no_condition_and_no_restarting_proxy_makes_a_running_member_count_as_stopped() {
    for kind in [
        "Ready",
        "ContainersReady",
        "Initialized",
        "PodReadyToStartContainers",
        "DisruptionTarget",
        "PodResizePending",
        "PodResizeInProgress",
        "AllContainersRestarting",
    ] {
        for is in ["True", "False", "Unknown"] {
            let conditions = json!([{"type": kind, "status": is}]);
            let status =
                json!({"phase": "Running", "reason": "NodeLost", "conditions": conditions});
            assert_eq!(verdict(&pod_with(status, Some(&running()))), (RUNS, None), "{kind} {is}");
        }
    }

    let mut proxy = container_status("proxy", &json!({"waiting": {"reason": "CrashLoopBackOff"}}));
    proxy["lastState"] = terminated("Error", 1);
    let with = |proxy: &Value, state| {
        verdict(&pod_with(
            json!({"phase": "Running", "initContainerStatuses": [proxy]}),
            Some(&state),
        ))
    };
    assert_eq!(with(&proxy, running()), (RUNS, None));

    proxy["state"] = running();
    proxy["ready"] = json!(true);
    assert_eq!(
        with(&proxy, terminated("Unknown", 255)),
        (Process::Stopped, Some(ExitKind::Killed))
    );
}

#[test]
fn a_pod_without_a_machine_is_starting_and_says_why() {
    for reason in ["Unschedulable", "SchedulingGated", "SchedulerError"] {
        let conditions = json!([{"type": "PodScheduled", "status": "False", "reason": reason}]);
        let pod = pod_with(json!({"phase": "Pending", "conditions": conditions}), None);
        assert_eq!(verdict(&pod), (Process::Preparing, None));
        assert!(scheduling_failure(&pod).is_some_and(|why| why.starts_with(reason)));
    }
    assert!(!is_unschedulable(&pod_with(json!({"phase": "Pending"}), None)));
}

#[test]
fn a_claim_is_lost_only_in_that_phase_and_cannot_grow_only_if_its_driver_has_given_up() {
    for (phase, condition, resize, is_lost, is_infeasible) in [
        ("Pending", "", "", false, false),
        ("Lost", "", "", true, false),
        ("Bound", "Resizing", "ControllerResizeInProgress", false, false),
        ("Bound", "FileSystemResizePending", "NodeResizePending", false, false),
        ("Bound", "ControllerResizeError", "ControllerResizeInProgress", false, false),
        ("Bound", "ControllerResizeError", "ControllerResizeInfeasible", false, true),
        ("Bound", "NodeResizeError", "NodeResizeInProgress", false, false),
        ("Bound", "NodeResizeError", "NodeResizeInfeasible", false, true),
        ("Bound", "ModifyingVolume", "", false, false),
        ("Bound", "ModifyVolumeError", "", false, false),
    ] {
        let status = json!({
            "phase": phase, "allocatedResourceStatuses": {"storage": resize},
            "conditions": [{"type": condition, "status": "True", "message": "too large"}],
        });
        let claim = serde_json::from_value(json!({"status": status})).unwrap();
        assert_eq!(is_volume_lost(&claim), is_lost, "{status}");
        let expected = is_infeasible.then(|| format!("{resize}: too large"));
        assert_eq!(infeasible_expansion(&claim), expected, "{status}");
    }
}
