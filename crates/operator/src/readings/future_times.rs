//! Dates the times of pods and claims that lie in the future by when they were first seen, so that
//! a wrong clock of a kubelet or of the API server stops no timer (safety 8).
//!
//! Only the operator's copies change. It never writes these fields.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use quorate_cluster::Timestamp;
use quorate_cluster::time::FutureTimes;

use crate::resource::status::{from_kubernetes_time, to_kubernetes_time};

/// Dates when a pod was created and deleted, and when its conditions and containers have changed.
pub(crate) fn date_pod(times: &mut FutureTimes, pod: &mut Pod, now: Timestamp) {
    date_metadata(times, &mut pod.metadata, now);

    let Some(status) = &mut pod.status else { return };
    for condition in status.conditions.iter_mut().flatten() {
        date(times, condition.last_transition_time.as_mut(), 0, now);
    }

    let containers =
        status.container_statuses.iter_mut().chain(&mut status.init_container_statuses);
    for state in containers
        .flatten()
        .flat_map(|container| container.state.iter_mut().chain(&mut container.last_state))
    {
        date(times, state.running.as_mut().and_then(|running| running.started_at.as_mut()), 0, now);
        date(times, state.terminated.as_mut().and_then(|ended| ended.finished_at.as_mut()), 0, now);
    }
}

/// Dates when an object was created and deleted.
pub(crate) fn date_metadata(times: &mut FutureTimes, metadata: &mut ObjectMeta, now: Timestamp) {
    date(times, metadata.creation_timestamp.as_mut(), 0, now);
    // The time of a deletion is the end of its grace period.
    let grace_seconds = metadata.deletion_grace_period_seconds.unwrap_or(0).unsigned_abs();
    date(times, metadata.deletion_timestamp.as_mut(), grace_seconds.saturating_mul(1000), now);
}

/// Dates a time that was `ahead_ms` in the future on purpose when it was written.
fn date(times: &mut FutureTimes, time: Option<&mut Time>, ahead_ms: u64, now: Timestamp) {
    let Some(time) = time else { return };
    let written_at = Timestamp(from_kubernetes_time(time).0.saturating_sub(ahead_ms));
    if written_at.is_in_future(now) {
        // Kubernetes' times have whole seconds, and rounding down would shorten a delay.
        let noticed_at = times.date(written_at, now).0.next_multiple_of(1000);
        *time = to_kubernetes_time(Timestamp(noticed_at.saturating_add(ahead_ms)));
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::Process;
    use serde_json::json;

    use super::*;
    use crate::names::MEMBER_CONTAINER;
    use crate::readings::interpret::{self, is_termination_overdue};

    #[test]
    fn a_pod_from_the_future_gets_its_whole_grace_periods_and_no_more() {
        let next_year = to_kubernetes_time(Timestamp(365 * 86_400_000));
        let container = json!({
            "name": MEMBER_CONTAINER, "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"running": {"startedAt": next_year}},
        });
        let pod = json!({
            "metadata": {"deletionTimestamp": next_year, "deletionGracePeriodSeconds": 600},
            "status": {"phase": "Running", "containerStatuses": [container]},
        });

        let mut times = FutureTimes::default();
        let seen = [1000, 1600, 2000].map(|second| {
            let mut pod = serde_json::from_value(pod.clone()).unwrap();
            let now = Timestamp(second * 1000);
            date_pod(&mut times, &mut pod, now);
            let is_overdue = is_termination_overdue(&pod, now);
            pod.metadata.deletion_timestamp = None;
            (
                interpret::pod_state(Some(&pod), None, None, now).process == Process::Preparing,
                is_overdue,
            )
        });
        assert_eq!(seen, [(true, false), (false, false), (false, true)]);
    }
}
