//! Decides what is reported of turns that fail, and when they are taken again.

use std::error::Error as _;
use std::time::Duration;

use quorate_plan::report::kubernetes::TurnFailure;

use crate::operator::error::PodsError;

/// The longest pause after errors. It keeps load off an API server that is overloaded, but no
/// cluster is left alone for longer.
const MAX_ERROR_BACKOFF: Duration = Duration::from_secs(10);
/// After this many failures of one kind in a row they are reported in the status and as an event.
/// That takes about ten seconds.
const FAILURES_BEFORE_REPORT: u32 = 5;
/// The pause after an error that a retry does not solve.
const REQUEUE_AFTER_PERMANENT_ERROR: Duration = Duration::from_secs(60);

/// How many changes of an error's text are reported at once. The API server may quote something new
/// each time, such as the ID of a request, and each new text costs a status write and an Event.
const PROMPT_TEXT_CHANGES: u32 = 2;
/// After those, a new text is reported once in this many failed turns, which take about five minutes.
const TURNS_PER_NEW_TEXT: u32 = 30;

/// What the last turn failed at, and how many turns in a row have failed at the same thing.
#[derive(Default)]
pub(super) struct Failures {
    last_error: String,
    count: u32,
    /// The failure as it was last reported, and how often its text has changed.
    reported: Option<(TurnFailure, u32)>,
}

impl Failures {
    /// The failure of a turn that is not counted yet, if the next turns are going to fail in the same
    /// way.
    pub(super) fn lasting_failure(&mut self, error: &PodsError) -> Option<TurnFailure> {
        let is_same_call = self.last_error == error.to_string();
        let reported = self.reported.take().filter(|_| is_same_call);
        let failure = if is_permanent(error) {
            return None;
        } else if let Some(why) = error.rejection_message() {
            TurnFailure::Refused(format!("{error}: {why}"))
        } else if self.count + 1 >= FAILURES_BEFORE_REPORT {
            TurnFailure::Failing(error.with_cause())
        } else {
            return None;
        };
        let is_text_due = self.count.is_multiple_of(TURNS_PER_NEW_TEXT);
        let report = match reported {
            None => (failure, 0),
            Some((former, changes)) if former == failure => (former, changes),
            Some((_, changes)) if changes < PROMPT_TEXT_CHANGES || is_text_due => {
                (failure, changes.saturating_add(1))
            }
            Some(kept) => kept,
        };
        Some(self.reported.insert(report).0.clone())
    }

    /// Counts a failed turn, and returns the pause before the next one. A different error starts the
    /// count over, because it shows that the cluster has made progress.
    pub(super) fn count(&mut self, error: &PodsError) -> Duration {
        if is_permanent(error) {
            return REQUEUE_AFTER_PERMANENT_ERROR;
        }
        let text = error.to_string();
        self.count = if self.last_error == text { self.count.saturating_add(1) } else { 1 };
        self.last_error = text;
        let backoff = Duration::from_millis(250).saturating_mul(1 << self.count.min(8));
        backoff.min(MAX_ERROR_BACKOFF).mul_f64(0.75 + 0.5 * jitter())
    }
}

pub(super) fn log_failure(cluster: &str, error: &PodsError) {
    if is_end_of_namespace(error) {
        tracing::info!(cluster, "its namespace is being deleted, and nothing is made in it");
    } else {
        // kube's own text of an answer has a dump of all its fields.
        let message = error.api_status().map(|it| it.message.clone()).filter(|it| !it.is_empty());
        let source = message.or_else(|| error.source().map(ToString::to_string));
        let source = source.unwrap_or_default();
        tracing::warn!(cluster, %error, source, "the turn failed; it is taken again");
    }
}

fn is_permanent(error: &PodsError) -> bool {
    matches!(error, PodsError::Spec(_)) || is_end_of_namespace(error)
}

/// Whether the API server creates nothing because the namespace is being deleted.
fn is_end_of_namespace(error: &PodsError) -> bool {
    let details = error.api_status().and_then(|it| it.details.as_ref());
    details.is_some_and(|it| it.causes.iter().any(|it| it.reason == "NamespaceTerminating"))
}

/// A random number from 0 to 1. It spreads the retries of clusters that failed at the same time.
fn jitter() -> f64 {
    let mut byte = [0; 1];
    // Without random numbers there is only no spread.
    let _ = getrandom::fill(&mut byte);
    f64::from(byte[0]) / 255.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(action: &'static str, code: u16, message: String) -> PodsError {
        let status = kube::core::Status { code, message, ..Default::default() };
        PodsError::api_error(action)(kube::Error::Api(Box::new(status)))
    }

    #[test]
    fn an_answer_that_differs_each_time_is_reported_seldom_and_another_call_at_once() {
        let (mut failures, mut last, mut reported_in) = (Failures::default(), None, Vec::new());
        for turn in 0..70 {
            let error = answer("create a pod", 500, format!("request {turn} has timed out"));
            let failure = failures.lasting_failure(&error);
            failures.count(&error);
            if std::mem::replace(&mut last, failure) != last {
                reported_in.push(turn);
            }
        }
        assert_eq!(reported_in, [4, 5, 6, 30, 60]);
        let refusal = answer("create a claim", 403, "exceeded quota".to_owned());
        let expected = TurnFailure::Refused("cannot create a claim: exceeded quota".to_owned());
        assert_eq!(failures.lasting_failure(&refusal), Some(expected));
    }
}
