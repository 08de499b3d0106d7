//! Simulated threads. Each is a coroutine, which takes simulated time to start and to return, and
//! can be preempted around every lock and at every read from the disk.

use std::future::Future;
use std::io;
pub(crate) use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::sync::oneshot;

use super::coroutine::{block_on, may_block, spawn};
use super::with_run;

pub(crate) type Sender<T> = mpsc::UnboundedSender<T>;

#[derive(Debug)]
pub(crate) struct Queue<T>(UnboundedReceiver<T>);

pub(crate) fn queue<T>() -> (Sender<T>, Queue<T>) {
    let (sender, receiver) = mpsc::unbounded_channel();
    (sender, Queue(receiver))
}

impl<T> Queue<T> {
    pub(crate) async fn recv(&mut self) -> Option<T> {
        self.0.recv().await
    }

    pub(crate) async fn recv_timeout(&mut self, limit: Duration) -> Result<T, RecvTimeoutError> {
        match tokio::time::timeout(limit, self.0.recv()).await {
            Ok(it) => it.ok_or(RecvTimeoutError::Disconnected),
            Err(_) => Err(RecvTimeoutError::Timeout),
        }
    }

    pub(crate) fn try_recv(&mut self) -> Option<T> {
        self.0.try_recv().ok()
    }
}

#[derive(Debug)]
pub(crate) struct Thread;

#[allow(
    clippy::unnecessary_wraps,
    clippy::unused_self,
    reason = "the same signature as in `system.rs`"
)]
impl Thread {
    pub(crate) fn start(
        _: &str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Thread> {
        spawn(move || block_on(work));
        Ok(Thread)
    }

    /// Does not wait, because a task cannot be waited for here. The task ends by itself.
    pub(crate) fn join(self) -> bool {
        true
    }
}

pub(crate) fn read_ahead<T: Send + 'static>(
    max_queued: usize,
    read: impl FnOnce(&mut dyn FnMut(T) -> bool) + Send + 'static,
) -> mpsc::Receiver<T> {
    let (send, receive) = mpsc::channel(max_queued);
    spawn(move || read(&mut |it| block_on(send.send(it)).is_ok()));
    receive
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    spawn(move || {
        pause(Duration::from_millis(2));
        preempt();
        let output = work();
        preempt();
        let _ = sender.send(output); // the caller may have stopped waiting
    });
    result.await.ok()
}

/// Sets how many of a thousand chances to preempt a thread are taken, and for how long at most.
pub fn set_preemption(per_mille: u64, longest: Duration) {
    with_run(|run| run.preemption = (per_mille, longest));
}

/// Now and then, lets the others run for a while if the caller is a thread.
pub(super) fn preempt() {
    if may_block() {
        let (per_mille, longest) = with_run(|run| run.preemption);
        if super::random_below(1000) < per_mille {
            pause(longest);
        }
    }
}

fn pause(longest: Duration) {
    let time = with_run(|run| run.random_duration(&(Duration::ZERO..longest)));
    block_on(tokio::time::sleep(time));
}
