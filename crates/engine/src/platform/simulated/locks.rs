//! Locks before and after which a simulated thread can be preempted. Threads see each other's work
//! through locks, so these are the points at which their order matters.

use std::ops::{Deref, DerefMut};

use super::coroutine::count_held_locks;
use super::threads::preempt;

pub(crate) type MutexGuard<'a, T> = Guard<parking_lot::MutexGuard<'a, T>>;
pub(crate) type RwLockReadGuard<'a, T> = Guard<parking_lot::RwLockReadGuard<'a, T>>;
pub(crate) type RwLockWriteGuard<'a, T> = Guard<parking_lot::RwLockWriteGuard<'a, T>>;

#[derive(Debug, Default)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    pub(crate) const fn new(value: T) -> Mutex<T> {
        Mutex(parking_lot::Mutex::new(value))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        Guard::new(|| self.0.lock())
    }

    pub(crate) fn into_inner(self) -> T {
        self.0.into_inner()
    }

    pub(crate) fn get_mut(&mut self) -> &mut T {
        self.0.get_mut()
    }
}

#[derive(Debug, Default)]
pub(crate) struct RwLock<T>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    pub(crate) const fn new(value: T) -> RwLock<T> {
        RwLock(parking_lot::RwLock::new(value))
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, T> {
        Guard::new(|| self.0.read())
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, T> {
        Guard::new(|| self.0.write())
    }
}

/// The fields are dropped in order, so the lock is free before the thread is preempted.
pub(crate) struct Guard<G> {
    guard: G,
    _release: Release,
}

struct Release;

impl Drop for Release {
    fn drop(&mut self) {
        count_held_locks(-1);
        preempt();
    }
}

impl<G> Guard<G> {
    fn new(lock: impl FnOnce() -> G) -> Guard<G> {
        preempt();
        count_held_locks(1);
        Guard { guard: lock(), _release: Release }
    }

    pub(crate) fn unlock_fair(guard: Guard<G>) {
        drop(guard);
    }
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}
