//! Limits the memory that large responses take together.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::api_error::ApiError;

/// How long a response waits for memory. A stalled client loses its memory sooner than that.
const WAIT_TIMEOUT: Duration = Duration::from_secs(45);

/// Memory that returns to its budget when this is dropped.
pub(super) type Reservation = OwnedSemaphorePermit;

/// An amount of memory, which is handed out in the order of the requests.
#[derive(Clone, Debug)]
pub(super) struct MemoryBudget {
    free_kib: Arc<Semaphore>,
    total_kib: usize,
}

impl MemoryBudget {
    pub(super) fn new(bytes: usize) -> MemoryBudget {
        MemoryBudget { free_kib: Arc::new(Semaphore::new(bytes >> 10)), total_kib: bytes >> 10 }
    }

    /// Refuses an amount that could never be reserved. Returns it in KiB.
    pub(super) fn check_fits(&self, bytes: usize) -> Result<u32, ApiError> {
        let kib = u32::try_from(bytes.div_ceil(1 << 10)).ok();
        kib.filter(|it| *it as usize <= self.total_kib).ok_or(ApiError::ResponseTooLarge)
    }

    /// Waits for memory. The caller must have no other reservation of this budget, or two callers
    /// could wait for each other.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<Reservation, ApiError> {
        let reserved = Arc::clone(&self.free_kib).acquire_many_owned(self.check_fits(bytes)?);
        let reserved = tokio::time::timeout(WAIT_TIMEOUT, reserved).await;
        reserved.ok().and_then(Result::ok).ok_or(ApiError::TooManyLargeResponses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_response_waits_its_turn_and_is_refused_if_that_never_comes() {
        let budget = MemoryBudget::new(3 << 20);
        assert_eq!(budget.reserve(4 << 20).await.err(), Some(ApiError::ResponseTooLarge));
        let first = budget.reserve(2 << 20).await.unwrap();
        assert_eq!(budget.reserve(2 << 20).await.err(), Some(ApiError::TooManyLargeResponses));
        let (second, ()) = tokio::join!(budget.reserve(2 << 20), async { drop(first) });
        assert!(second.is_ok());
    }
}
