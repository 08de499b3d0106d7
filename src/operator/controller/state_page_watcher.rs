//! Gives a cluster a turn as soon as one of its nodes changes its state page.

use std::sync::Arc;

use kube::runtime::reflector::ObjectRef;
use tokio::task::JoinHandle;

use crate::operator::read::object_watches::{ObjectWatches, Wakeup};
use crate::operator::read::state_pages::StatePages;
use crate::operator::resource::ClusterObject;

/// A task that waits until one of these state pages changes. Dropping it ends the task.
pub(super) struct StatePageWatcher {
    state_pages: StatePages,
    task: JoinHandle<()>,
}

impl StatePageWatcher {
    /// The pages, unless one of them has changed or could not be read. A page that hangs is noticed
    /// only when its long poll times out, after about 20 s.
    pub(super) fn unchanged_pages(&self) -> Option<&StatePages> {
        (!self.task.is_finished()).then_some(&self.state_pages)
    }

    /// Keeps the present watcher if it still waits for a change of the same pages, and starts a new
    /// one otherwise.
    pub(super) fn continue_or_start(
        present: Option<StatePageWatcher>,
        state_pages: StatePages,
        object: &ClusterObject,
        watches: &Arc<ObjectWatches>,
    ) -> StatePageWatcher {
        if let Some(present) = present.filter(|it| it.unchanged_pages() == Some(&state_pages)) {
            return present;
        }
        let wakeup = Wakeup::Cluster(Box::new(ObjectRef::from(object)));
        let (watches, change) = (Arc::clone(watches), state_pages.clone().wait_for_change());
        let task = tokio::spawn(async move {
            change.await;
            watches.wake(wakeup);
        });
        StatePageWatcher { state_pages, task }
    }
}

impl Drop for StatePageWatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}
