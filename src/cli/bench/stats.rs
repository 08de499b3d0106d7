//! The measurements of a load: a histogram of latencies, and the errors counted by their text.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;

/// The shortest and the longest time that a histogram distinguishes: 1 µs and 1 hour. A shorter or
/// longer time is recorded as one of these two.
const MIN_LATENCY_NANOSECONDS: u64 = 1_000;
const MAX_LATENCY_NANOSECONDS: u64 = 3_600_000_000_000;
/// With three digits of each time, the error is at most one in a thousand.
const SIGNIFICANT_DIGITS: u8 = 3;
/// Further texts are counted together, which keeps the memory small if each error has another one.
const MAX_ERROR_TEXTS: usize = 50;

/// A histogram of the latencies of operations.
#[derive(Clone, Debug)]
pub(super) struct Latencies(Histogram<u64>);

/// The mean, the percentiles and the maximum of latencies, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct LatencySummary {
    pub(super) mean: f64,
    pub(super) p50: f64,
    pub(super) p90: f64,
    pub(super) p99: f64,
    pub(super) p999: f64,
    pub(super) max: f64,
}

impl Latencies {
    pub(super) fn new() -> anyhow::Result<Latencies> {
        let (min, max) = (MIN_LATENCY_NANOSECONDS, MAX_LATENCY_NANOSECONDS);
        Ok(Latencies(Histogram::new_with_bounds(min, max, SIGNIFICANT_DIGITS)?))
    }

    pub(super) fn record(&mut self, time: Duration) {
        self.0.saturating_record(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    /// A quantile in milliseconds.
    #[allow(clippy::cast_precision_loss, reason = "an hour in nanoseconds is below 2^52")]
    pub(super) fn at(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e6
    }

    /// `None` if nothing was recorded.
    pub(super) fn summary(&self) -> Option<LatencySummary> {
        let [p50, p90, p99, p999, max] = [0.5, 0.9, 0.99, 0.999, 1.0].map(|it| self.at(it));
        let mean = self.0.mean() / 1e6;
        (!self.0.is_empty()).then_some(LatencySummary { mean, p50, p90, p99, p999, max })
    }
}

/// The measurements of a load. All clients share one histogram. If each had its own, those of a
/// thousand clients would not fit into the processor's cache, which would slow down the load.
#[derive(Clone, Debug)]
pub(super) struct LoadStats {
    /// Those of the operations that have succeeded.
    pub(super) latencies: Latencies,
    pub(super) succeeded: u64,
    /// The keys or events that these operations have had, for the loads that count them.
    pub(super) items: u64,
    /// How often each error has occurred.
    pub(super) errors: BTreeMap<String, u64>,
    /// The time from the start of the load to the end of the last operation.
    pub(super) time: Duration,
    /// The same for the last one that has succeeded.
    pub(super) last_success: Duration,
}

impl LoadStats {
    pub(super) fn new() -> anyhow::Result<LoadStats> {
        let (succeeded, items, errors, time, last_success) = Default::default();
        Ok(LoadStats { latencies: Latencies::new()?, succeeded, items, errors, time, last_success })
    }

    /// Records an operation that has ended at `time`, with the number of its items or its error.
    pub(super) fn record(
        &mut self,
        time: Duration,
        latency: Duration,
        result: Result<u64, String>,
    ) {
        self.time = time;
        match result {
            Ok(items) => {
                self.latencies.record(latency);
                self.succeeded += 1;
                self.items += items;
                self.last_success = time;
            }
            Err(text) => {
                let has_room =
                    self.errors.len() < MAX_ERROR_TEXTS || self.errors.contains_key(&text);
                let text = if has_room { text } else { "other errors".to_owned() };
                *self.errors.entry(text).or_default() += 1;
            }
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "no load makes 2^52 operations")]
pub(super) fn per_second(count: u64, time: Duration) -> f64 {
    if time.is_zero() { 0.0 } else { count as f64 / time.as_secs_f64() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_match_the_recorded_times() {
        let mut latencies = Latencies::new().expect("the bounds are sound");
        assert!(latencies.summary().is_none());
        (1..=1000).for_each(|n| latencies.record(Duration::from_micros(n * 100)));
        let LatencySummary { mean, p50, p90, p99, p999, max } = latencies.summary().unwrap();
        let meant = [50.05, 50.0, 90.0, 99.0, 99.9, 100.0];
        for (found, meant) in [mean, p50, p90, p99, p999, max].into_iter().zip(meant) {
            assert!((found / meant - 1.0_f64).abs() < 0.002, "{found} instead of {meant}");
        }
        // Times outside of the histogram's range are counted too.
        latencies.record(Duration::ZERO);
        latencies.record(Duration::from_secs(100_000));
        assert!(latencies.summary().expect("times were recorded").max >= 3.59e6);
    }

    #[test]
    fn errors_are_counted_by_text_up_to_a_limit_of_different_texts() {
        let mut stats = LoadStats::new().unwrap();
        let mut fail = |text: &str| stats.record(Duration::ZERO, Duration::ZERO, Err(text.into()));
        (0..3).for_each(|_| fail("no leader"));
        (0..1000).for_each(|n| fail(&format!("text {n}")));
        fail("no leader");
        assert_eq!((stats.errors["no leader"], stats.errors.len()), (4, MAX_ERROR_TEXTS + 1));
        assert_eq!(stats.errors.values().sum::<u64>(), 1004);
    }
}
