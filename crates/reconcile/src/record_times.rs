//! Keeps the times in a cluster's record from blocking repairs, or from lifting their limits, after
//! a clock was wrong (safety 8).

use quorate_cluster::time::FutureTimes;
use quorate_cluster::{ClusterRecord, Timestamp};

use crate::membership::LEDGER_WINDOW_MS;

/// When this reconciler has first noticed each recorded time that lies in the future.
#[derive(Clone, Debug, Default)]
pub struct RecordTimes(FutureTimes);

impl RecordTimes {
    /// The record as the planner and other agents get it, with no time in the future.
    pub fn date(&mut self, mut record: ClusterRecord, now: Timestamp) -> ClusterRecord {
        let ledger = record.ledger.iter_mut().map(|it| &mut it.at);
        for at in ledger.chain(record.deleted_volumes.values_mut()) {
            *at = self.0.date(*at, now);
        }
        // A request lifts the limit for the replacements before it, which are unknown for this one.
        for request in record.requests.values_mut().filter(|it| it.at.is_in_future(now)) {
            request.at = Timestamp(0);
        }
        record
    }

    /// Drops the ledger's entries from the future that have counted for their whole time, so that
    /// they do not count again after each restart.
    pub fn drop_expired(&mut self, record: &mut ClusterRecord, now: Timestamp) {
        record.ledger.retain(|it| {
            !it.at.is_in_future(now) || now.since(self.0.date(it.at, now)) <= LEDGER_WINDOW_MS
        });
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::{LedgerEntry, LedgerReason, MemberId, NodeName, ReplaceRequest};

    use super::*;

    #[test]
    fn a_replacement_from_the_future_counts_for_one_day_and_such_a_request_lifts_no_limit() {
        let (hour, node) = (|it: u64| Timestamp(it * 3_600_000), NodeName::from("a"));
        let (member, what) = (MemberId(1), LedgerReason::LearnerGaveUp);
        let entry = |at| LedgerEntry { node: node.clone(), member, at: hour(at), what };
        let mut record = ClusterRecord {
            ledger: vec![entry(9000), entry(99)],
            requests: [(node.clone(), ReplaceRequest { member: None, at: hour(9001) })].into(),
            deleted_volumes: [("data".to_owned(), hour(9002))].into(),
            ..ClusterRecord::default()
        };
        let mut times = RecordTimes::default();
        for now in [100, 124] {
            times.drop_expired(&mut record, hour(now));
            let dated = times.date(record.clone(), hour(now));
            assert_eq!(dated.ledger, [entry(100), entry(99)]);
            assert_eq!(dated.deleted_volumes["data"], hour(100));
            assert!(dated.requests[&node].at < hour(99));
        }
        assert_eq!(record.ledger[0], entry(9000), "the present clock may be the wrong one");
        times.drop_expired(&mut record, hour(125));
        assert_eq!(record.ledger, [entry(99)]);
    }
}
