//! Finds out whether the leader still hears a member that neither the operator nor Kubernetes can reach, as
//! when its machine is cut off from the control plane only (safety 5).

use std::collections::BTreeMap;

use quorate_cluster::{NodeName, Timestamp};

use crate::readings::Traffic;

/// A member answers each heartbeat, and the longest interval between two is below this.
const SILENCE_MS: u64 = 10_000;

/// The last reading for each member that is out of reach, and when its counter was last seen to grow.
#[derive(Debug, Default)]
pub(crate) struct PeerView(BTreeMap<NodeName, (Traffic, Option<Timestamp>)>);

impl PeerView {
    /// Takes new readings, and returns the nodes whose members the leader has lately heard.
    pub(crate) fn update(
        &mut self,
        readings: &BTreeMap<NodeName, Traffic>,
        now: Timestamp,
    ) -> Vec<NodeName> {
        let is_recent = |at: &Timestamp| now.since(*at) < SILENCE_MS;
        // One reading that fails must not end what is known.
        self.0.retain(|name, (_, at)| {
            readings.contains_key(name) || at.as_ref().is_some_and(is_recent)
        });

        for (name, new) in readings {
            let (last, heard_at) = self.0.entry(name.clone()).or_insert((*new, None));
            if new.leader == last.leader && new.received_bytes > last.received_bytes {
                *heard_at = Some(now);
            }
            *last = *new;
        }

        let heard = self.0.iter().filter(|(_, (_, at))| at.as_ref().is_some_and(is_recent));
        heard.map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::MemberId;

    use super::*;

    #[test]
    fn a_member_counts_as_heard_for_ten_seconds_after_the_counter_of_one_leader_has_grown() {
        let node = NodeName("a".to_owned());
        let mut view = PeerView::default();
        for (ms, reading, is_heard) in [
            (0, Some((1, 500)), false),
            (1000, Some((1, 500)), false),
            (2000, Some((2, 900)), false),
            (3000, Some((2, 901)), true),
            (4000, None, true),
            (12_999, Some((2, 901)), true),
            (13_000, Some((2, 901)), false),
            (14_000, None, false),
            (15_000, Some((2, 999)), false),
        ] {
            let reading = reading.map(|(leader, received_bytes)| {
                (node.clone(), Traffic { leader: MemberId(leader), received_bytes })
            });
            let heard = view.update(&reading.into_iter().collect(), Timestamp(ms));
            assert_eq!(heard.contains(&node), is_heard, "at {ms} ms");
        }
    }
}
