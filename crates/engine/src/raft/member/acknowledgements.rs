//! Detects followers that have lost entries which they had acknowledged: an older copy of their
//! data was restored, or their disk lost what it had confirmed. The acknowledgements may have
//! counted for a commit. So the leader must not simply send the entries again, as if the follower
//! had never had them.
//!
//! Only the leader can detect this, and only for acknowledgements of its current term. It stops
//! sending entries to the follower and notifies it, and the follower stops. openraft alone would
//! either stop the leader, because it considers this case impossible, or retry for ever. In etcd,
//! the follower finds out from the commit index in a heartbeat ("tocommit is out of range", raft's
//! `log.go`) and stops as well.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_io::clock::Moment;
use quorate_types::MemberId;

use crate::platform::locks::Mutex;
use crate::raft::adapter::codec::{Decoder, Encoder, Malformed};
use crate::raft::adapter::types::Vote;

/// What the followers have acknowledged to this member as the leader, and which of them were
/// notified that they lost some of it.
#[derive(Debug, Default)]
pub(crate) struct Acknowledgements {
    by_member: Mutex<BTreeMap<MemberId, Acknowledgement>>,
    notices: Mutex<BTreeMap<MemberId, LossNotice>>,
}

/// A follower has confirmed that it has all entries up to `index` on disk, as they are in the log
/// of the leader elected by `vote`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub(crate) vote: Vote,
    pub(crate) index: u64,
}

/// Records that a follower was notified of lost entries. It counts only for one connection, because
/// a notified follower stops, and may have other data after a restart.
#[derive(Debug)]
struct LossNotice {
    /// Since when the follower had been connected at that time. If this is unknown (`None`), the
    /// follower is notified again each time.
    connected_since: Option<Moment>,
    /// Whether the notification has arrived or is being sent.
    is_sent: bool,
}

/// What the leader still has to do about a follower that has lost entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingNotice {
    /// Whether the loss still has to be logged.
    pub(crate) needs_logging: bool,
    /// Whether the follower still has to be notified.
    pub(crate) needs_notification: bool,
}

impl Acknowledgements {
    /// Records what a follower acknowledged.
    pub(crate) fn record(&self, member: MemberId, acknowledgement: Acknowledgement) {
        let mut by_member = self.by_member.lock();
        match by_member.get_mut(&member) {
            Some(known) if known.vote == acknowledgement.vote => {
                known.index = known.index.max(acknowledgement.index);
            }
            _ => {
                // Acknowledgements of another term do not count any more.
                by_member.retain(|_, it| it.vote == acknowledgement.vote);
                by_member.insert(member, acknowledgement);
            }
        }
    }

    /// Called when a follower does not have the entry `missing`. If it had acknowledged that entry
    /// to the same leader, returns its last acknowledgement.
    pub(crate) fn find_contradicted(
        &self,
        member: MemberId,
        missing: &Acknowledgement,
    ) -> Option<Acknowledgement> {
        let by_member = self.by_member.lock();
        by_member
            .get(&member)
            .filter(|it| it.vote == missing.vote && it.index >= missing.index)
            .cloned()
    }

    /// Returns what still has to be done about a follower that has lost entries. The caller has to
    /// do it, because this records it as done. This is called at each heartbeat until the follower
    /// has stopped. `connected_since` identifies the current connection to the follower.
    pub(crate) fn take_pending_notice(
        &self,
        member: MemberId,
        connected_since: Option<Moment>,
    ) -> PendingNotice {
        let mut notices = self.notices.lock();
        let known = notices
            .get_mut(&member)
            .filter(|it| connected_since.is_some() && it.connected_since == connected_since);
        if let Some(it) = known {
            let was_sent = std::mem::replace(&mut it.is_sent, true);
            return PendingNotice { needs_logging: false, needs_notification: !was_sent };
        }
        notices.insert(member, LossNotice { connected_since, is_sent: true });
        PendingNotice { needs_logging: true, needs_notification: true }
    }

    /// Called if the notification did not arrive, or the follower did not know the leader yet. It
    /// has to be sent again.
    pub(crate) fn mark_notice_unsent(&self, member: MemberId) {
        if let Some(notice) = self.notices.lock().get_mut(&member) {
            notice.is_sent = false;
        }
    }
}

impl Acknowledgement {
    /// Encodes the message that notifies the follower.
    pub(crate) fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encoder.vote(&self.vote);
        encoder.u64(self.index);
        encoder.0.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Acknowledgement, Malformed> {
        let mut decoder = Decoder(bytes);
        let acknowledgement = Acknowledgement { vote: decoder.vote()?, index: decoder.u64()? };
        decoder.check_end()?;
        Ok(acknowledgement)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledgement(term: u64, index: u64) -> Acknowledgement {
        Acknowledgement { vote: Vote::new_committed(term, 1), index }
    }

    #[test]
    fn a_loss_is_detected_only_for_entries_acknowledged_to_the_same_leader() {
        let (a, b) = (MemberId(7), MemberId(8));
        let known = Acknowledgements::default();
        assert_eq!(known.find_contradicted(a, &acknowledgement(1, 0)), None);
        known.record(a, acknowledgement(1, 20));
        // A delayed answer with a lower index changes nothing.
        known.record(a, acknowledgement(1, 10));
        assert_eq!(
            known.find_contradicted(a, &acknowledgement(1, 20)),
            Some(acknowledgement(1, 20))
        );
        assert_eq!(known.find_contradicted(a, &acknowledgement(1, 21)), None);
        assert_eq!(known.find_contradicted(b, &acknowledgement(1, 20)), None);
        // The log of another leader may differ, so earlier acknowledgements do not count.
        assert_eq!(known.find_contradicted(a, &acknowledgement(2, 20)), None);
        known.record(b, acknowledgement(2, 5));
        assert_eq!(known.find_contradicted(a, &acknowledgement(1, 20)), None);
        assert_eq!(
            Acknowledgement::decode(acknowledgement(3, 9).encode()).unwrap(),
            acknowledgement(3, 9)
        );
    }

    #[test]
    fn a_loss_is_logged_once_per_connection_and_the_member_notified_until_it_answers() {
        let (a, b) = (MemberId(7), MemberId(8));
        let known = Acknowledgements::default();
        let pending = |id, at: u64| {
            let it = known.take_pending_notice(id, Some(Moment(at)));
            (it.needs_logging, it.needs_notification)
        };
        assert_eq!(pending(a, 1), (true, true));
        assert_eq!((pending(a, 1), pending(a, 1)), ((false, false), (false, false)));
        assert_eq!(pending(b, 1), (true, true));
        known.mark_notice_unsent(a);
        assert_eq!((pending(a, 1), pending(a, 1)), ((false, true), (false, false)));
        assert_eq!((pending(b, 1), pending(a, 2)), ((false, false), (true, true)));
        // Without a known connection, everything is repeated.
        let all = PendingNotice { needs_logging: true, needs_notification: true };
        assert_eq!(
            (known.take_pending_notice(a, None), known.take_pending_notice(a, None)),
            (all, all)
        );
    }
}
