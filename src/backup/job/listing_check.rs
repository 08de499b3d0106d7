//! Lists the timeline from time to time, and notices if objects that the latest state needs were
//! deleted or truncated, as by a lifecycle rule or a cleanup script. Otherwise the job would report
//! that state as restorable until the next drill.

use std::sync::atomic::Ordering;

use super::session::Session;
use super::{FullState, Gap};
use crate::backup::Catalog;
use crate::clock::{Clock, Moment};

/// The fewest upload periods between two listings. By default, they make a minute.
const MIN_PERIODS: u32 = 12;
/// The most objects that S3 lists with one request. A large timeline is listed less often, so that
/// the listings cost at most one request in each upload period.
const OBJECTS_PER_REQUEST: usize = 1000;

/// Has to run on the thread of the fulls and the retention, so that neither changes the objects
/// during a listing.
pub(super) struct ListingCheck<'a> {
    session: &'a Session,
    due_at: Moment,
}

impl ListingCheck<'_> {
    /// The first check is not due at once, because a session begins with a listing.
    pub(super) fn new(session: &Session) -> ListingCheck<'_> {
        ListingCheck { session, due_at: next_check_at(session, 0) }
    }

    pub(super) fn run_if_due(&mut self) {
        let session = self.session;
        if Clock.monotonic() < self.due_at {
            return;
        }
        // This is read before the listing, which therefore has to show all objects that it counts.
        let reported = session.job.state().restorable_revision;
        let catalog = session.job.archive.catalog(session.timeline);
        let objects = catalog.as_ref().map_or(0, |it| it.objects().count());
        self.due_at = next_check_at(session, objects);
        match catalog {
            Ok(catalog) if last_restorable_revision(&catalog) < reported => {
                record_loss(session, &catalog);
            }
            Ok(_) => {}
            // If the store fails, the uploader reports that.
            Err(error) => tracing::warn!("the backups were not checked: {error}"),
        }
    }
}

fn next_check_at(session: &Session, objects: usize) -> Moment {
    let requests = u32::try_from(objects / OBJECTS_PER_REQUEST).unwrap_or(u32::MAX);
    Clock.monotonic().plus(session.job.upload_period().saturating_mul(requests.max(MIN_PERIODS)))
}

fn last_restorable_revision(catalog: &Catalog) -> i64 {
    catalog.ranges().last().map_or(0, |it| it.last_revision)
}

/// Reports a gap, lowers the reported state to what can still be restored, and requests a full.
fn record_loss(session: &Session, catalog: &Catalog) {
    let cause = catalog.problems().first().map(|it| format!(" ({it})")).unwrap_or_default();
    let reason = format!(
        "stored backups were deleted or damaged{cause}; check the lifecycle rules of the store, and \
         what else writes to it"
    );
    let after_revision = last_restorable_revision(catalog);
    tracing::error!(after_revision, "{reason}");
    let mut head = session.head.lock();
    head.last_full = catalog.fulls.last().map(FullState::of);
    head.last_gap = Some(Gap { after_revision, time: Clock.now(), reason });
    *session.unbroken_from.lock() = head.position.revision;
    session.is_full_requested.store(true, Ordering::SeqCst);
    // `head` stays locked, so that the uploader cannot publish the former state again.
    let mut state = session.job.state.lock();
    if !session.is_over() {
        state.restorable_revision = after_revision;
        state.restorable_until = catalog.ranges().last().map(|it| it.until);
        state.restorable_index = None;
    }
    drop((state, head));
    session.publish_state();
}
