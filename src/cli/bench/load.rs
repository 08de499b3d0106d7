//! Generates every load of `quorate bench`. Each client sends one operation at a time, until all
//! operations were made, the time is over or the user stops the load.
//!
//! The load often runs on the same machine as the members that it measures, so it uses little
//! processor time: all clients are tasks on one thread, and the clock is read only twice for each
//! operation.
//!
//! All clients take the numbers of their operations from one counter, and the number determines the
//! key and the value. So two runs with the same options make the same operations, whichever client
//! is faster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_bench::{CallError, Endpoint, MethodClient, SharedConnection};
use quorate_io::StopSignals;
use quorate_io::clock::{Clock, Moment};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::options::{AmountOptions, Options};
use super::stats::{LoadStats, per_second};
use crate::cli::prelude::*;
use crate::cli::terminal::progress;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// How long the last operations may take to end after the load was stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Failures count as lasting after this time, or after twice the timeout if that is longer.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// The kind of operation that a load makes, such as a put. Each begins with one call.
pub(super) trait Workload: Send + Sync + 'static {
    /// The number of operations if the user chose neither a number nor a duration.
    const DEFAULT_TOTAL: u64 = 10_000;
    /// Whether an operation that is overdue is still made after the duration has passed.
    const MAKES_UP_FOR_DELAYS: bool = true;

    /// The path of the gRPC method.
    fn path(&self) -> &'static str;

    /// The encoded request of the operation with this number, which is sent at once.
    fn begin(&self, operation: u64) -> Bytes;

    /// Completes an operation whose call was answered, and returns the number of its keys or events.
    fn complete(&self, answer: Bytes) -> impl Future<Output = Result<u64, String>> + Send;

    /// Whether a client should end the load after this many failures of its own in a row. `is_lasting`
    /// tells whether no operation of any client has succeeded for a long time.
    fn is_hopeless(&self, _failures: u32, is_lasting: bool) -> bool {
        is_lasting
    }

    /// Drops what the workload has measured itself during the warm-up.
    fn end_warm_up(&self) -> Result<()> {
        Ok(())
    }
}

/// Why a load ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum LoadEnd {
    /// All operations were made, or the time is over.
    Complete,
    /// The user stopped it with Ctrl-C or SIGTERM.
    Interrupted,
    /// No operation has succeeded for a long time.
    GivenUp,
}

/// Opens this many connections, to the endpoints in turn. The load does not run with fewer, because its
/// results could not be compared with those of other runs.
pub(super) async fn connect(
    endpoints: &[Endpoint],
    count: usize,
    limit: Duration,
) -> Result<Vec<Arc<SharedConnection>>> {
    let mut connections = Vec::new();
    for endpoint in endpoints.iter().cycle().take(count) {
        let opened = SharedConnection::open(endpoint.clone(), limit).await;
        connections.push(Arc::new(opened.map_err(|error| match error {
            CallError::Unreachable { .. } => Failure(EXIT_NO_QUORUM, error.to_string()),
            _ => Failure(EXIT_NO_QUORUM, format!("cannot connect to {endpoint}: {error}")),
        })?));
    }
    Ok(connections)
}

/// Runs the warm-up and then the load, with one client on each entry of `connections`. If the warm-up
/// ends early, the measurements are those of the warm-up.
pub(super) async fn run<W: Workload>(
    Options { target, amount, .. }: &Options,
    connections: &[Arc<SharedConnection>],
    workload: Arc<W>,
    signals: &mut StopSignals,
) -> Result<(LoadEnd, LoadStats)> {
    let mut run_phase = async |activity, amount| {
        let mut clients = Vec::new();
        for connection in connections {
            clients.push(connection.client_for(workload.path()).await);
        }
        let phase = Arc::new(Phase {
            workload: Arc::clone(&workload),
            amount,
            timeout: target.timeout,
            stats: Mutex::new(LoadStats::new()?),
            start: Clock.monotonic(),
            next_number: AtomicU64::new(0),
            is_stopped: watch::Sender::new(false),
        });
        let end = phase.run(activity, clients, signals).await?;
        anyhow::Ok((end, phase.stats.lock().clone()))
    };
    if !amount.warm_up.is_zero() {
        let warm_up = AmountOptions { duration: Some(amount.warm_up), ..*amount };
        match run_phase("warming up", warm_up).await? {
            (LoadEnd::Complete, _) => workload.end_warm_up()?,
            early => return Ok(early),
        }
    }
    run_phase("measuring", *amount).await
}

/// The warm-up or the measured load, as its clients share it.
struct Phase<W> {
    workload: Arc<W>,
    amount: AmountOptions,
    /// A call that takes longer than this has failed.
    timeout: Duration,
    stats: Mutex<LoadStats>,
    start: Moment,
    next_number: AtomicU64,
    is_stopped: watch::Sender<bool>,
}

impl<W: Workload> Phase<W> {
    async fn run(
        self: &Arc<Self>,
        activity: &'static str,
        clients: Vec<MethodClient>,
        signals: &mut StopSignals,
    ) -> Result<LoadEnd> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let bar = progress::bar(activity, self.amount.duration.map_or(self.total(), millis));
        let mut tasks: JoinSet<_> =
            clients.into_iter().map(|it| Arc::clone(self).run_client(it)).collect();
        let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
        let end = loop {
            tokio::select! {
                ended = tasks.join_next() => match ended.transpose()? {
                    Some(LoadEnd::Complete) => {}
                    early => break early.unwrap_or(LoadEnd::Complete),
                },
                () = signals.wait_for_signal() => break LoadEnd::Interrupted,
                _ = tick.tick(), if !bar.is_hidden() => {
                    let (stats, time) = (self.stats.lock(), Clock.monotonic().since(self.start));
                    let (rate, p99) = (per_second(stats.succeeded, time), stats.latencies.at(0.99));
                    bar.set_message(format!("{rate:.0} ops/s, p99 {p99:.2} ms"));
                    bar.set_position(self.amount.duration.map_or(stats.succeeded, |_| millis(time)));
                }
            }
        };
        self.is_stopped.send_replace(true);
        // An operation that has not ended by then is aborted, and does not count.
        let _ = timeout(STOP_TIMEOUT, tasks.join_all()).await;
        Ok(end)
    }

    fn total(&self) -> u64 {
        self.amount.total.unwrap_or(W::DEFAULT_TOTAL)
    }

    /// Sends operations one after the other until the load has ended.
    async fn run_client(self: Arc<Self>, mut client: MethodClient) -> LoadEnd {
        let mut failures = 0;
        while let Some((number, begun)) = self.wait_for_operation().await {
            let called = timeout(self.timeout, client.call(self.workload.begin(number))).await;
            let is_connection_lost = matches!(&called, Ok(Err(it)) if it.is_connection_lost());
            let result = match called {
                Ok(Ok(answer)) => self.workload.complete(answer).await,
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("no answer within {:?}", self.timeout)),
            };
            failures = if result.is_ok() { 0 } else { failures + 1 };
            let now = Clock.monotonic();
            let time = now.since(self.start);
            self.stats.lock().record(time, now.since(begun), result);
            let is_lasting =
                || time > self.stats.lock().last_success + GIVE_UP_AFTER.max(self.timeout * 2);
            if failures > 0 && self.workload.is_hopeless(failures, is_lasting()) {
                return LoadEnd::GivenUp;
            }
            if is_connection_lost {
                // Without a connection, the next operation counts as an error, and leads here again.
                let _ = client.reconnect(self.timeout).await;
            }
        }
        LoadEnd::Complete
    }

    /// Waits until the next operation is due, and returns its number and the moment at which its latency
    /// begins. `None` if the load has ended.
    async fn wait_for_operation(&self) -> Option<(u64, Moment)> {
        let (number, now) = (self.next_number.fetch_add(1, Ordering::Relaxed), Clock.monotonic());
        let AmountOptions { rate, duration, .. } = self.amount;
        let due = if rate > 0.0 { due_time(self.start, number, rate) } else { now };
        let due = if W::MAKES_UP_FOR_DELAYS { due } else { due.max(now) };
        let is_left = duration.map_or(number < self.total(), |it| due < self.start.plus(it));
        if !is_left || *self.is_stopped.borrow() {
            return None;
        }
        if due <= now {
            // If all clients were busy, a real user would have waited since then.
            return Some((number, due));
        }
        let mut is_stopped = self.is_stopped.subscribe();
        let has_waited = timeout(due.since(now), is_stopped.wait_for(|it| *it)).await.is_err();
        // The timer may be up to a millisecond late, and that delay is not the member's.
        has_waited.then(|| (number, Clock.monotonic()))
    }
}

/// When the operation with this number is due, in a load that began at `start` and has this rate in
/// operations per second.
#[allow(clippy::cast_precision_loss, reason = "2^52 operations take longer than anyone waits")]
fn due_time(start: Moment, operation: u64, rate: f64) -> Moment {
    start.plus(Duration::try_from_secs_f64(operation as f64 / rate).unwrap_or(Duration::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_due_at_equal_intervals_from_the_start() {
        let start = Moment(1000);
        assert_eq!(due_time(start, 0, 50.0), start);
        assert_eq!(due_time(start, 25, 50.0).since(start), Duration::from_millis(500));
        assert_eq!(due_time(start, 1, 0.5).since(start), Duration::from_secs(2));
        assert_eq!(due_time(start, u64::MAX, 0.001), Moment(u64::MAX));
    }
}
