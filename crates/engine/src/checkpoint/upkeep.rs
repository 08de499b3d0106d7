//! What the checkpoint's writer does between writes: it reclaims space, and it scrubs the records,
//! to find damage before a client or another member needs them.

use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

use super::Checkpoint;
use crate::mvcc::{Revision, StoreError};

/// How often an idle checkpoint is checked for garbage, and for a read that has failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The first scrub leaves the disk to the clients that reconnect after a start.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(10);
const PAUSE_BETWEEN_SCRUBS: Duration = Duration::from_hours(24);
/// A scrub reads at most 10 MiB a second.
const SCRUB_STEP_BYTES: usize = 1 << 20;
const SCRUB_STEP_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Upkeep {
    reclaim_due: Moment,
    scrub_due: Moment,
    scrub_from: Revision,
}

impl Upkeep {
    pub(super) fn new() -> Upkeep {
        let now = Clock.monotonic();
        Upkeep {
            reclaim_due: now.plus(CHECK_INTERVAL),
            scrub_due: now.plus(FIRST_SCRUB_DELAY),
            scrub_from: Revision::default(),
        }
    }

    pub(super) fn next_due(&self) -> Moment {
        self.reclaim_due.min(self.scrub_due)
    }

    pub(super) fn reclaim_now(&mut self) {
        self.reclaim_due = Clock.monotonic();
    }

    /// Takes the steps that are due. Returns true if it has found that nothing is left to reclaim.
    pub(super) fn run_due(&mut self, checkpoint: &dyn Checkpoint) -> Result<bool, StoreError> {
        let begun = Clock.monotonic();
        if begun >= self.scrub_due {
            let next = checkpoint.verify(self.scrub_from, SCRUB_STEP_BYTES)?;
            self.scrub_from = next.unwrap_or_default();
            self.scrub_due = Clock.monotonic().plus(if next.is_some() {
                SCRUB_STEP_PAUSE
            } else {
                PAUSE_BETWEEN_SCRUBS
            });
        }
        if begun < self.reclaim_due {
            return Ok(false);
        }
        let has_reclaimed = checkpoint.reclaim()?;
        let now = Clock.monotonic();
        // Writes get at least as much time as the copy has taken.
        self.reclaim_due = now.plus(if has_reclaimed { now.since(begun) } else { CHECK_INTERVAL });
        Ok(!has_reclaimed)
    }
}
