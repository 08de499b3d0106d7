//! The conditions that follow from a status and the report. Pure: nothing is read or written here.

use quorate_cluster::{NodeName, Observed};
use quorate_plan::report::{NodeHealth, Report};
use quorate_plan::{Obstacle, Step};

use super::SPEC_REFUSED;
use super::status::{Blocked, ClusterStatus};

type ConditionParts = (&'static str, bool, &'static str, String);

pub(super) fn cluster_conditions(
    status: &ClusterStatus,
    seen: &Observed,
    report: &Report,
    (is_available, is_paused): (bool, bool),
    problem: Option<(&'static str, String)>,
) -> [ConditionParts; 6] {
    let step = &report.step;
    let why = match &seen.members {
        quorate_cluster::ReadResult::Unknown(_) if is_available => {
            "a quorum answered a moment ago".to_owned()
        }
        quorate_cluster::ReadResult::Known(_) => {
            format!("{} of {} voters are healthy", status.healthy_voters(), status.voting_members)
        }
        quorate_cluster::ReadResult::Unknown(why) | quorate_cluster::ReadResult::Refused(why) => {
            why.clone()
        }
    };
    let is_done = *step == Step::Done && status.operation.is_none();
    let blocked = status.blocked.as_ref();
    let is_progressing = !is_done && !matches!(step, Step::Blocked { .. }) && !is_paused;
    let under_way = status.operation.as_ref().map(|o| o.step.clone()).unwrap_or_default();
    let unhealthy: Vec<&NodeName> =
        report.nodes.iter().filter(|it| *it.1 != NodeHealth::Healthy).map(|it| it.0).collect();
    let is_degraded = !unhealthy.is_empty() || blocked.is_some() || problem.is_some();
    let names: Vec<_> = unhealthy.iter().map(ToString::to_string).collect();
    let of_blocked = |b: &Blocked| format!("{}; {}", b.message, b.unblock);
    let is_lost = matches!(step, Step::Blocked { why: Obstacle::RecoveryRequired(_) });
    let recovery = blocked.filter(|_| is_lost);
    let is_ready = is_done && blocked.is_none();
    let lasting_failure =
        problem.clone().filter(|(reason, _)| matches!(*reason, "Refused" | "Failing"));
    [
        (
            "Ready",
            is_ready,
            match blocked {
                _ if is_ready => "AsWanted",
                Some(blocked) if blocked.reason == SPEC_REFUSED => SPEC_REFUSED,
                Some(_) => "Blocked",
                None if is_paused => "Paused",
                None => lasting_failure.as_ref().map_or("UnderWay", |(reason, _)| reason),
            },
            match blocked {
                _ if is_ready => why.clone(),
                Some(blocked) => of_blocked(blocked),
                None => lasting_failure.map_or_else(|| under_way.clone(), |(_, what)| what),
            },
        ),
        ("Available", is_available, if is_available { "Quorum" } else { "NoQuorum" }, why),
        (
            "Progressing",
            is_progressing,
            if blocked.is_some() && !is_progressing {
                "Blocked"
            } else if is_done {
                "AsWanted"
            } else {
                "UnderWay"
            },
            under_way,
        ),
        (
            "Degraded",
            is_degraded,
            match (blocked, &problem) {
                (Some(blocked), _) if blocked.reason == SPEC_REFUSED => SPEC_REFUSED,
                (Some(_), _) => "Blocked",
                (None, Some((reason, _))) => reason,
                (None, None) if !unhealthy.is_empty() => "NotHealthy",
                (None, None) => "AllHealthy",
            },
            match (blocked, problem) {
                (Some(blocked), _) => of_blocked(blocked),
                (None, Some((_, what))) if unhealthy.is_empty() => what,
                (None, Some((_, what))) => format!("{what}; not healthy: {}", names.join(", ")),
                (None, None) => names.join(", "),
            },
        ),
        (
            "Paused",
            is_paused,
            if is_paused { "Asked" } else { "NotAsked" },
            if is_paused {
                "spec.paused is set: no member is changed".to_owned()
            } else {
                String::new()
            },
        ),
        (
            "RecoveryRequired",
            recovery.is_some(),
            if recovery.is_some() { "QuorumLost" } else { "NotRequired" },
            recovery.map(of_blocked).unwrap_or_default(),
        ),
    ]
}
