//! Slows down bulk work, such as a snapshot, while clients write.
//!
//! The work alternates with pauses that grow with the cluster's rate of writes. It runs at full
//! speed beside a quiet cluster, and still ends in a bounded time beside a busy one. A low thread
//! priority would give no such bound, and would not reach across containers.

use std::io::{self, Read, Seek, SeekFrom};
use std::time::Duration;

use crate::clock::{Clock, Moment};

/// How long the work runs between two pauses, if it can be interrupted that often.
const WORK_TIME: Duration = Duration::from_millis(5);
/// A longer stretch of work was mostly a wait for the network or the disk, so the rest of it does
/// not lengthen the pause. The longest step that is not a wait is the upload of one part of a full.
const MAX_COUNTED_WORK_TIME: Duration = Duration::from_millis(50);
/// At this rate, a pause is as long as the work before it. The rate is low because a single client
/// that waits for each write reaches only several hundred, and any delay slows it down.
const EQUAL_PAUSE_WRITES_PER_SECOND: f64 = 100.0;

/// Pauses the thread that does the work. `F` returns the cluster's revision.
pub struct Pacer<F> {
    max_pause_factor: f64,
    read_revision: F,
    /// The revision at the start of the last pause.
    revision: i64,
    paused_at: Moment,
    resumed_at: Moment,
}

impl Pacer<fn() -> i64> {
    /// A pacer that never pauses, for work beside which no client writes.
    pub fn without_pauses() -> Self {
        Pacer::new(0.0, || 0)
    }
}

impl<F: Fn() -> i64> Pacer<F> {
    /// A pacer for work that begins now. A pause is at most `max_pause_factor` times as long as the
    /// work before it.
    pub fn new(max_pause_factor: f64, read_revision: F) -> Pacer<F> {
        let (revision, now) = (read_revision(), Clock.monotonic());
        Pacer { max_pause_factor, read_revision, revision, paused_at: now, resumed_at: now }
    }

    /// Sleeps if a pause is due. The work calls this after each small step.
    pub fn pause_if_due(&mut self) {
        let now = Clock.monotonic();
        let worked = now.since(self.resumed_at);
        if worked >= WORK_TIME {
            let revision = (self.read_revision)();
            let writes = revision.saturating_sub(self.revision);
            std::thread::sleep(self.pause_after(worked, writes, now.since(self.paused_at)));
            (self.revision, self.paused_at, self.resumed_at) = (revision, now, Clock.monotonic());
        }
    }

    /// Paces the work that is done with what is read from `input`.
    pub fn reader<R>(&mut self, input: R) -> PacedReader<'_, F, R> {
        PacedReader { pacer: self, input }
    }

    /// The pause after work of this length, if the cluster has had `writes` within `period`.
    fn pause_after(&self, worked: Duration, writes: i64, period: Duration) -> Duration {
        let writes = f64::from(u32::try_from(writes.max(0)).unwrap_or(u32::MAX));
        let rate = writes / period.max(WORK_TIME).as_secs_f64();
        let factor = self.max_pause_factor.min(rate / EQUAL_PAUSE_WRITES_PER_SECOND);
        worked.min(MAX_COUNTED_WORK_TIME).mul_f64(factor)
    }
}

/// A reader that pauses before a read if that is due.
pub struct PacedReader<'a, F, R> {
    pacer: &'a mut Pacer<F>,
    input: R,
}

impl<F: Fn() -> i64, R: Read> Read for PacedReader<'_, F, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pacer.pause_if_due();
        self.input.read(buffer)
    }
}

impl<F, R: Seek> Seek for PacedReader<'_, F, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.input.seek(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_with_the_rate_of_writes_up_to_a_limit() {
        let pause_micros = |worked_millis, writes_per_second| {
            let worked = Duration::from_millis(worked_millis);
            Pacer::new(9.0, || 0)
                .pause_after(worked, writes_per_second, Duration::from_secs(1))
                .as_micros()
        };
        let rates = [-1, 0, 25, 100, 200, 20_000, i64::MAX];
        assert_eq!(rates.map(|it| pause_micros(8, it)), [0, 0, 2000, 8000, 16_000, 72_000, 72_000]);
        assert_eq!(pause_micros(60_000, 100), 50_000, "a slow upload is not slowed down as much");
    }
}
