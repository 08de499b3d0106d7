//! Tells for which client connection the running code works.
//!
//! All calls of a connection run in its task, including those that the gateway translates. So the
//! connection is a task-local value, and a call that starts a task has to pass it on with
//! [`Connection::scope`].

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use tokio::sync::Notify;

use super::clients::Origin;

tokio::task_local! {
    static CURRENT: Connection;
}

/// A client's connection, as the holder of [shares](super::fairness::fair_share).
#[derive(Clone, Debug)]
pub(super) struct Connection(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    id: u64,
    unsent_bytes: AtomicUsize,
    eviction: Notify,
    origin: Origin,
}

impl Connection {
    /// A connection without an address.
    pub(super) fn new() -> Connection {
        Connection::with_origin(Origin::default())
    }

    pub(super) fn with_origin(origin: Origin) -> Connection {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        Connection(Arc::new(Inner { id, origin, ..Inner::default() }))
    }

    /// The connection of the running task. All work outside of connections counts as one more.
    pub(super) fn current() -> Connection {
        static OWN_WORK: LazyLock<Connection> = LazyLock::new(Connection::new);
        CURRENT.try_with(Connection::clone).unwrap_or_else(|_| OWN_WORK.clone())
    }

    /// Makes this the [current](Connection::current) connection of `work`.
    pub(super) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub(super) fn id(&self) -> u64 {
        self.0.id
    }

    pub(super) fn origin(&self) -> &Origin {
        &self.0.origin
    }

    /// The size of the frames that the HTTP library has taken and not written yet.
    pub(super) fn unsent_bytes(&self) -> usize {
        self.0.unsent_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add_unsent(&self, bytes: usize) {
        self.0.unsent_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn subtract_unsent(&self, bytes: usize) {
        self.0.unsent_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Has the server close the connection. Nothing else frees what the HTTP library holds.
    pub(super) fn evict(&self) {
        self.0.eviction.notify_one();
    }

    /// Returns after [`Connection::evict`].
    pub(super) async fn evicted(&self) {
        self.0.eviction.notified().await;
    }
}
