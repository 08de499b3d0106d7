//! What a member reports of the move. The problems have no figure that changes, because each new text is an Event.

use quorate_cluster::moves::{HashComparison, MovePhase, MoveStatus};
use quorate_cluster::time::format_time;
use quorate_cluster::{ClusterId, Fault, FixedBy, Timestamp};
use quorate_engine::apply::moves::{MoveState, Phase};
use quorate_engine::replica::Replica;
use quorate_io::clock::Clock;

use super::job::{Activity, Progress};
use super::{Standby, TICK};

/// The status travels in a header, and has each cause twice.
const MAX_CAUSE_CHARS: usize = 600;
const MAX_HEALTHY_LAG_MILLIS: u64 = 60_000;

pub(super) fn hashes_differ() -> Fault {
    Fault::new(
        "the hashes of the standby and its source differ",
        "check the source with `etcdctl endpoint hashkv --cluster`, and if its members agree, create the standby again",
    )
}

pub(super) fn no_source() -> Fault {
    let fix = "put it back, or stop the source for good and force the promotion";
    Fault::new(MoveStatus::NO_SOURCE, fix).fixed_by(FixedBy::ForcingPromotion)
}

impl Standby {
    pub(super) fn report(&self) -> Option<MoveStatus> {
        let (state, job) = (self.state(), self.job.lock().upgrade());
        let phase = match state.phase() {
            _ if state.is_handed_over => MovePhase::HandedOver,
            Phase::Primary => self.source.as_ref().map(|_| MovePhase::Ignored)?,
            Phase::Copying => MovePhase::Copying,
            Phase::Following => MovePhase::Following,
            Phase::Switching | Phase::Aborting => MovePhase::Switching,
            Phase::Promoted => MovePhase::Promoted,
        };
        let progress = job.as_ref().map(|it| it.progress.lock());
        let caught_up = progress.as_ref().and_then(|it| it.caught_up);
        let complete_until = caught_up
            .map(|it| it.0)
            .or(Some(Timestamp(state.complete_until)))
            .filter(|it| it.0 > 0 && state.is_standby());
        let lag_millis = complete_until.map(|time| {
            // The lag is measured once a second, unless the last measurement still waits for its revision.
            let last = caught_up.map_or(0, |it| it.1);
            last.max(Clock.now().since(time).saturating_sub(last + 1000))
        });
        let lags = || {
            (lag_millis? > MAX_HEALTHY_LAG_MILLIS && phase == MovePhase::Following).then(|| {
                let fix = "check the network and the load of both clusters";
                Fault::new("it lags by more than a minute", fix)
            })
        };
        let first = self.find_problem(&state, phase, progress.as_deref()).or_else(lags);
        let faults = [first, self.describe_exposure(&state), self.find_relay_fault(&state)];
        let shorten =
            |it: Fault| Fault { cause: it.cause.chars().take(MAX_CAUSE_CHARS).collect(), ..it };
        let faults: Vec<_> = faults.into_iter().flatten().map(shorten).collect();
        let problem =
            faults.iter().map(Fault::to_string).reduce(|all, it| format!("{all}. Also, {it}"));
        let source = self.source.as_ref().filter(|_| state.is_standby());
        Some(MoveStatus {
            phase,
            source: (state.pairing.source != 0)
                .then(|| ClusterId(state.pairing.source).to_string()),
            relays: self.relays() && state.is_standby(),
            lacks_source: self.relays() && source.is_some_and(|it| it.best_member().is_none()),
            source_requires_certificates: source.is_some_and(|it| it.requires_certificates()),
            problem,
            faults,
            complete_until: complete_until.map(format_time),
            lag_millis,
            source_streams: progress
                .and_then(|it| it.source_streams)
                .filter(|_| state.is_standby()),
            last_comparison: state.comparison.map(|it| HashComparison {
                time: format_time(Timestamp(it.time)),
                revision: it.revision,
                equal: it.is_equal,
            }),
            forced: state.is_forced,
            fence: (state.phase() == Phase::Promoted).then(|| state.fence().id().to_string()),
        })
    }

    fn find_problem(
        &self,
        state: &MoveState,
        phase: MovePhase,
        progress: Option<&Progress>,
    ) -> Option<Fault> {
        // An election in the source is no problem of the standby.
        let mut lasting = progress
            .iter()
            .flat_map(|it| &it.failures)
            .filter(|(_, it)| Clock.monotonic().since(it.0) >= 3 * TICK);
        let edit = |cause: &str, fix: &str| Fault::new(cause, fix).fixed_by(FixedBy::EditingSpec);
        Some(match (phase, &state.divergence) {
            (MovePhase::HandedOver, _) => Fault::new(
                "all clients are refused",
                "stop this cluster and start etcd, or take the hand-over back",
            )
            .fixed_by(FixedBy::UndoingHandOver),
            (MovePhase::Ignored, _) => edit(
                "the cluster has data of its own, and only a new one can become a standby",
                "remove spec.standby",
            ),
            (MovePhase::Promoted, _)
                if self.source.is_none()
                    || state.is_source_released
                    || progress?.has_source_stopped =>
            {
                return None;
            }
            (MovePhase::Promoted, _) => {
                let failure = lasting
                    .find(|it| *it.0 == Activity::Supervise)
                    .map(|(_, it)| format!(" ({})", it.1));
                let cause = format!(
                    "the former source still runs{}, and its clients can read stale keys and renew leases",
                    failure.unwrap_or_default()
                );
                edit(&cause, "stop it for good, and then remove spec.standby")
            }
            (MovePhase::Switching, _) if self.source.is_none() => edit(
                "spec.standby was removed during a switch, and the source may still be fenced",
                "put it back",
            ),
            (_, Some(evidence)) => {
                let cause = format!("the source was restored or bootstrapped again: {evidence}");
                Fault::new(
                    cause,
                    "create the standby again, or keep its data by forcing the promotion",
                )
                .fixed_by(FixedBy::ForcingPromotion)
            }
            _ if self.source.is_none() => no_source(),
            _ if state.comparison.is_some_and(|it| !it.is_equal) => hashes_differ(),
            _ if progress.is_none() && self.relays() && self.source.as_ref()?.is_unreachable() => {
                let cause = format!(
                    "member {} cannot reach the source, so its relayed clients fail",
                    self.node.member_id()
                );
                Fault::new(cause, "check its network")
            }
            _ => Fault::without_fix(&lasting.next()?.1.1),
        })
    }
}
