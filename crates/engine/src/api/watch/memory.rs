//! The memory that a watch stream waits for. A watch is never refused for lack of it.

use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;

use crate::api::fairness::memory_budget::{MemoryBudget, Reservation};

/// One reservation at a time, for code that polls.
#[derive(Default)]
pub(super) enum StreamMemory {
    #[default]
    None,
    Awaited(BoxFuture<'static, Reservation>),
    /// Reserved by an estimate, for something that is still to be read.
    Reserved(Reservation),
    /// Holds what was read, until that is sent.
    Filled(Reservation),
}

impl StreamMemory {
    /// Asks for memory, unless the stream has some. Waiting for more could be a deadlock.
    pub(super) fn request(&mut self, budget: &MemoryBudget, bytes: usize) {
        if matches!(self, StreamMemory::None) {
            *self = match budget.try_reserve(bytes) {
                Some(reservation) => StreamMemory::Reserved(reservation),
                None => StreamMemory::Awaited(Box::pin(budget.clone().wait_for(bytes))),
            };
        }
    }

    /// Ready unless memory is awaited.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let StreamMemory::Awaited(reservation) = self {
            *self = StreamMemory::Reserved(ready!(reservation.as_mut().poll(cx)));
        }
        Poll::Ready(())
    }

    /// Replaces the estimate by the size of what was read.
    pub(super) fn fill(&mut self, bytes: usize) {
        if let StreamMemory::Reserved(it) | StreamMemory::Filled(it) = std::mem::take(self) {
            it.resize(bytes);
            *self = StreamMemory::Filled(it);
        }
    }
}
