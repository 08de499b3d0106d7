//! Decides the condition `Available` from whether a quorum has answered in the last turns.

use quorate_cluster::Timestamp;

/// The cluster counts as available until no quorum has answered for this long. A single late answer
/// or an election takes less time.
const QUORUM_SILENCE_MS: u64 = 5_000;

/// The silence is counted from the first turn without an answer, because the turns of an idle
/// cluster are further apart than its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Availability {
    #[default]
    NeverAnswered,
    /// No quorum has answered since the end of a hibernation.
    Waking,
    Answering,
    SilentSince(Timestamp),
}

impl Availability {
    pub(crate) fn record(&mut self, has_quorum_answered: bool, now: Timestamp) {
        *self = match *self {
            _ if has_quorum_answered => Availability::Answering,
            Availability::Answering => Availability::SilentSince(now),
            unchanged => unchanged,
        };
    }

    pub(crate) fn is_available(self, now: Timestamp) -> bool {
        match self {
            Availability::NeverAnswered | Availability::Waking => false,
            Availability::Answering => true,
            Availability::SilentSince(since) => now.since(since) < QUORUM_SILENCE_MS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_after_an_idle_period_is_no_outage() {
        let mut availability = Availability::default();
        let turns = [
            (0, false, false),
            (1, true, true),
            (10, false, true),
            (14, false, true),
            (15, false, false),
            (16, true, true),
        ];
        for (second, has_answered, is_available) in turns {
            let now = Timestamp(second * 1000);
            availability.record(has_answered, now);
            assert_eq!(availability.is_available(now), is_available, "at {second} s");
        }
    }
}
