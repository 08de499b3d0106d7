//! Lets a client finish a large revision although it is compacted meanwhile, as often happens right
//! after a large deletion.

use std::sync::Arc;
use std::time::Duration;

use crate::mvcc::{Cancellation, StoreView};
use crate::platform::locks::Mutex;

/// A view keeps its part of the key index in memory, and compacted records on disk, so a slow client
/// must not keep it for long.
const LIFETIME: Duration = Duration::from_secs(10);

/// The view in which a large revision was measured. Clones share it.
#[derive(Clone)]
pub(super) struct KeptView(Arc<Mutex<Option<StoreView>>>);

impl KeptView {
    pub(super) fn new(view: StoreView) -> KeptView {
        let kept = Arc::new(Mutex::new(Some(view)));
        let weak = Arc::downgrade(&kept);
        // The stream cannot do this, because it is not polled while its client reads nothing.
        tokio::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            drop(weak.upgrade().and_then(|it| it.lock().take()));
        });
        KeptView(kept)
    }

    /// `None` after [`LIFETIME`].
    pub(super) fn get(&self, cancellation: &Cancellation) -> Option<StoreView> {
        self.0.lock().as_ref().map(|it| it.detach(cancellation.clone()))
    }
}
