//! Runs long reads on other threads than those of raft and of the connections.

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use super::fair_share::{FairShare, Limits, Share};
use crate::api::connection::Connection;
use crate::api_error::ApiError;
use crate::mvcc::Cancellation;
use crate::platform::threads;

/// A limited number of threads. Further reads wait, and their connections take turns.
#[derive(Clone, Debug)]
pub(in crate::api) struct ReadThreads(FairShare);

struct CancelOnDrop(Cancellation);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl ReadThreads {
    pub(in crate::api) fn new(count: usize) -> ReadThreads {
        ReadThreads(FairShare::new(Limits::threads(count)))
    }

    /// Runs `work`, and cancels it if the future is dropped before it has ended.
    pub(in crate::api) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cancellation) -> Result<T, ApiError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, ApiError>> {
        let turns = self.0.clone();
        let connection = Connection::current();

        Box::pin(async move {
            let cancellation = Cancellation::default();
            let mut guard = CancelOnDrop(cancellation.clone());
            let run = move |turn: Share| {
                threads::run_blocking(move || {
                    let _turn = turn;
                    work(cancellation)
                })
            };

            let result = if let Some(turn) = turns.try_take(connection.clone(), 1) {
                run(turn).await
            } else {
                // A stream is not polled while its client reads nothing. If it waited for the turn
                // itself, it would keep the thread from all others for that long.
                let mut task = JoinSet::new();
                task.spawn(async move { run(turns.take(connection, 1).await).await });
                task.join_next().await.and_then(Result::ok).flatten()
            };

            // The result may have values left to read.
            guard.0 = Cancellation::default();
            result.unwrap_or(Err(ApiError::Stopped))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_read_that_is_no_longer_polled_keeps_no_thread() {
        let threads = ReadThreads::new(1);
        let busy = threads.0.try_take(Connection::current(), 1);
        let mut frozen = threads.run(|_| Ok(1));
        assert!((&mut frozen).now_or_never().is_none());
        tokio::task::yield_now().await;

        drop(busy);
        let other = tokio::time::timeout(Duration::from_secs(20), threads.run(|_| Ok(2)));
        assert_eq!((other.await.unwrap(), frozen.await), (Ok(2), Ok(1)));
    }
}
