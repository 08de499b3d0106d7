//! Time in tests: waiting for a condition, never for a while.

use std::fmt::Display;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a cluster may take to come up, or to heal once the cause is known. Far more than it
/// takes, also where several members join one after the other; a test that waits this long has
/// failed.
pub const SOON: Duration = Duration::from_mins(2);

/// The least and the most time between two attempts of [`eventually`].
const MIN_PAUSE: Duration = Duration::from_millis(30);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The time now.
#[allow(clippy::disallowed_methods, reason = "tests measure what really happens")]
pub fn now() -> Instant {
    Instant::now()
}

/// Asks again and again until the answer is `Ok`.
///
/// Panics, with the last answer, when `within` is over.
#[track_caller]
pub fn eventually<T, E: Display>(
    what: &str,
    within: Duration,
    mut ask: impl FnMut() -> Result<T, E>,
) -> T {
    let begun = now();
    loop {
        let asked_at = now();
        match ask() {
            Ok(answer) => return answer,
            Err(error) if begun.elapsed() > within => {
                panic!("waited {within:?} in vain for {what}: {error}")
            }
            // An attempt that starts a process would otherwise take the processor from what it waits for.
            Err(_) => sleep((2 * asked_at.elapsed()).clamp(MIN_PAUSE, MAX_PAUSE)),
        }
    }
}

/// Asks again and again until `lasting` is over; panics on the first `Err`.
#[track_caller]
pub fn throughout<E: Display>(
    what: &str,
    lasting: Duration,
    mut ask: impl FnMut() -> Result<(), E>,
) {
    let begun = now();
    while begun.elapsed() < lasting {
        if let Err(error) = ask() {
            panic!("{what} did not hold, after {:?}: {error}", begun.elapsed());
        }
        sleep(Duration::from_millis(100));
    }
}
