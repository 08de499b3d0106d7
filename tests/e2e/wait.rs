//! Time in tests: waiting for a condition, never for a while.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The pause between two questions grows with the wait, because 20 questions a second cost the API
/// server and the test a quarter of a core, which the clusters then lack.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Asks again and again until the answer is `Ok`; returns it, and how long it took.
///
/// Panics, with the last answer, when `within` is over.
pub(crate) async fn until<T>(
    what: &str,
    within: Duration,
    mut ask: impl AsyncFnMut() -> Result<T, String>,
) -> (T, Duration) {
    let begun = Instant::now();
    loop {
        match ask().await {
            Ok(answer) => return (answer, begun.elapsed()),
            Err(why) if begun.elapsed() > within => {
                panic!("waited {within:?} in vain for {what}: {why}")
            }
            Err(_) => sleep((begun.elapsed() / 8).clamp(MIN_PAUSE, MAX_PAUSE)).await,
        }
    }
}

/// Asks again and again until `lasting` is over; panics on the first `Err`.
pub(crate) async fn throughout(
    what: &str,
    lasting: Duration,
    mut ask: impl AsyncFnMut() -> Result<(), String>,
) {
    let begun = Instant::now();
    while begun.elapsed() < lasting {
        if let Err(why) = ask().await {
            panic!("{what} did not hold, after {:?}: {why}", begun.elapsed());
        }
        sleep(Duration::from_millis(200)).await;
    }
}

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}
