//! Records which entries of the leader's log its followers still need.
//!
//! openraft postpones a purge while a follower's replication may read a purged entry. That
//! replication has no end: it stops only after an error. So a purge is planned only up to the oldest
//! entry that is held here, and openraft can carry it out at once. If a follower is too far behind,
//! its hold is disregarded. Its replication then ends itself with an error (`network.rs`), and
//! openraft purges the log and sends a snapshot.
//!
//! A follower that is down holds nothing. Only one that is catching up after a snapshot keeps its
//! hold between two connections, because it would otherwise need one snapshot after the other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_io::clock::Moment;
use quorate_types::MemberId;

use crate::platform::locks::Mutex;

/// How long a follower that is catching up keeps its hold without any progress. This is enough for
/// a message to time out, and for a new connection.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(15);

/// The entries that followers need; see [the module](self).
#[derive(Debug, Default)]
pub(crate) struct LogHolds {
    /// The index of the first entry that no purge has removed, or is about to remove.
    first_kept: AtomicU64,
    holds: Mutex<Vec<Weak<AtomicU64>>>,
    /// For each follower that is catching up: the first entry that it needs, and its last progress.
    catching_up: Mutex<BTreeMap<MemberId, (u64, Moment)>>,
}

/// Asks to keep the entries from an index on, until it is dropped.
#[derive(Debug)]
pub(crate) struct LogHold(Arc<AtomicU64>);

impl LogHold {
    /// The index of the first entry that is needed.
    pub(crate) fn first(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Releases the entries before this index.
    pub(crate) fn advance(&self, first: u64) {
        self.0.fetch_max(first, Ordering::Relaxed);
    }
}

impl LogHolds {
    /// Holds the entries from this index on.
    pub(crate) fn hold(&self, first: u64) -> LogHold {
        let hold = Arc::new(AtomicU64::new(first));
        let mut holds = self.holds.lock();
        holds.retain(|it| it.strong_count() > 0);
        holds.push(Arc::downgrade(&hold));
        LogHold(hold)
    }

    /// Whether the entries from this index on are not purged, and no planned purge removes them.
    pub(crate) fn is_kept(&self, first: u64) -> bool {
        first >= self.first_kept()
    }

    /// Records that a follower has accepted a part of a snapshot, after which it needs the entries
    /// from `first` on.
    pub(crate) fn record_snapshot_progress(&self, member: MemberId, first: u64, now: Moment) {
        self.catching_up.lock().insert(member, (first, now));
    }

    /// Records that a follower has the entries before `next`. `committed` is the commit index that
    /// was sent with them.
    pub(crate) fn record_log_progress(
        &self,
        member: MemberId,
        next: u64,
        committed: u64,
        now: Moment,
    ) {
        let mut catching_up = self.catching_up.lock();
        if next > committed {
            catching_up.remove(&member);
        } else if let Some(progress) = catching_up.get_mut(&member).filter(|it| it.0 < next) {
            *progress = (next, now);
        }
    }

    pub(super) fn first_kept(&self) -> u64 {
        self.first_kept.load(Ordering::Relaxed)
    }

    /// Records that the log will be purged up to and including this index.
    pub(super) fn announce_purge(&self, up_to: u64) {
        self.first_kept.fetch_max(up_to + 1, Ordering::Relaxed);
    }

    /// The first index of each hold whose entries are still kept.
    pub(super) fn held(&self, now: Moment) -> Vec<u64> {
        let mut catching_up = self.catching_up.lock();
        catching_up.retain(|_, it| now.since(it.1) <= CATCH_UP_PATIENCE);
        let holds = self.holds.lock();
        let holds = holds.iter().filter_map(Weak::upgrade).map(|it| it.load(Ordering::Relaxed));
        holds.chain(catching_up.values().map(|it| it.0)).filter(|it| self.is_kept(*it)).collect()
    }
}
