//! Downloads the next objects while one is being used.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::maybe_done;
use quorate_io::clock::Clock;

use super::Object;
use crate::block_on;

/// A day has thousands of small segments, so this many of them are downloaded at a time.
const MAX_OBJECTS: usize = 16;
/// Requests share the bandwidth. On the slowest link that is supported, this much arrives in time.
const MIN_BYTES: u64 = 4 << 20;
/// A download is in memory until its turn comes.
const MAX_BYTES: u64 = 24 << 20;
/// Between those two, as much is under way as has arrived in this time.
const LEAD_TIME: Duration = Duration::from_secs(10);

/// Applies `download` to the objects in order, some way ahead of the iterator.
pub(super) fn read_ahead<'a, F: Future>(
    objects: impl IntoIterator<Item = &'a Object>,
    download: impl Fn(&'a Object) -> F,
) -> impl Iterator<Item = (&'a Object, F::Output)> {
    let (mut waiting, mut running) = (objects.into_iter().peekable(), VecDeque::new());
    let (begun, mut running_bytes, mut arrived_bytes) = (Clock.monotonic(), 0_u64, 0_u64);
    std::iter::from_fn(move || {
        let limit = max_running_bytes(arrived_bytes, Clock.monotonic().since(begun));
        while let Some(object) = waiting.next_if(|it| {
            let fits = running_bytes.saturating_add(it.bytes) <= limit;
            running.is_empty() || (running.len() < MAX_OBJECTS && fits)
        }) {
            running_bytes += object.bytes;
            running.push_back((object, Box::pin(maybe_done(download(object)))));
        }
        let (object, mut first) = running.pop_front()?;
        // A request begins at the first poll, and then goes on in a task of its own.
        let output = block_on(poll_fn(|context| {
            let _ = first.as_mut().poll(context);
            for (_, later) in &mut running {
                let _ = later.as_mut().poll(context);
            }
            first.as_mut().take_output().map_or(Poll::Pending, Poll::Ready)
        }));
        running_bytes -= object.bytes;
        arrived_bytes = arrived_bytes.saturating_add(object.bytes);
        Some((object, output))
    })
}

fn max_running_bytes(arrived_bytes: u64, time: Duration) -> u64 {
    let bytes = u128::from(arrived_bytes) * LEAD_TIME.as_millis() / time.as_millis().max(1);
    u64::try_from(bytes).unwrap_or(u64::MAX).clamp(MIN_BYTES, MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use quorate_cluster::Timestamp;

    use super::super::Content;
    use super::*;

    /// How many downloads have begun when each object is returned.
    fn begun_downloads(sizes: &[u64]) -> Vec<usize> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (_guard, begun) = (runtime.enter(), &Cell::new(0));
        let empty = Object::new(Content::Segment(2), 2, Timestamp(0));
        let objects: Vec<_> = sizes.iter().map(|it| Object { bytes: *it, ..empty }).collect();
        let results = read_ahead(&objects, |_| async { begun.replace(begun.get() + 1) });
        let check_order = |(n, (_, position))| {
            assert_eq!(position, n);
            begun.get()
        };
        results.enumerate().map(check_order).collect()
    }

    #[test]
    fn the_downloads_under_way_are_limited_in_number_and_bytes() {
        assert_eq!(begun_downloads(&[1; 18])[..3], [16, 17, 18]);
        assert_eq!(begun_downloads(&[MIN_BYTES - 1, 1, 1])[0], 2);
        assert_eq!(begun_downloads(&[1 << 30, MAX_BYTES - 1, 1, 1]), [1, 3, 4, 4]);
        let after_a_minute = |rate: u64| max_running_bytes(60 * rate, Duration::from_mins(1));
        assert_eq!(
            [200_000, 1 << 20, 1 << 30].map(after_a_minute),
            [MIN_BYTES, 10 << 20, MAX_BYTES]
        );
    }
}
