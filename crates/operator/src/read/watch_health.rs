//! Tracks whether a watch delivers every change, and reports its errors.
//!
//! After an error, kube's watcher resumes at its last resource version and gives no sign of success.
//! So a watch counts as working again once it delivers a change, or has run for a while without an error.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, unfold};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use parking_lot::Mutex;
use quorate_cluster::Timestamp;
use quorate_io::clock::Clock;
use quorate_reconcile::metrics::Metrics;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

/// How long a watch has to run without an error. An attempt to connect fails only after 30 s.
const RECOVERY_TIME: Duration = Duration::from_secs(35);
/// How long errors have to go on before the clusters report them. A restart of the API server is over
/// sooner.
const LASTING_FAILURE_MS: u64 = 60_000;
/// The shortest and the longest pause after an error.
const MIN_RETRY_PAUSE_MS: u64 = 800;
const MAX_RETRY_PAUSE_MS: u64 = 30_000;

/// The state of one watch. Its times are by the steady clock.
#[derive(Debug, Default)]
pub(super) struct WatchHealth {
    /// Since when the watch has missed nothing; `None` while it lists or fails.
    pub(super) complete_since: Option<Timestamp>,
    is_listing: bool,
    failure: Option<Failure>,
}

/// A series of errors.
#[derive(Debug)]
struct Failure {
    first_at: Timestamp,
    last_at: Timestamp,
    /// The first error. Later ones would have the status of every cluster written again.
    error: String,
}

impl WatchHealth {
    /// The error, if the watch has been failing for a while.
    pub(super) fn lasting_error(&self) -> Option<&str> {
        let failure = self.failure.as_ref()?;
        let is_lasting = failure.last_at.since(failure.first_at) >= LASTING_FAILURE_MS;
        is_lasting.then_some(&failure.error)
    }

    fn note_event<K>(&mut self, event: &Event<K>, now: Timestamp) {
        match event {
            Event::Init | Event::InitApply(_) => {
                self.complete_since = None;
                self.is_listing = true;
            }
            // A role may allow the list and forbid the watch, so this does not end a failure.
            Event::InitDone => {
                self.is_listing = false;
                self.complete_since = self.failure.is_none().then_some(now);
            }
            Event::Apply(_) | Event::Delete(_) => self.note_recovery(now),
        }
    }

    fn note_recovery(&mut self, now: Timestamp) {
        if !self.is_listing && self.failure.take().is_some() {
            self.complete_since = Some(now);
        }
    }

    /// Returns the pause before the next try, which grows with the age of the failure.
    fn note_error(&mut self, error: String, now: Timestamp) -> Duration {
        self.complete_since = None;
        let failure = self.failure.get_or_insert(Failure { first_at: now, last_at: now, error });
        failure.last_at = now;
        let age = now.since(failure.first_at);
        Duration::from_millis(age.clamp(MIN_RETRY_PAUSE_MS, MAX_RETRY_PAUSE_MS))
    }
}

/// The events of a watch that is tried again after each error, and keeps `health` up to date.
pub(super) fn monitored_watch<K>(
    api: Api<K>,
    config: watcher::Config,
    resource: String,
    health: Arc<Mutex<WatchHealth>>,
    metrics: Arc<Metrics>,
) -> BoxStream<'static, Event<K>>
where
    K: Resource + Clone + DeserializeOwned + Debug + Send + 'static,
{
    let state = (watcher::watcher(api, config).boxed(), resource, health, metrics);
    unfold(state, |(mut events, resource, health, metrics)| async move {
        loop {
            let Ok(next) = timeout(RECOVERY_TIME, events.next()).await else {
                health.lock().note_recovery(Clock.steady_now());
                continue;
            };
            let error = match next? {
                Ok(event) => {
                    health.lock().note_event(&event, Clock.steady_now());
                    return Some((event, (events, resource, health, metrics)));
                }
                // The resource version has expired. That is routine, and the watcher lists again.
                Err(watcher::Error::WatchError(status)) if status.code == 410 => continue,
                Err(error) => describe(&error),
            };

            tracing::warn!(resource, error, "a watch has failed; its objects are polled meanwhile");
            metrics.count_watch_error(&resource);
            let pause = health.lock().note_error(error, Clock.steady_now());
            sleep(pause).await;
        }
    })
    .boxed()
}

/// Of an answer of the API server this is only the message, because kube's text has all its fields.
fn describe(error: &watcher::Error) -> String {
    use watcher::Error::{InitialListFailed, WatchError, WatchFailed, WatchStartFailed};
    match error {
        InitialListFailed(kube::Error::Api(status))
        | WatchStartFailed(kube::Error::Api(status))
        | WatchFailed(kube::Error::Api(status))
        | WatchError(status) => status.message.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_at(health: &mut WatchHealth, at: u64) {
        health.note_event::<()>(&Event::Init, Timestamp(at));
        assert_eq!(health.complete_since, None);
        health.note_event::<()>(&Event::InitDone, Timestamp(at));
    }

    #[test]
    fn a_watch_is_complete_only_from_its_recovery_on() {
        let mut health = WatchHealth::default();
        listed_at(&mut health, 1);
        health.note_event(&Event::Apply(()), Timestamp(2));
        assert_eq!(health.complete_since, Some(Timestamp(1)));

        health.note_error("reset".into(), Timestamp(3));
        assert_eq!((health.complete_since, health.lasting_error()), (None, None));

        health.note_event(&Event::Delete(()), Timestamp(4));
        assert_eq!(health.complete_since, Some(Timestamp(4)));
    }

    #[test]
    fn a_forbidden_watch_is_reported_although_its_list_succeeds() {
        let mut health = WatchHealth::default();
        let pauses = [0, 5_000, 60_000].map(|at| {
            listed_at(&mut health, at);
            health.note_error(format!("forbidden at {at}"), Timestamp(at)).as_millis()
        });
        assert_eq!(pauses, [800, 5_000, 30_000]);

        listed_at(&mut health, 90_000);
        assert_eq!((health.complete_since, health.lasting_error()), (None, Some("forbidden at 0")));

        health.note_recovery(Timestamp(125_000));
        assert_eq!(
            (health.complete_since, health.lasting_error()),
            (Some(Timestamp(125_000)), None)
        );
    }

    #[test]
    fn a_list_that_hangs_is_no_recovery() {
        let mut health = WatchHealth::default();
        health.note_error("refused".into(), Timestamp(0));
        health.note_event::<()>(&Event::Init, Timestamp(800));
        health.note_recovery(Timestamp(36_000));
        assert_eq!(health.complete_since, None);
    }
}
