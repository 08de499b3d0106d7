//! What a member reports of the move. The problems have no figure that changes, because each new text is an Event.

use quorate_cluster::moves::{HashComparison, MovePhase, MoveStatus};
use quorate_cluster::time::format_time;
use quorate_cluster::{ClusterId, Timestamp};
use quorate_engine::apply::moves::{MoveState, Phase};
use quorate_engine::replica::Replica;
use quorate_io::clock::Clock;

use super::job::{Activity, Progress};
use super::{Standby, TICK};

pub(super) const HASHES_DIFFER: &str = "the hashes of the standby and its source differ; check the source with `etcdctl endpoint hashkv --cluster`, and if its members agree, create the standby again";
pub(super) const NO_SOURCE: &str = "spec.standby was removed before a promotion, so all clients are refused; put it back, or run `quorate promote --force`";
/// The status travels in a header.
const MAX_PROBLEM_CHARS: usize = 1500;
const MAX_HEALTHY_LAG_MILLIS: u64 = 60_000;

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
                "it lags by more than a minute; check the network and the load of both clusters"
                    .to_owned()
            })
        };
        let problem = self.find_problem(&state, phase, progress.as_deref()).or_else(lags);
        let problem = problem.into_iter().chain(self.describe_exposure(&state));
        let problem = problem.reduce(|first, exposure| format!("{first}. Also, {exposure}"));
        let source = self.source.as_ref().filter(|_| state.is_standby());
        Some(MoveStatus {
            phase,
            source: (state.pairing.source != 0)
                .then(|| ClusterId(state.pairing.source).to_string()),
            relays: self.relays() && state.is_standby(),
            lacks_source: self.relays() && source.is_some_and(|it| it.best_member().is_none()),
            source_requires_certificates: source.is_some_and(|it| it.requires_certificates()),
            problem: problem.map(|it| it.chars().take(MAX_PROBLEM_CHARS).collect()),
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
    ) -> Option<String> {
        // An election in the source is no problem of the standby.
        let mut lasting = progress
            .iter()
            .flat_map(|it| &it.failures)
            .filter(|(_, it)| Clock.monotonic().since(it.0) >= 3 * TICK);
        Some(match (phase, &state.divergence) {
            (MovePhase::HandedOver, _) => "all clients are refused; stop this cluster and start etcd, or see `quorate hand-over --help`".to_owned(),
            (MovePhase::Ignored, _) => "the cluster has data of its own, and only a new one can become a standby; remove spec.standby".to_owned(),
            (MovePhase::Promoted, _) if self.source.is_none() || state.is_source_released || progress?.has_source_stopped => return None,
            (MovePhase::Promoted, _) => {
                let failure = lasting.find(|it| *it.0 == Activity::Supervise).map(|(_, it)| format!(" ({})", it.1));
                format!("the former source still runs{}, and its clients can read stale keys and renew leases; stop it for good, and then remove spec.standby", failure.unwrap_or_default())
            }
            (MovePhase::Switching, _) if self.source.is_none() => "spec.standby was removed during a switch, and the source may still be fenced; put it back".to_owned(),
            (_, Some(evidence)) => format!("the source was restored or bootstrapped again: {evidence}; create the standby again, or keep its data with `quorate promote --force`"),
            _ if self.source.is_none() => NO_SOURCE.to_owned(),
            _ if state.comparison.is_some_and(|it| !it.is_equal) => HASHES_DIFFER.to_owned(),
            _ if progress.is_none() && self.relays() && self.source.as_ref()?.is_unreachable() => {
                format!("member {} cannot reach the source, so its relayed clients fail; check its network", self.node.member_id())
            }
            _ => lasting.next()?.1.1.clone(),
        })
    }
}
