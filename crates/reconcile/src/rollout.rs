//! Finds the canaries of a change, and remembers how they fare (safety 49).

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::{Client, ClientError, Refusal, TimeLimit};
use quorate_cluster::backup::BackupStatus;
use quorate_cluster::rollout::{
    BackupCoverage, Canary, ObservedRollout, Program, RolloutRecord, Setup, TestWrite,
};
use quorate_cluster::time::parse_time;
use quorate_cluster::{
    BackupMode, Health, NodeName, Observed, ObservedNode, ObservedReleases, ObservedStore, Process,
    Role, Timestamp, Wanted,
};
use quorate_plan::proof::{TEST_WRITE_BYTES, needs_test_write};

/// A canary may be late or behind for this long, as in an election, before its time begins again.
const MAX_LAPSE_MS: u64 = 3_000;
/// A canary that applies entries this much later than the fastest member still keeps up.
const MAX_LAG_MS: u64 = 2_000;

/// What a platform has read of a change.
#[derive(Debug, Default)]
pub struct RolloutReadings {
    /// What was recorded earlier.
    pub record: RolloutRecord,
    /// See [`ObservedRollout::unreadable`].
    pub unreadable: Option<String>,
    /// What the spec and the installed binaries ask for.
    pub target: Setup,
    /// The programs of the nodes whose `outdated` tells whether they were started with `target`.
    pub programs: BTreeMap<NodeName, Program>,
    /// See [`Canary::fault`].
    pub faults: BTreeMap<NodeName, String>,
    /// The nodes that clients cannot reach, even if their members are healthy.
    pub unready: BTreeSet<NodeName>,
    /// The state of the backups.
    pub backup: Option<BackupStatus>,
    /// See [`ObservedRollout::is_queued`].
    pub is_queued: bool,
    /// See [`ObservedRollout::releases`].
    pub releases: ObservedReleases,
}

impl RolloutReadings {
    /// See [`RolloutRecord::fallback`].
    pub fn fallback(&self, wanted: &Wanted) -> Option<&Setup> {
        self.record.fallback(&self.target, wanted.rollout.restarted_at.as_deref())
    }
}

/// The canaries of the last observation. If they are lost, they are judged from the beginning.
#[derive(Debug, Default)]
pub(crate) struct CanaryHistory {
    /// Each with the state of its process. A former canary has `None` until it is restarted.
    nodes: BTreeMap<NodeName, Option<(Canary, LastSeen)>>,
    target: Setup,
    /// The highest index that any member had applied at the last two samples, the older one first.
    applied_indexes: [u64; 2],
    sampled_at: Timestamp,
}

/// The state of a canary's process at the last observation.
#[derive(Clone, Copy, Debug)]
enum LastSeen {
    Absent,
    Preparing,
    Running,
    /// It seems to prepare right after it has run. So does a process that holds its lock while it dies.
    Ending,
}

impl CanaryHistory {
    /// Also puts the nodes on trial that run with a setup that has not passed.
    pub(crate) fn observe(
        &mut self,
        wanted: &Wanted,
        readings: RolloutReadings,
        nodes: &mut BTreeMap<NodeName, ObservedNode>,
        stores: &BTreeMap<NodeName, ObservedStore>,
        now: Timestamp,
    ) -> ObservedRollout {
        let RolloutReadings {
            record,
            unreadable,
            target,
            programs,
            mut faults,
            unready,
            backup,
            is_queued,
            releases,
        } = readings;
        let is_same_target = std::mem::replace(&mut self.target, target.clone()) == target;
        if now.since(self.sampled_at) >= MAX_LAG_MS {
            let highest = stores.values().map(|it| it.applied_index).max().unwrap_or(0);
            (self.applied_indexes, self.sampled_at) = ([self.applied_indexes[1], highest], now);
        }
        let [due_index, _] = self.applied_indexes;
        let mut rollout = ObservedRollout {
            is_complete: wanted.nodes.keys().all(|it| programs.contains_key(it)),
            backup: backup_coverage(wanted, &record, &target, backup.unwrap_or_default()),
            record,
            target,
            is_queued,
            unreadable,
            releases,
            ..ObservedRollout::default()
        };
        let failure = rollout.failure(wanted).cloned();
        let is_any_outdated = nodes.values().any(|it| it.outdated);
        let is_change = |program: &Program| {
            rollout.record.proven.as_ref().map_or(is_any_outdated, |it| {
                !it.is_configured_like(&rollout.target) || rollout.record.is_new(&program.id)
            })
        };
        let mut earlier = std::mem::take(&mut self.nodes);
        for (name, node) in nodes.iter_mut().filter(|(it, _)| wanted.nodes.contains_key(*it)) {
            let last = earlier.remove(name);
            // An agent learns a moment after the others that a rollback is over.
            let program = programs.get(name).filter(|it| !it.is_rolled_back);
            rollout.is_complete &= program.is_some();
            let program = program.filter(|it| failure.is_none() && is_change(it));
            rollout.affected.extend(program.map(|_| name.clone()));
            let has_failed_setup = failure.as_ref().is_some_and(|it| {
                it.canaries.contains(name) && (node.outdated || !it.is_rolled_back)
            });
            if let Some(program) = program.filter(|_| !node.outdated) {
                let last = last.flatten().filter(|_| is_same_target);
                let serves = matches!(
                    node.health,
                    Health::Answers { role: Role::Voter, has_leader: true, .. }
                ) && stores.get(name).is_some_and(|it| it.applied_index >= due_index)
                    && !unready.contains(name);
                let relay_fault = find_relay_fault(&rollout, stores.get(name));
                let serves = serves && relay_fault.is_none();
                let (canary, seen) = follow_canary(last, &node.process, serves, now);
                let fault = faults.remove(name).or(relay_fault);
                let last_exit = node.exit.as_ref().map(|it| it.detail.clone()).or(canary.last_exit);
                let canary = Canary { program: program.clone(), fault, last_exit, ..canary };
                rollout.canaries.insert(name.clone(), canary.clone());
                self.nodes.insert(name.clone(), Some((canary, seen)));
            } else if has_failed_setup || last.is_some() && node.outdated {
                self.nodes.insert(name.clone(), None);
            }
            node.on_trial |= self.nodes.contains_key(name);
        }
        rollout
    }

    /// Sends a write to each canary that serves and has not taken one yet, and notes the result in `seen`.
    pub(crate) async fn test_writes(
        &mut self,
        client: &Client,
        urls: &BTreeMap<NodeName, String>,
        wanted: &Wanted,
        seen: &mut Observed,
    ) {
        let client = client.sharing_connections(TimeLimit::QuorumRead);
        for (name, (canary, _)) in
            self.nodes.iter_mut().filter_map(|(n, it)| Some((n, it.as_mut()?)))
        {
            let is_due =
                canary.served_at == Some(seen.now) && canary.test_write != TestWrite::Passed;
            let Some(url) = urls.get(name).filter(|_| is_due) else { continue };
            canary.test_write = if needs_test_write(wanted, seen, name) {
                let is_moving = seen.stores.get(name).is_some_and(|it| it.moves.is_some());
                judge_write(client.test_write(url, TEST_WRITE_BYTES).await, is_moving)
            } else {
                TestWrite::Passed
            };
            seen.rollout.canaries.insert(name.clone(), canary.clone());
        }
    }
}

/// A cluster that `is_moving` may be a standby or handed over. It then refuses every write, but only
/// after the write has passed the member's limits.
fn judge_write(result: Result<(), ClientError>, is_moving: bool) -> TestWrite {
    let Err(error) = result else { return TestWrite::Passed };
    if let Some(limit) = error.exceeded_limit() {
        return TestWrite::Refused(limit.to_owned());
    }
    match error {
        ClientError::Refused { why: Refusal::NoSpace | Refusal::Corrupt, .. } => TestWrite::Passed,
        ClientError::Other { .. } if is_moving => TestWrite::Passed,
        error => TestWrite::Failed(error.to_string()),
    }
}

/// A member is healthy with wrong endpoints of its source, although its relayed clients all fail. With the same
/// endpoints as before, the source is at fault and not the change.
fn find_relay_fault(rollout: &ObservedRollout, store: Option<&ObservedStore>) -> Option<String> {
    let [former, new] = [rollout.record.proven.as_ref()?, &rollout.target]
        .map(|it| it.settings.get("standby-endpoints"));
    (store?.moves.as_ref()?.lacks_source && former != new)
        .then(|| "the source does not answer it at the new spec.standby.endpoints".to_owned())
}

fn follow_canary(
    last: Option<(Canary, LastSeen)>,
    process: &Process,
    serves: bool,
    now: Timestamp,
) -> (Canary, LastSeen) {
    let new = || (Canary { since: now, ..Canary::default() }, LastSeen::Absent);
    let (mut canary, last_process) = last.unwrap_or_else(new);
    let (has_ended, seen) = match (last_process, process) {
        // The kubelet can start a container again between two observations.
        (LastSeen::Running, Process::Preparing) => (true, LastSeen::Ending),
        (LastSeen::Ending, Process::Preparing) => (false, LastSeen::Ending),
        (LastSeen::Running | LastSeen::Preparing, Process::Stopped) => (true, LastSeen::Absent),
        (_, Process::Preparing) => (false, LastSeen::Preparing),
        (_, Process::Running { .. }) => (false, LastSeen::Running),
        (_, Process::Stopped | Process::Unknown(_)) => (false, LastSeen::Absent),
    };
    if has_ended {
        (canary.exits, canary.test_write) = (canary.exits + 1, TestWrite::Untried);
    }
    if serves {
        canary.serving_since.get_or_insert(now);
        canary.served_at = Some(now);
    } else if has_ended || canary.served_at.is_some_and(|at| now.since(at) > MAX_LAPSE_MS) {
        canary.serving_since = None;
    }
    (canary, seen)
}

fn backup_coverage(
    wanted: &Wanted,
    record: &RolloutRecord,
    target: &Setup,
    status: BackupStatus,
) -> BackupCoverage {
    let last_full = status.last_full.and_then(|it| parse_time(&it.time));
    let has_new_full =
        record.full_requested_for.as_ref() == Some(target) && last_full >= record.full_requested_at;
    match wanted.rollout.backups {
        None => BackupCoverage::Sufficient,
        Some(BackupMode::Continuous) if status.ready => BackupCoverage::Sufficient,
        Some(BackupMode::FullsOnly) if status.ready && has_new_full => BackupCoverage::Sufficient,
        Some(_) => status.problem.map_or(BackupCoverage::Pending, BackupCoverage::Failing),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_canary_begins_again_after_a_hang_or_an_exit_but_not_after_one_late_answer() {
        let (runs, mut last) = (Process::Running { supervised: true }, None);
        for (second, process, serves, since, exits) in [
            (0, &Process::Stopped, false, None, 0),
            (1, &runs, true, Some(1), 0),
            (4, &runs, false, Some(1), 0),
            (5, &runs, false, None, 0),
            (6, &runs, true, Some(6), 0),
            (7, &Process::Preparing, false, None, 1),
            (8, &Process::Preparing, false, None, 1),
            (9, &Process::Stopped, false, None, 1),
            (10, &Process::Preparing, false, None, 1),
            (11, &Process::Stopped, false, None, 2),
            (12, &Process::Stopped, false, None, 2),
        ] {
            let (canary, seen) = follow_canary(last, process, serves, Timestamp(second * 1000));
            assert_eq!((canary.serving_since.map(|it| it.0 / 1000), canary.exits), (since, exits));
            last = Some((canary, seen));
        }
    }
}
