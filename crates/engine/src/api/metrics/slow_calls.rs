//! Logs slow calls, with their client and the beginning of their key, and never with a value.

use std::slice::EscapeAscii;
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

use crate::api::clients::Client;
use crate::api_error::ApiError;

/// This much of a key is enough to recognize it.
const MAX_LOGGED_KEY_BYTES: usize = 128;

/// Logs a slow call when it is dropped. The slowest calls never return, because their clients
/// cancel them.
pub(in crate::api) struct SlowCallLogger<'a> {
    call: &'static str,
    key: &'a [u8],
    threshold: Duration,
    begun: Moment,
    /// `None` until the call returns.
    outcome: Option<Result<(), ApiError>>,
}

impl<'a> SlowCallLogger<'a> {
    /// Begins to measure a call, which counts as cancelled until its outcome is set.
    pub(in crate::api) fn start(call: &'static str, key: &'a [u8], threshold: Duration) -> Self {
        SlowCallLogger { call, key, threshold, begun: Clock.monotonic(), outcome: None }
    }

    /// Records how the call has ended.
    pub(in crate::api) fn set_outcome<T>(&mut self, result: &Result<T, ApiError>) {
        self.outcome = Some(result.as_ref().map(drop).map_err(|error| *error));
    }
}

impl Drop for SlowCallLogger<'_> {
    fn drop(&mut self) {
        let took = Clock.monotonic().since(self.begun);
        if took <= self.threshold {
            return;
        }

        let fault = match self.outcome {
            Some(outcome) => outcome.err().map(|error| error.to_string()),
            None => Some("cancelled by the client".to_owned()),
        };
        let fault = fault.map(tracing::field::display);

        let call = self.call;
        let key = shorten(self.key);
        let took_ms = millis(took);
        let client = Client::current();
        let address = client.address();
        let user = user_of(&client);
        tracing::warn!(call, %key, took_ms, address, user, fault, "slow request");
    }
}

/// Logs a slow read of the store. The message is etcd's, because runbooks search for it.
pub(in crate::api) fn warn_of_slow_read(call: &str, key: &[u8], took: Duration) {
    let key = shorten(key);
    let took_ms = millis(took);
    let client = Client::current();
    let address = client.address();
    let user = user_of(&client);
    tracing::warn!(call, %key, took_ms, address, user, "apply request took too long");
}

/// The name is escaped, because it can have any characters.
fn user_of(client: &Client) -> Option<impl tracing::Value> {
    let user = client.user();
    if user.is_empty() {
        return None;
    }
    Some(tracing::field::display(user.escape_debug()))
}

fn shorten(key: &[u8]) -> EscapeAscii<'_> {
    key[..key.len().min(MAX_LOGGED_KEY_BYTES)].escape_ascii()
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
