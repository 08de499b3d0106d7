//! Runs long reads on other threads than those of raft and of the connections.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::api_error::ApiError;
use crate::mvcc::Cancellation;
use crate::platform::threads;

/// A limited number of threads. Further reads wait in the order of their arrival.
#[derive(Clone, Debug)]
pub(super) struct ReadThreads(Arc<Semaphore>);

struct CancelOnDrop(Cancellation);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl ReadThreads {
    pub(super) fn new(count: usize) -> ReadThreads {
        ReadThreads(Arc::new(Semaphore::new(count)))
    }

    /// Runs `work`, and cancels it if the future is dropped before it has ended.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(Cancellation) -> Result<T, ApiError> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, ApiError>> {
        let permits = Arc::clone(&self.0);
        Box::pin(async move {
            let permit = permits.acquire_owned().await;
            let cancellation = Cancellation::default();
            let mut guard = CancelOnDrop(cancellation.clone());
            let result = threads::run_blocking(move || {
                let _permit = permit;
                work(cancellation)
            })
            .await;
            // The result may have values left to read.
            guard.0 = Cancellation::default();
            result.unwrap_or(Err(ApiError::Stopped))
        })
    }
}
