//! Deletes expired objects: at the start, after each full, and once an hour.
//!
//! It does not wait for a successful full or upload, because they fail in a store that has no room.

use std::time::Duration;

use super::Activity;
use super::attempts::Attempts;
use super::session::Session;
use crate::backup::Result;
use crate::clock::Clock;

const PERIOD: Duration = Duration::from_secs(3600);
/// The pause after a failure doubles up to this, because each attempt lists the whole timeline.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(300);
/// The most objects that S3 deletes with one request.
const DELETIONS_PER_REQUEST: usize = 1000;

/// When the expired objects of a session are deleted next.
pub(super) struct Expiry<'a> {
    session: &'a Session,
    attempts: Attempts<'a>,
}

impl Expiry<'_> {
    pub(super) fn new(session: &Session) -> Expiry<'_> {
        Expiry { session, attempts: Attempts::new(session, Activity::Retention, MAX_RETRY_PAUSE) }
    }

    pub(super) fn make_due(&mut self) {
        self.attempts.make_due_in(Duration::ZERO);
    }

    pub(super) fn run_if_due(&mut self) {
        // A drill holds the lock, so that its objects stay. They are then deleted after the drill.
        if self.attempts.is_due()
            && let Some(_lock) = self.session.objects_lock.try_lock()
        {
            self.attempts.record(&delete_expired(self.session), PERIOD);
        }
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
