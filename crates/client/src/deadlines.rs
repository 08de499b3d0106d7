//! The one policy for how long a call to a member, a node or an agent may take.
//!
//! A call gets the time that its kind needs on a fast network, which for calls that wait for raft follows
//! the election timeout. It gets more if its endpoint was measured to be far away or slow. So a frozen
//! neighbour is noticed as soon as ever, and a distant member is not taken for a frozen one.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use hyper::Uri;
use parking_lot::Mutex;
use quorate_io::clock::{Clock, Moment};
use quorate_io::tls::{HttpVersions, Stream, Tls};

/// What a member on a fast network gets to answer from its own state. While one is frozen, each observation
/// takes this long.
const ANSWER_TIME: Duration = Duration::from_millis(800);
/// etcd's default. A shorter election timeout makes no disk faster, so it shortens no deadline.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// A turn has to report an outage long before a longer election would end.
const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// A call may need two round trips for TCP and TLS, and three for a read through a distant leader.
const ROUND_TRIPS_PER_CALL: u32 = 6;
/// No measurement gives a call more time than this.
const MAX_MEASURED_LIMIT: Duration = Duration::from_secs(10);
/// How long an endpoint that has missed a deadline is waited for in the background, to learn whether it is
/// slow or down.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);
/// A measurement is forgotten after this time, because the addresses of pods do not come back.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(600);

/// How long a call may take. A [`Duration`] converts to [`TimeLimit::AtLeast`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeLimit {
    /// For a call that is answered from local state, such as a status or a page.
    Answer,
    /// For a call that needs a quorum, and may have to wait for an election.
    QuorumRead,
    /// For a change of the member list, or another entry that has to be committed and applied.
    Change,
    /// This time, or more for a slow endpoint.
    AtLeast(Duration),
    /// Exactly this time, whatever was measured. It is for the calls within a lease, on which other
    /// processes rely (safety 30), and for limits that a person has set.
    Fixed(Duration),
}

impl From<Duration> for TimeLimit {
    fn from(time: Duration) -> TimeLimit {
        TimeLimit::AtLeast(time)
    }
}

/// A time limit in a cluster with a certain election timeout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) limit: TimeLimit,
    pub(super) election_timeout: Duration,
}

impl Deadline {
    pub(super) fn new(limit: impl Into<TimeLimit>) -> Deadline {
        Deadline { limit: limit.into(), election_timeout: MIN_ELECTION_TIMEOUT }
    }

    /// The time that a call gets on a fast network.
    pub(super) fn shortest(self) -> Duration {
        let election = self.election_timeout.clamp(MIN_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT);
        match self.limit {
            TimeLimit::Answer => ANSWER_TIME,
            TimeLimit::QuorumRead => election * 3,
            TimeLimit::Change => election * 5,
            TimeLimit::AtLeast(time) | TimeLimit::Fixed(time) => time,
        }
    }

    /// The time that a call to this URL gets, by what is known of it now.
    pub(super) fn for_url(self, url: &str) -> Duration {
        self.for_round_trip(round_trip(url))
    }

    fn for_round_trip(self, round_trip: Duration) -> Duration {
        if let TimeLimit::Fixed(time) = self.limit {
            return time;
        }
        self.shortest().max(MAX_MEASURED_LIMIT.min(round_trip * ROUND_TRIPS_PER_CALL))
    }
}

/// Does the work within the time that `allowed` gives. That is asked again when the time is up, because the
/// work itself may have measured a round trip. The error is the time that has passed.
pub(super) fn within<T>(
    allowed: impl Fn() -> Duration,
    work: impl Future<Output = T>,
) -> impl Future<Output = Result<T, Duration>> {
    // An `async fn` would have room for the work twice, in the future of every caller.
    let (mut work, mut waited) = (Box::pin(work), Duration::ZERO);
    async move {
        loop {
            let rest = allowed().saturating_sub(waited);
            match tokio::time::timeout(rest, &mut work).await {
                Ok(value) => return Ok(value),
                Err(_) if rest.is_zero() => return Err(waited),
                Err(_) => waited += rest,
            }
        }
    }
}

/// The last measurements of one port. A proxy can make answers slow although connecting is fast.
#[derive(Clone, Copy, Debug)]
struct Measurements {
    connect: Duration,
    answer: Duration,
    at: Moment,
}

/// By host and port. They belong to the process, because a distance is the same for all its clients.
static MEASUREMENTS: Mutex<BTreeMap<String, Measurements>> = Mutex::new(BTreeMap::new());

/// The host and the port of a URL.
pub(super) fn authority(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |it| it.1);
    rest.split_once('/').map_or(rest, |it| it.0)
}

/// How long the port of this URL has last taken to answer this process; zero if that is unknown.
pub fn round_trip(url: &str) -> Duration {
    let measured = MEASUREMENTS.lock().get(authority(url)).copied();
    measured.map_or(Duration::ZERO, |it| it.connect.max(it.answer))
}

fn record(url: &str, begun: Moment, field: fn(&mut Measurements) -> &mut Duration) {
    let (mut all, now) = (MEASUREMENTS.lock(), Clock.monotonic());
    let key = authority(url);
    if !all.contains_key(key) {
        all.retain(|_, it| now.since(it.at) < MEASUREMENT_LIFETIME);
    }
    let new = Measurements { connect: Duration::ZERO, answer: Duration::ZERO, at: now };
    let measured = all.entry(key.to_owned()).or_insert(new);
    (*field(measured), measured.at) = (now.since(begun), now);
}

/// Records that a call which takes no work to answer, and was sent at `begun`, has just been answered.
pub(super) fn record_answer(url: &str, begun: Moment) {
    record(url, begun, |it| &mut it.answer);
}

/// Forgets a port that has not answered, so that a slow member which then freezes holds up one call only.
pub(super) fn forget(url: &str) {
    MEASUREMENTS.lock().remove(authority(url));
}

/// Connects, and records the round trip before the handshake of TLS, which then has time enough.
pub(super) async fn connect(tls: &Tls, url: &Uri, versions: HttpVersions) -> io::Result<Stream> {
    let begun = Clock.monotonic();
    let on_socket = || record(&url.to_string(), begun, |it| &mut it.connect);
    tls.connect_and_tell(url, versions, on_socket).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_follows_the_election_timeout_and_the_round_trip_unless_it_is_a_lease() {
        let lease = TimeLimit::Fixed(Duration::from_millis(700));
        for (limit, election_ms, round_trip_ms, expected_ms) in [
            (TimeLimit::Answer, 1000, 0, 800),
            (TimeLimit::Answer, 5000, 133, 800),
            (TimeLimit::Answer, 1000, 134, 804),
            (TimeLimit::Answer, 1000, 300, 1800),
            (TimeLimit::Answer, 1000, 4000, 10_000),
            (TimeLimit::QuorumRead, 100, 0, 3000),
            (TimeLimit::QuorumRead, 2500, 300, 7500),
            (TimeLimit::Change, 1000, 300, 5000),
            (TimeLimit::Change, 50_000, 0, 25_000),
            (Duration::from_secs(1).into(), 1000, 300, 1800),
            (lease, 5000, 300, 700),
        ] {
            let deadline = Deadline { limit, election_timeout: Duration::from_millis(election_ms) };
            let allowed = deadline.for_round_trip(Duration::from_millis(round_trip_ms));
            assert_eq!(allowed.as_millis(), expected_ms, "{deadline:?}, {round_trip_ms} ms");
        }
    }
}
