//! Lets a client finish a large revision although it is compacted meanwhile, as often happens right
//! after a large deletion.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::mvcc::{Cancellation, StoreView};
use crate::platform::locks::Mutex;
use crate::platform::threads;

/// A view keeps its part of the key index in memory, and compacted records on disk, so a slow client
/// must not keep it for long.
const LIFETIME: Duration = Duration::from_secs(10);

/// The view in which a large revision was measured. Clones share it.
#[derive(Clone)]
pub(super) struct KeptView {
    view: Arc<Mutex<Option<StoreView>>>,
    /// Its channel closes with the last clone.
    _in_use: watch::Receiver<()>,
}

impl KeptView {
    pub(super) fn new(view: StoreView) -> KeptView {
        let (view, (users, in_use)) = (Arc::new(Mutex::new(Some(view))), watch::channel(()));
        let kept = KeptView { view: Arc::clone(&view), _in_use: in_use };
        // The stream cannot do this, because it is not polled while its client reads nothing.
        tokio::spawn(async move {
            let _ = tokio::time::timeout(LIFETIME, users.closed()).await;
            // After a compaction this frees a whole key index, which raft's thread must not wait for.
            let expired = view.lock().take();
            threads::run_blocking(move || drop(expired)).await;
        });
        kept
    }

    /// `None` after [`LIFETIME`].
    pub(super) fn get(&self, cancellation: &Cancellation) -> Option<StoreView> {
        self.view.lock().as_ref().map(|it| it.detach(cancellation.clone()))
    }
}
