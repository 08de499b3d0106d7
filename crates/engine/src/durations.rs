//! Counts durations in the buckets of a Prometheus histogram.
//!
//! The log, the checkpoint and the transport record durations here. The `/metrics` page reads them
//! with [`DurationRecorder::histogram`], so those parts need not know about metrics. Recording a
//! duration takes a few atomic additions and no lock.

use std::iter::successors;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_io::clock::{Clock, Moment};

use crate::platform::locks::Mutex;

/// Counts durations. Its contents at one moment are a [`DurationHistogram`].
#[derive(Debug)]
pub struct DurationRecorder {
    /// The upper bound of the first bucket. Each further bound is twice the one before.
    first_bound: Duration,
    /// The number of durations in each bucket, not cumulative. The last bucket has no upper bound.
    buckets: Box<[AtomicU64]>,
    /// The sum of all durations.
    total_nanoseconds: AtomicU64,
}

/// Tells other threads since when an operation has been going on. A histogram learns of one only at
/// its end, which may never come.
#[derive(Debug, Default)]
pub(crate) struct Stopwatch(Mutex<Vec<Moment>>);

/// An operation that goes on until this is dropped.
pub(crate) struct Timing<'a>(&'a Stopwatch, Moment);

impl Stopwatch {
    pub(crate) fn begin(&self) -> Timing<'_> {
        let now = Clock.monotonic();
        self.0.lock().push(now);
        Timing(self, now)
    }

    pub(crate) async fn time<T>(&self, operation: impl Future<Output = T>) -> T {
        let _timing = self.begin();
        operation.await
    }

    /// When the oldest of the present operations began; `None` if there is none.
    pub(crate) fn start(&self) -> Option<Moment> {
        self.0.lock().iter().min().copied()
    }
}

impl Drop for Timing<'_> {
    fn drop(&mut self) {
        let mut starts = self.0.0.lock();
        if let Some(position) = starts.iter().position(|it| *it == self.1) {
            starts.swap_remove(position);
        }
    }
}

/// The durations that a [`DurationRecorder`] had counted at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DurationHistogram {
    /// For each upper bound, ascending: the number of durations that do not exceed it.
    pub cumulative_counts: Vec<(Duration, u64)>,
    /// The number of all durations.
    pub count: u64,
    /// The sum of all durations.
    pub total: Duration,
}

impl DurationRecorder {
    /// A histogram for disk operations. Like etcd's, it has 14 bounds, beginning with 1 ms.
    pub fn for_disk() -> DurationRecorder {
        DurationRecorder::new(Duration::from_millis(1), 14)
    }

    /// A histogram for round trips between members. Like etcd's, it has 16 bounds, beginning with
    /// 0.1 ms.
    pub fn for_network() -> DurationRecorder {
        DurationRecorder::new(Duration::from_micros(100), 16)
    }

    fn new(first_bound: Duration, buckets: usize) -> DurationRecorder {
        let buckets = (0..=buckets).map(|_| AtomicU64::new(0)).collect();
        DurationRecorder { first_bound, buckets, total_nanoseconds: AtomicU64::new(0) }
    }

    fn bounds(&self) -> impl Iterator<Item = Duration> {
        successors(Some(self.first_bound), |it| Some(*it * 2)).take(self.buckets.len() - 1)
    }

    /// Adds a duration.
    pub fn record(&self, duration: Duration) {
        let bucket = self.bounds().take_while(|bound| duration > *bound).count();
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        let nanoseconds = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.total_nanoseconds.fetch_add(nanoseconds, Ordering::Relaxed);
    }

    /// Returns the contents up to now.
    pub fn histogram(&self) -> DurationHistogram {
        let mut count = 0;
        let mut running_counts = self.buckets.iter().map(|bucket| {
            count += bucket.load(Ordering::Relaxed);
            count
        });
        let cumulative_counts = self.bounds().zip(&mut running_counts).collect();
        running_counts.for_each(drop);
        DurationHistogram {
            cumulative_counts,
            count,
            total: Duration::from_nanos(self.total_nanoseconds.load(Ordering::Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_for_each_bound_that_it_does_not_exceed() {
        let durations = DurationRecorder::for_disk();
        for millis in [0, 1, 2, 3, 8192, 9000] {
            durations.record(Duration::from_millis(millis));
        }
        let DurationHistogram { cumulative_counts, count, total } = durations.histogram();
        assert_eq!((count, total), (6, Duration::from_millis(17_198)));
        let counts: Vec<_> = cumulative_counts.iter().map(|it| it.1).collect();
        assert_eq!(counts, [2, 3, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 4, 5]);
        assert_eq!(cumulative_counts[0].0, Duration::from_millis(1));
        assert_eq!(cumulative_counts[13].0, Duration::from_millis(8192));
    }
}
