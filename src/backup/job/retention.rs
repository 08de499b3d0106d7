//! Deletes expired objects: at the start, after each full, and once an hour.
//!
//! It does not wait for a successful full or upload, because they fail in a store that has no room.

use std::time::Duration;

use super::session::Session;
use super::{Activity, RETRY_PAUSE};
use crate::backup::Result;
use crate::clock::{Clock, Moment};

const PERIOD: Duration = Duration::from_secs(3600);
/// The pause after a failure doubles up to this, because each attempt lists the whole timeline.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The most objects that S3 deletes with one request.
const DELETIONS_PER_REQUEST: usize = 1000;

/// When the expired objects of a session are deleted next.
pub(super) struct Expiry<'a> {
    session: &'a Session,
    due_at: Moment,
    retry_pause: Duration,
}

impl Expiry<'_> {
    pub(super) fn new(session: &Session) -> Expiry<'_> {
        Expiry { session, due_at: Clock.monotonic(), retry_pause: RETRY_PAUSE }
    }

    pub(super) fn make_due(&mut self) {
        self.due_at = Clock.monotonic();
    }

    pub(super) fn run_if_due(&mut self) {
        let session = self.session;
        if Clock.monotonic() < self.due_at {
            return;
        }
        // A drill holds the lock, so that its objects stay. They are then deleted after the drill.
        let Some(_lock) = session.objects_lock.try_lock() else { return };
        let result = delete_expired(session);
        // An outage of the whole store is reported by the uploader.
        if !session.is_over() && (result.is_ok() || !session.job.is_failing(Activity::Store)) {
            session.job.report(Activity::Retention, result.as_ref().err());
        }
        self.retry_pause =
            if result.is_ok() { RETRY_PAUSE } else { MAX_RETRY_PAUSE.min(2 * self.retry_pause) };
        self.due_at =
            Clock.monotonic().plus(if result.is_ok() { PERIOD } else { self.retry_pause });
    }
}

/// The names are built from the session's timeline, so nothing else in the store can be reached.
fn delete_expired(session: &Session) -> Result<()> {
    let (archive, options) = (&session.job.archive, &session.job.options);
    let drilled = session.head.lock().drilled_full.filter(|_| options.drill_schedule.is_some());
    let expired =
        archive.catalog(session.timeline)?.expired(options.retention, drilled, Clock.now());
    for objects in expired.chunks(DELETIONS_PER_REQUEST).take_while(|_| !session.is_over()) {
        session.claim.check(archive)?;
        archive.store.delete(objects.iter().map(|it| it.name(session.timeline)).collect())?;
        tracing::info!(objects = objects.len(), "deleted expired backups");
    }
    Ok(())
}
