//! Gives a cluster a turn as soon as one of its nodes changes its state page.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::task::JoinHandle;

use crate::read::state_pages::wait_for_change;
use crate::readings::state_pages::StatePages;

/// A task that waits until one of these state pages changes. Dropping it ends the task.
pub(super) struct StatePageWatcher {
    state_pages: StatePages,
    has_changed: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl StatePageWatcher {
    /// The watcher with which a turn begins; `None` if one of its pages has changed or could not be
    /// read. A page that hangs is noticed only when its long poll times out, after about 20 s.
    pub(super) fn if_unchanged(self) -> Option<StatePageWatcher> {
        if self.has_changed.load(Ordering::SeqCst) { None } else { Some(self) }
    }

    pub(super) fn pages(&self) -> &StatePages {
        &self.state_pages
    }

    /// Keeps the watcher with which the turn has begun if it has the same pages, and starts a new one
    /// otherwise.
    ///
    /// It is kept even if it has seen a change meanwhile. The next turn then begins at once, before a
    /// new watcher could see that change, and would reuse the outdated pages again, and so on for ever.
    pub(super) fn continue_or_start(
        present: Option<StatePageWatcher>,
        state_pages: StatePages,
        on_change: impl FnOnce() + Send + 'static,
    ) -> StatePageWatcher {
        if let Some(present) = present.filter(|watcher| watcher.state_pages == state_pages) {
            return present;
        }

        let has_changed = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_changed);
        let change = wait_for_change(state_pages.clone());
        let task = tokio::spawn(async move {
            change.await;
            flag.store(true, Ordering::SeqCst);
            on_change();
        });
        StatePageWatcher { state_pages, has_changed, task }
    }
}

impl Drop for StatePageWatcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_change_during_a_turn_makes_the_next_one_read_the_pages() {
        let pages = StatePages::that_change_at_once();
        let (sender, changed) = oneshot::channel();
        let tell = move || sender.send(()).unwrap();
        let watcher = StatePageWatcher::continue_or_start(None, pages.clone(), tell).if_unchanged();
        assert!(watcher.is_some(), "the turn reuses the pages");

        changed.await.unwrap();
        let watcher = StatePageWatcher::continue_or_start(watcher, pages, || ());
        assert!(watcher.if_unchanged().is_none());
    }
}
