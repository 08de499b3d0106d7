//! Runs the calls of an HTTP/2 connection in the connection's own task. Groups of calls alternate
//! with reading requests and writing responses.
//!
//! A client with many concurrent calls sends many requests at once. If the server handled all of
//! them before it writes the first response, the client would have nothing to do meanwhile, and
//! then the server would wait for the client. So responses are written, and further requests read,
//! after some of the calls.

use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, Stream};
use futures_util::task::AtomicWaker;
use hyper::rt::Executor;
use quorate_io::clock::{Clock, Moment};
use tokio::task::coop::unconstrained;

use crate::platform::locks::Mutex;

/// The minimum number of calls in a round, if there are that many. The system call that writes
/// their responses then costs little in comparison.
const MIN_CALLS_PER_ROUND: usize = 16;
/// How many rounds of calls the connection runs before other tasks of the node may run. If there
/// are many calls, each round runs a quarter of them, not fewer: responses that become ready
/// together, such as those to writes of the same fsync, are then written in a few large pieces.
const ROUNDS_PER_POLL: usize = 4;
/// After this time, a round starts no further call. A single call may take long, and other tasks,
/// such as the sending of heartbeats, have to wait for the end of the round.
const MAX_ROUND_DURATION: Duration = Duration::from_millis(2);
/// After this much work, the connection pauses until the runtime has polled its sockets. While tasks
/// are ready, tokio does that only after dozens of polls, so a busy connection would keep the
/// requests of other clients and the messages of raft unread for as many rounds.
const MAX_WORK_BETWEEN_PAUSES: Duration = Duration::from_millis(2);

/// The streams that the connection has started and no round has run yet.
type NewStreams = Mutex<Vec<ScheduledStream>>;

/// The executor by which hyper starts a stream for each call. hyper keeps a clone of it in each
/// stream, so the reference to the list of streams is weak: otherwise they would keep each other in
/// memory.
#[derive(Clone)]
pub(super) struct StreamSpawner {
    new_streams: Weak<NewStreams>,
    deadline: Arc<AtomicU64>,
}

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for StreamSpawner {
    fn execute(&self, stream: F) {
        let Some(new_streams) = self.new_streams.upgrade() else { return };

        // tokio limits how much a task does before it has to yield, which is too little for all
        // calls of a connection. `MAX_ROUND_DURATION` limits them instead. A panic ends only the
        // call in which it occurs. The panic hook has logged it by then.
        let stream = AssertUnwindSafe(unconstrained(stream)).catch_unwind().map(drop);
        let deadline = Arc::clone(&self.deadline);
        new_streams.lock().push(ScheduledStream { stream: Box::pin(stream), deadline });
    }
}

/// A stream that pauses after the deadline of the current round.
struct ScheduledStream {
    stream: Pin<Box<dyn Future<Output = ()> + Send>>,
    deadline: Arc<AtomicU64>,
}

impl Future for ScheduledStream {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if Clock.monotonic() > Moment(self.deadline.load(Ordering::Relaxed)) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.stream.as_mut().poll(context)
    }
}

/// Runs the streams of one connection.
pub(super) struct StreamScheduler {
    new_streams: Arc<NewStreams>,
    streams: FuturesUnordered<ScheduledStream>,
    /// The end of the current round, in the unit of [`Moment`].
    deadline: Arc<AtomicU64>,
    wake_flag: Arc<WakeFlag>,
    /// A waker for the streams, which sets `wake_flag`.
    waker: Waker,
    /// How long the connection has worked since its last pause.
    worked: Duration,
    /// Is set when the pause ends. Until then, other wake-ups are ignored.
    pause: Option<Arc<WakeFlag>>,
}

/// Wakes the connection's task, and records that it was woken.
#[derive(Default)]
struct WakeFlag {
    task: AtomicWaker,
    is_set: AtomicBool,
}

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake();
    }
}

impl StreamScheduler {
    pub(super) fn new() -> StreamScheduler {
        let wake_flag = Arc::new(WakeFlag::default());
        let waker = Waker::from(Arc::clone(&wake_flag));
        StreamScheduler {
            new_streams: Arc::default(),
            streams: FuturesUnordered::new(),
            deadline: Arc::default(),
            wake_flag,
            waker,
            worked: Duration::ZERO,
            pause: None,
        }
    }

    /// The executor for hyper's connection.
    pub(super) fn spawner(&self) -> StreamSpawner {
        StreamSpawner {
            new_streams: Arc::downgrade(&self.new_streams),
            deadline: Arc::clone(&self.deadline),
        }
    }

    /// Polls the connection and its streams. Ready once the connection has ended. Streams that are
    /// still running end when the scheduler is dropped.
    pub(super) fn poll<C: Future>(
        &mut self,
        connection: Pin<&mut C>,
        context: &mut Context<'_>,
    ) -> Poll<C::Output> {
        if let Some(pause) = &self.pause {
            pause.task.register(context.waker());
            if !pause.is_set.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            self.pause = None;
        }

        let begun = Clock.monotonic();
        let ended = self.run_rounds(connection, context, begun);
        self.worked += Clock.monotonic().since(begun);

        if ended.is_pending() && self.worked >= MAX_WORK_BETWEEN_PAUSES {
            let pause = Arc::new(WakeFlag::default());
            pause.task.register(context.waker());
            // This hands the waker to the runtime, which calls it after it has polled the sockets.
            let waker = Waker::from(Arc::clone(&pause));
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
            self.worked = Duration::ZERO;
            self.pause = Some(pause);
        }
        ended
    }

    fn run_rounds<C: Future>(
        &mut self,
        mut connection: Pin<&mut C>,
        context: &mut Context<'_>,
        begun: Moment,
    ) -> Poll<C::Output> {
        self.wake_flag.task.register(context.waker());
        for _ in 0..ROUNDS_PER_POLL {
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(ended);
            }

            self.streams.extend(self.new_streams.lock().drain(..));
            if !self.run_round() {
                // Every finished response has woken this task. They are written when the task is
                // polled again.
                return Poll::Pending;
            }
            if Clock.monotonic().since(begun) >= MAX_WORK_BETWEEN_PAUSES {
                break;
            }
        }

        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Runs some of the streams. Returns whether there may be more to run.
    fn run_round(&mut self) -> bool {
        let mut context = Context::from_waker(&self.waker);
        let deadline = Clock.monotonic().plus(MAX_ROUND_DURATION);
        self.deadline.store(deadline.0, Ordering::Relaxed);

        let max_calls = MIN_CALLS_PER_ROUND.max(self.streams.len() / ROUNDS_PER_POLL);
        let mut calls = 0;
        while calls < max_calls {
            self.wake_flag.is_set.store(false, Ordering::Release);
            match Pin::new(&mut self.streams).poll_next(&mut context) {
                Poll::Ready(Some(())) => calls += 1,
                // `FuturesUnordered` also returns `Pending` after it has polled two futures that
                // woke themselves. A stream wakes itself when it sends something, and when it is
                // polled after the deadline.
                Poll::Pending
                    if self.wake_flag.is_set.load(Ordering::Acquire)
                        && Clock.monotonic() < deadline =>
                {
                    calls += 2;
                }
                Poll::Ready(None) | Poll::Pending => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Mutex;
    use std::time::Duration;

    use tokio::sync::{mpsc, oneshot};

    use super::*;

    /// The events of a test, in order: "answer" when a stream ends, "round" when the connection is
    /// polled.
    #[derive(Clone, Default)]
    struct EventLog(Arc<Mutex<Vec<&'static str>>>);

    impl EventLog {
        fn add(&self, what: &'static str) {
            self.0.lock().unwrap().push(what);
        }
    }

    /// Runs a connection that starts these streams when it is first polled, and ends after a
    /// message on `end` or when all its senders are dropped.
    async fn run_connection(
        streams: Vec<impl Future<Output = ()> + Send + 'static>,
        log: EventLog,
        mut end: mpsc::Receiver<()>,
    ) {
        let mut scheduler = StreamScheduler::new();
        let spawner = scheduler.spawner();
        let mut streams = Some(streams);
        let mut connection = pin!(poll_fn(|context| {
            log.add("round");
            streams.take().into_iter().flatten().for_each(|stream| spawner.execute(stream));
            end.poll_recv(context).map(drop)
        }));

        poll_fn(|context| scheduler.poll(connection.as_mut(), context)).await;
    }

    #[tokio::test]
    async fn responses_are_written_after_some_of_the_calls_and_not_after_all() {
        let log = EventLog::default();
        let (end, ended) = mpsc::channel(1);
        let remaining_calls = Arc::new(Mutex::new(100));
        let answers = (0..100).map(|_| {
            let log = log.clone();
            let end = end.clone();
            let remaining_calls = Arc::clone(&remaining_calls);
            async move {
                log.add("answer");
                *remaining_calls.lock().unwrap() -= 1;
                if *remaining_calls.lock().unwrap() == 0 {
                    end.send(()).await.unwrap();
                }
            }
        });

        run_connection(answers.collect(), log.clone(), ended).await;
        let log = log.0.lock().unwrap();
        assert_eq!(log.iter().filter(|event| **event == "answer").count(), 100);
        let per_round = log.split(|event| *event == "round").map(<[_]>::len).max();
        assert_eq!(per_round, Some(100 / ROUNDS_PER_POLL), "{log:?}");
    }

    /// The streams wait, are woken by other threads, and wake themselves.
    #[tokio::test]
    async fn a_stream_continues_no_matter_who_wakes_it() {
        let (end, ended) = mpsc::channel(1);
        let streams = (0..300).map(|number| {
            let end = end.clone();
            async move {
                let (wake, woken) = oneshot::channel();
                std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(number % 7));
                    wake.send(()).unwrap();
                });
                woken.await.unwrap();
                for _ in 0..number % 5 {
                    tokio::task::yield_now().await;
                }
                drop(end);
            }
        });
        let streams: Vec<_> = streams.collect();
        drop(end);

        // The connection ends once every stream has dropped its sender.
        let served = run_connection(streams, EventLog::default(), ended);
        tokio::time::timeout(Duration::from_secs(20), served).await.unwrap();
    }

    #[tokio::test]
    async fn streams_started_at_the_last_moment_end_with_their_connection() {
        let held = Arc::new(());
        let mut scheduler = StreamScheduler::new();
        let spawner = scheduler.spawner();
        let mut connection = pin!(poll_fn(|_| {
            // The streams of hyper hold a spawner too, and this cycle must not keep them alive.
            let captured = (Arc::clone(&held), spawner.clone());
            spawner.execute(async move {
                std::future::pending::<()>().await;
                drop(captured);
            });
            Poll::Ready(())
        }));

        poll_fn(|context| scheduler.poll(connection.as_mut(), context)).await;
        drop(scheduler);
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[tokio::test]
    async fn a_call_that_panics_ends_no_other_call() {
        let (end, ended) = mpsc::channel(1);
        let log = EventLog::default();
        let streams = [true, false].map(|panics| {
            let log = log.clone();
            let end = end.clone();
            async move {
                tokio::task::yield_now().await;
                assert!(!panics, "this panic is part of the test");
                log.add("answer");
                drop(end);
            }
        });
        drop(end);

        run_connection(streams.into(), log.clone(), ended).await;
        assert!(log.0.lock().unwrap().contains(&"answer"));
    }

    #[tokio::test]
    async fn other_sockets_are_read_between_calls_that_take_long() {
        let (end, ended) = mpsc::channel(1);
        let log = EventLog::default();
        let (sender, receiver) = tokio::net::UnixDatagram::pair().unwrap();
        let other = log.clone();
        tokio::spawn(async move {
            receiver.readable().await.unwrap();
            other.add("other");
        });

        let sender = Arc::new(sender.into_std().unwrap());
        let streams = (0..20).map(|_| {
            let log = log.clone();
            let end = end.clone();
            let sender = Arc::clone(&sender);
            async move {
                // Later datagrams may not fit, and are not needed.
                let _ = sender.send(b"request");
                std::thread::sleep(MAX_ROUND_DURATION * 2);
                log.add("answer");
                drop(end);
            }
        });
        let streams: Vec<_> = streams.collect();
        drop(end);

        tokio::spawn(run_connection(streams, log.clone(), ended)).await.unwrap();
        let log = log.0.lock().unwrap();
        let before = log.iter().take_while(|event| **event != "other");
        assert!(before.filter(|event| **event == "answer").count() <= 2, "{log:?}");
    }

    #[tokio::test]
    async fn other_tasks_run_between_calls_that_take_long() {
        const ANSWER_COUNT: usize = 40;
        let (end, ended) = mpsc::channel(1);
        let log = EventLog::default();
        let streams = (0..ANSWER_COUNT).map(|_| {
            let log = log.clone();
            let end = end.clone();
            async move {
                std::thread::sleep(MAX_ROUND_DURATION * 2);
                log.add("answer");
                drop(end);
            }
        });
        let streams: Vec<_> = streams.collect();
        drop(end);

        let other = log.clone();
        tokio::spawn(async move {
            loop {
                other.add("other");
                tokio::task::yield_now().await;
            }
        });

        run_connection(streams, log.clone(), ended).await;
        let log = log.0.lock().unwrap();
        let answers_in_a_row = log.split(|event| *event == "other");
        let count = |events: &[&str]| events.iter().filter(|event| **event == "answer").count();
        assert_eq!(answers_in_a_row.map(count).max(), Some(1), "{log:?}");
    }
}
