//! Finds slow disks by the members' own histograms of their logs' fsyncs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_client::{Client, SyncCounts};
use quorate_cluster::{MemberId, NodeName, Observed, Timestamp, Wanted};
use tokio::task::JoinSet;

/// The time between two readings of a member's metrics.
const INTERVAL_MS: u64 = 20_000;
/// How many fsyncs are needed for a verdict, so that one hiccup is none.
const MIN_SYNCS: u64 = 30;
/// A disk becomes slow with this share of slow fsyncs, and stays so until it is below half of it.
const SLOW_PERCENT: u64 = 10;
/// A disk is also slow if this many fsyncs took a second, however fast the others were.
const MIN_STALLS: u64 = 3;
/// A warning ends after this time if there are too few writes to confirm it.
const MAX_VERDICT_AGE_MS: u64 = 60 * 60 * 1000;

/// The readings of one cluster. They run in the background, so that they delay no repair.
#[derive(Debug, Default)]
pub(crate) struct DiskCheck {
    running: JoinSet<Option<(NodeName, SyncCounts)>>,
    started_at: Timestamp,
    disks: BTreeMap<NodeName, Disk>,
}

#[derive(Debug, Default)]
struct Disk {
    member: Option<MemberId>,
    /// The counts at the last verdict.
    counts: Option<SyncCounts>,
    /// The member's applied index at the last reading.
    applied_index: u64,
    found_slow_at: Option<Timestamp>,
}

impl Disk {
    fn judge(&mut self, counts: SyncCounts, now: Timestamp) {
        let former = self.counts.get_or_insert(counts);
        // The counts begin again when a member restarts.
        if counts.all < former.all || counts.slow < former.slow {
            *former = SyncCounts::default();
        }
        let (all, slow) = (counts.all - former.all, counts.slow - former.slow);
        if counts.stalled.saturating_sub(former.stalled) >= MIN_STALLS {
            (self.counts, self.found_slow_at) = (Some(counts), Some(now));
        } else if all >= MIN_SYNCS {
            let limit = if self.found_slow_at.is_some() { SLOW_PERCENT / 2 } else { SLOW_PERCENT };
            self.found_slow_at = (slow.saturating_mul(100) / all >= limit).then_some(now);
            self.counts = Some(counts);
        }
    }
}

impl DiskCheck {
    /// The nodes whose disks are slow.
    pub(crate) fn poll(&mut self, wanted: &Wanted, now: Timestamp) -> BTreeSet<NodeName> {
        while let Some(reading) = self.running.try_join_next() {
            if let Ok(Some((node, counts))) = reading {
                self.disks.entry(node).or_default().judge(counts, now);
            }
        }
        self.disks.retain(|node, _| wanted.nodes.contains_key(node));
        let is_slow =
            |it: &Disk| it.found_slow_at.is_some_and(|at| now.since(at) < MAX_VERDICT_AGE_MS);
        self.disks.iter().filter(|it| is_slow(it.1)).map(|it| it.0.clone()).collect()
    }

    /// Reads the metrics of the members that have written since their last reading.
    pub(crate) fn start_if_due(
        &mut self,
        client: &Client,
        urls: &BTreeMap<NodeName, String>,
        wanted: &Wanted,
        seen: &Observed,
    ) {
        let is_due = seen.now.since(self.started_at) >= INTERVAL_MS;
        if is_due {
            self.started_at = seen.now;
        }
        for (node, store) in seen.stores.iter().filter(|it| wanted.nodes.contains_key(it.0)) {
            let member = seen.nodes.get(node).and_then(|it| it.stamp.as_ref()).map(|it| it.member);
            let disk = self.disks.entry(node.clone()).or_default();
            if member.is_some() && disk.member != member {
                *disk = Disk { member, ..Disk::default() };
            }
            let index = &mut disk.applied_index;
            if let Some(url) =
                urls.get(node).filter(|_| (is_due || *index == 0) && *index != store.applied_index)
            {
                *index = store.applied_index;
                let (node, url, client) = (node.clone(), url.clone(), client.clone());
                self.running.spawn(async move { Some((node, client.log_syncs(&url).await?)) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_fsyncs_count_and_a_warning_does_not_flap() {
        let mut disk = Disk::default();
        for (what, all, slow, is_slow) in [
            ("the past", 1000, 900, false),
            ("too few", 1002, 902, false),
            ("a hiccup", 1100, 909, false),
            ("a tenth", 1200, 919, true),
            ("a little better", 1300, 925, true),
            ("a restart", 3, 0, true),
            ("a new disk", 40, 0, false),
            ("stalls", 1000, 3, true),
        ] {
            disk.judge(
                SyncCounts { all, slow, stalled: if what == "stalls" { slow } else { 0 } },
                Timestamp(0),
            );
            assert_eq!(disk.found_slow_at.is_some(), is_slow, "{what}");
        }
    }
}
