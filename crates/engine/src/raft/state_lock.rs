//! The lock on the applied state. Nobody waits for the disk with it, or visits more than a few
//! thousand keys, so heartbeats, votes and renewals of leases may take it.
//!
//! A short change is made in place, and reads only what the page cache has. Any other one is made on
//! another thread, to a copy that then replaces the state. Readers see the former state meanwhile,
//! as they would if the entry had been committed later. A copy shares nearly all of its memory.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::applied_state::AppliedState;
use crate::platform::locks::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use crate::platform::threads;

/// The applied state, with any number of readers and one writer at a time.
pub(super) struct StateLock {
    state: RwLock<AppliedState>,
    writer: Arc<Mutex<()>>,
}

/// The right to change the state. Readers do not wait for it.
pub(super) struct StateWriter {
    lock: Arc<StateLock>,
    _right: OwnedMutexGuard<()>,
}

impl StateLock {
    pub(super) fn new(state: AppliedState) -> Arc<StateLock> {
        Arc::new(StateLock { state: RwLock::new(state), writer: Arc::default() })
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.state.read()
    }

    /// Waits until all earlier changes are made.
    pub(super) async fn writer(self: &Arc<Self>) -> StateWriter {
        StateWriter { _right: Arc::clone(&self.writer).lock_owned().await, lock: Arc::clone(self) }
    }
}

impl StateWriter {
    /// Locks the state for a short change.
    pub(super) fn lock(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.lock.state.write()
    }

    /// Changes a copy of the state on another thread, and makes it the state. `then` runs on that
    /// thread too, with the state locked until it drops the guard. If the future is dropped, either
    /// both run or neither. Returns `None` if one of them panics, or the runtime is shutting down.
    pub(super) async fn change_copy<T, U: Send + 'static>(
        self,
        change: impl FnOnce(&mut AppliedState, &StateWriter) -> T + Send + 'static,
        then: impl FnOnce(RwLockWriteGuard<'_, AppliedState>, T) -> U + Send + 'static,
    ) -> Option<U> {
        threads::run_blocking(move || {
            // This drops the former state before the writer. The next one would otherwise have to
            // copy what the two share.
            let writer = self;
            let mut other = writer.lock.read().clone();
            let changed = change(&mut other, &writer);
            let mut state = writer.lock();
            std::mem::swap(&mut *state, &mut other);
            then(state, changed)
        })
        .await
    }
}
