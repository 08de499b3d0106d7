//! Decides how many messages to a follower may be unanswered, and when the next one is sent.
//!
//! A near follower gets two at a time: the entries that arrive meanwhile share a message, which saves
//! processor time. For a distant one that would add up to a round trip to each write, so the window
//! grows with the round trip. Its messages are spread evenly, because otherwise a burst would use
//! them all up. The bytes are limited to twice what the link has carried in a round trip, because
//! more would only wait in its queue, in front of the heartbeats.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_io::clock::Moment;

use crate::limits::Limit;

/// Half of what a follower accepts, because it may still have those of a former exchange.
pub(super) const MAX_MESSAGES: usize = 32;
/// In measurements on one machine, more were not faster.
const NEAR_MESSAGES: usize = 2;
/// The window gets one more message for each such part of a round trip. An fsync takes about as long.
const DELAY_PER_MESSAGE: Duration = Duration::from_millis(2);
/// This much may always be unanswered, because small messages do not show how much a link can carry.
const MIN_BYTES: usize = 256 << 10;
/// A follower needs about this long for a large message, in which the link should not be idle.
const PROCESSING_TIME: Duration = Duration::from_millis(5);

/// See [the module](self).
#[derive(Debug)]
pub(super) struct SendWindow {
    /// This many messages may be unanswered, whatever their size.
    min_messages: usize,
    /// The round trip when little was under way. A later ping also waits behind these messages.
    idle_round_trip: Duration,
    /// If the link has a long queue even then, this limits what the messages add to it.
    max_round_trip: Duration,
    unanswered: VecDeque<SentMessage>,
    unanswered_bytes: usize,
    allowed_bytes: usize,
    /// How much longer than a round trip the last answer has taken, which is the time that its message was on the link.
    time_on_link: Option<Duration>,
}

#[derive(Debug)]
struct SentMessage {
    at: Moment,
    bytes: usize,
    /// With those that were unanswered when it was sent.
    total_bytes: usize,
}

impl SendWindow {
    pub(super) fn for_entries(election_timeout: Duration) -> SendWindow {
        SendWindow { min_messages: NEAR_MESSAGES, ..SendWindow::for_snapshot(election_timeout) }
    }

    pub(super) fn for_snapshot(election_timeout: Duration) -> SendWindow {
        SendWindow {
            min_messages: 1,
            idle_round_trip: Duration::ZERO,
            max_round_trip: election_timeout / 4,
            unanswered: VecDeque::new(),
            unanswered_bytes: 0,
            allowed_bytes: MIN_BYTES,
            time_on_link: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unanswered.is_empty()
    }

    /// How long the next message has to wait; `None` if it needs an answer first.
    pub(super) fn pause(&self, round_trip: Duration, now: Moment) -> Option<Duration> {
        let count = self.unanswered.len();
        let Some(last) = self.unanswered.back().filter(|_| count >= self.min_messages) else {
            return Some(Duration::ZERO);
        };
        let more = usize::try_from(round_trip.as_nanos() / DELAY_PER_MESSAGE.as_nanos());
        let messages = NEAR_MESSAGES.saturating_add(more.unwrap_or(usize::MAX)).min(MAX_MESSAGES);
        if count >= messages || Limit::UnansweredBytes.is_reached_by(self.unanswered_bytes) {
            return None;
        }
        if self.unanswered_bytes >= self.allowed_bytes {
            // A narrow link would be idle while the answer to its only message comes back.
            return self.time_on_link.filter(|_| count == 1).map(|it| last.at.plus(it).since(now));
        }
        if count < NEAR_MESSAGES {
            return Some(Duration::ZERO);
        }
        Some(last.at.plus(round_trip / u32::try_from(messages).unwrap_or(u32::MAX)).since(now))
    }

    pub(super) fn record_sent(&mut self, bytes: usize, round_trip: Duration, at: Moment) {
        if self.unanswered_bytes < MIN_BYTES {
            self.idle_round_trip = round_trip.min(self.max_round_trip);
        }
        self.unanswered_bytes += bytes;
        self.unanswered.push_back(SentMessage { at, bytes, total_bytes: self.unanswered_bytes });
    }

    /// Records the answer to the oldest message.
    pub(super) fn record_answer(&mut self, now: Moment) {
        let Some(sent) = self.unanswered.pop_front() else { return };
        self.unanswered_bytes -= sent.bytes;
        self.time_on_link = Some(now.since(sent.at).saturating_sub(self.idle_round_trip));
        let delay = self.idle_round_trip + PROCESSING_TIME;
        let waited = now.since(sent.at).max(delay);
        let carried = sent.total_bytes as u128 * delay.as_nanos() / waited.as_nanos();
        // The first message of a burst shows less than the link can carry, so the limit sinks slowly.
        let least = MIN_BYTES.max(self.allowed_bytes / 8 * 7);
        self.allowed_bytes = least.max(usize::try_from(2 * carried).unwrap_or(usize::MAX));
    }
}

/// Waits for the result of [`SendWindow::pause`]. Even a timer of zero would take a millisecond.
pub(super) async fn wait(pause: Duration) {
    if !pause.is_zero() {
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const CHUNK_BYTES: u32 = 512 << 10;

    /// When each small message is sent to a follower that does not answer, in microseconds.
    fn send_times(round_trip_micros: u64) -> Vec<u64> {
        let (mut window, mut now) = (SendWindow::for_entries(SECOND), Moment(0));
        let send = || {
            let round_trip = Duration::from_micros(round_trip_micros);
            now = now.plus(window.pause(round_trip, now)?);
            window.record_sent(100, round_trip, now);
            Some(now.0 / 1000)
        };
        std::iter::from_fn(send).collect()
    }

    #[test]
    fn a_near_follower_gets_two_messages_at_a_time_and_a_distant_one_more_at_even_intervals() {
        assert_eq!(send_times(1999), [0, 0]);
        assert_eq!(send_times(2000), [0, 0, 666]);
        let distant = send_times(320_000);
        assert_eq!((distant.len(), distant[2], distant[31]), (MAX_MESSAGES, 10_000, 300_000));
    }

    /// Sends 256 MiB. Returns the link's use in percent, and the longest wait in its queue.
    fn transfer(megabits: u32, round_trip_millis: u64) -> (u128, Duration) {
        let (round_trip, mut window) =
            (Duration::from_millis(round_trip_millis), SendWindow::for_snapshot(SECOND));
        let chunk_time = Duration::from_micros((8 * CHUNK_BYTES / megabits).into());
        let (mut now, mut link_free_at, mut queue) = (Moment(0), Moment(0), Duration::ZERO);
        let (mut answers, mut left) = (VecDeque::new(), 512);
        while left > 0 || !answers.is_empty() {
            // A ping waits in the link's queue too.
            let ping = round_trip + link_free_at.since(now);
            let send_at = window.pause(ping, now).filter(|_| left > 0).map(|it| now.plus(it));
            if let Some(at) = send_at.filter(|at| answers.front().is_none_or(|it| at < it)) {
                (now, left, queue) = (at, left - 1, queue.max(link_free_at.since(at)));
                link_free_at = link_free_at.max(now).plus(chunk_time);
                answers.push_back(link_free_at.plus(round_trip));
                window.record_sent(CHUNK_BYTES as usize, ping, now);
            } else {
                now = answers.pop_front().unwrap();
                window.record_answer(now);
            }
        }
        (100 * 512 * chunk_time.as_nanos() / u128::from(now.0), queue)
    }

    #[test]
    fn a_snapshot_fills_a_link_and_its_queue_stays_short() {
        let links =
            [1, 5, 12, 30, 100].into_iter().flat_map(|it| [1, 10, 100, 200].map(|ms| (it, ms)));
        for (megabits, round_trip) in links.chain([(1000, 30)]) {
            let (used, queue) = transfer(megabits, round_trip);
            let link = format!("{megabits} Mbit/s, {round_trip} ms: {used} %, {queue:?}");
            assert!(used >= 80 && queue <= Duration::from_millis(round_trip + 50), "{link}");
        }
    }

    #[test]
    fn even_the_fastest_link_gets_no_more_than_the_limit() {
        let (mut window, round_trip) = (SendWindow::for_entries(10 * SECOND), SECOND);
        window.record_sent(1 << 30, round_trip, Moment(0));
        window.record_answer(Moment(0).plus(round_trip));
        for bytes in [1, Limit::UnansweredBytes.get() - 2] {
            window.record_sent(bytes, round_trip, Moment(0));
        }
        assert!(window.pause(round_trip, Moment(0)).is_some());
        window.record_sent(1, round_trip, Moment(0));
        assert_eq!(window.pause(round_trip, Moment(0)), None);
    }
}
