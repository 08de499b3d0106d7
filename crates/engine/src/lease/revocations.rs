//! The revocations of leases that are in the log, and not applied yet.
//!
//! Renewals do not wait for applying. But such a revocation may be committed, and another member
//! may have acknowledged it already, so a renewal of that one lease has to wait for it.

use std::collections::VecDeque;

use crate::platform::locks::Mutex;

/// The index of each such entry with the ID of its lease, in the order of the log.
#[derive(Debug, Default)]
pub(crate) struct LoggedRevocations(Mutex<VecDeque<(u64, i64)>>);

impl LoggedRevocations {
    /// Has to be called before any other member can get the entry.
    pub(crate) fn add(&self, index: u64, lease: i64) {
        self.0.lock().push_back((index, lease));
    }

    /// The index of the last revocation of a lease.
    pub(crate) fn last_index(&self, lease: i64) -> Option<u64> {
        self.0.lock().iter().rfind(|it| it.1 == lease).map(|it| it.0)
    }

    /// Forgets the entries before `next`, which are applied.
    pub(crate) fn forget_before(&self, next: u64) {
        let mut entries = self.0.lock();
        while entries.pop_front_if(|it| it.0 < next).is_some() {}
    }

    /// Forgets the entries from `first` on, which are no longer in the log.
    pub(crate) fn forget_from(&self, first: u64) {
        self.0.lock().retain(|it| it.0 < first);
    }
}
