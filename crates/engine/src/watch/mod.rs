//! Watches: delivers each change of a key to the watches on it.
//!
//! ```text
//! apply ──> WatchHub ──> inbox of each stream (bounded) ──> WatchSession ──> client
//!                                                                 │
//!                         the store's history <── lagging watch ──┘
//! ```
//!
//! When a change is applied, the hub adds an event to the inbox of each stream that watches the
//! key. All streams share this event, which is encoded when the first of them sends it. If an inbox
//! is full or gets no more memory, the watch lags: from then on it reads the store's history, as
//! fast as its client takes the responses. So a slow client delays neither the other clients nor
//! the applying of entries.
//!
//! No event is lost or repeated when a lagging watch has caught up and gets its events from the hub
//! again: it is registered there while the store is locked at the revision up to which it has read.
//!
//! Nothing here does I/O of its own, reads a clock or depends on gRPC.
//!
//! Source: etcd's `mvcc/watchable_store.go` and `api/v3rpc/watch.go`.

mod batch;
mod event;
mod hub;
mod inbox;
mod large_revision;
mod range_tree;
mod response;
mod session;
mod store_read;

pub use hub::{WatchCounts, WatchHub, WatchLimits};
pub use inbox::QueueMemory;
pub use large_revision::UnreadEvents;
pub use response::{EncodedEvents, EncodedWatchResponse};
pub use session::{NextResponse, WatchSession};
pub use store_read::{FinishedRead, ReadSize, ShortRead, StoreRead};

use crate::mvcc::RecordList;

/// Is told of all changes after they are applied. The [`WatchHub`] implements it.
pub trait ChangeListener: Send + Sync + 'static {
    /// Called with all changes of one or more revisions, in order. `revision` is the last of these.
    /// The call must not block, because applying waits for it.
    fn on_applied(&self, changes: &RecordList, revision: i64);

    /// Called when a snapshot has replaced the state. The changes between the old and the new state
    /// are not reported. They have to be read from the store's history.
    fn on_replaced(&self);

    /// How many deliveries a single change can cause at most.
    fn watch_count(&self) -> usize {
        0
    }
}
