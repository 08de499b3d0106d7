//! Follows the calls for the Lease. Its manager tells only when the holder changes, so an operator that is
//! cut off from the API server would take itself for the holder for ever.

use std::sync::Arc;

use hyper::{Method, Request};
use kube::client::Body;
use parking_lot::Mutex;
use quorate_cluster::Timestamp;
use quorate_io::clock::Clock;

/// An operator is not ready after its calls for the Lease have failed for this long.
const UNREADY_AFTER_MS: u64 = 10_000;

/// How the calls for the Lease have fared. Clones share that.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseHealth(Arc<Mutex<Calls>>);

#[derive(Debug, Default)]
struct Calls {
    /// When the last write was sent that has succeeded.
    written_at: Option<Timestamp>,
    /// Since when reads, and since when writes have failed. A role may allow only the former.
    failing_since: [Option<Timestamp>; 2],
}

impl LeaseHealth {
    /// A client whose calls are followed.
    pub(super) fn follow(&self, kube: &kube::Client) -> kube::Client {
        let health = self.clone();
        let inner = kube.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let health = health.clone();
            let inner = inner.clone();
            async move {
                let is_write = request.method() != Method::GET;
                let sent_at = Clock.steady_now();
                let response = inner.send(request).await;
                let code = response.as_ref().ok().map(|response| response.status().as_u16());
                health.record(is_write, code, sent_at);
                response
            }
        });
        kube::Client::new(service, kube.default_namespace())
    }

    fn record(&self, is_write: bool, code: Option<u16>, sent_at: Timestamp) {
        let mut calls = self.0.lock();
        let is_success = matches!(code, Some(200..300));
        if is_write && is_success {
            calls.written_at = Some(sent_at);
        }

        // A Lease that is missing, or that another operator has taken first, is no failure.
        let has_failed = !is_success && !matches!(code, Some(404 | 409));
        let since = &mut calls.failing_since[usize::from(is_write)];
        *since = if has_failed { since.or(Some(sent_at)) } else { None };
    }

    /// Forgets that writes have failed, because another operator holds the Lease and none is tried.
    pub(super) fn note_other_holder(&self) {
        self.0.lock().failing_since[1] = None;
    }

    /// Whether the Lease was written within this time.
    pub(super) fn was_written_within(&self, seconds: u64, now: Timestamp) -> bool {
        self.0.lock().written_at.is_some_and(|at| now.since(at) < seconds * 1000)
    }

    /// Whether this operator acts, or could take over.
    pub(super) fn is_ready(&self, now: Timestamp) -> bool {
        self.0.lock().failing_since.iter().flatten().all(|at| now.since(*at) < UNREADY_AFTER_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_neither_renew_the_lease_nor_hide_that_writes_fail() {
        let health = LeaseHealth::default();
        health.record(true, Some(200), Timestamp(0));
        health.record(true, Some(403), Timestamp(10_000));
        health.record(false, Some(200), Timestamp(12_000));
        health.record(true, None, Timestamp(12_000));

        assert_eq!(
            [14_999, 15_000].map(|at| health.was_written_within(15, Timestamp(at))),
            [true, false]
        );
        assert_eq!([19_999, 20_000].map(|at| health.is_ready(Timestamp(at))), [true, false]);

        health.record(true, Some(409), Timestamp(21_000));
        assert!(
            health.is_ready(Timestamp(21_000)) && !health.was_written_within(15, Timestamp(21_000))
        );
    }
}
