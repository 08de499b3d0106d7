//! The queue between the hub and the watches of one client stream. The hub adds events while
//! changes are applied, and the [session](super::WatchSession) takes them when its client can
//! receive more.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use super::event::Event;
use crate::limits::Limit;
use crate::platform::locks::Mutex;

/// The memory that the queue takes for an event, in addition to the event itself.
const QUEUE_ENTRY_BYTES: usize = size_of::<QueuedEvent>();
/// The session gets either all events of a revision for a watch or none of them. To complete a
/// revision, it may hold more than its limit: up to this many times as much.
const OVERRUN_FACTOR: usize = 4;
/// A stream's memory is counted in whole steps, so that a few small events cost no bookkeeping.
const MEMORY_STEP_BYTES: usize = 16 << 10;

/// A stream's part of the memory that the waiting events of all streams may take.
pub trait QueueMemory: std::fmt::Debug + Send {
    /// Sets the size of the part, without waiting. Returns false if it may not grow that much.
    fn try_resize(&self, bytes: usize) -> bool;

    /// Records that the stream's client still reads.
    fn note_progress(&self);
}

/// An event for one watch.
#[derive(Debug)]
pub(super) struct QueuedEvent {
    pub(super) watcher_id: u64,
    pub(super) event: Arc<Event>,
}

/// A watch that the hub no longer sends events to. The session has to read its changes from the
/// store's history.
#[derive(Clone, Copy, Debug)]
pub(super) struct LaggingWatch {
    pub(super) watcher_id: u64,
    /// The first revision whose events are not all in the inbox.
    pub(super) from: i64,
    /// The session takes this entry once the hub has delivered all changes up to this revision.
    pub(super) visible_at: i64,
}

/// The queue between the hub and the watches of one client stream.
#[derive(Debug, Default)]
pub(super) struct Inbox(Mutex<InboxContent>);

#[derive(Debug, Default)]
struct InboxContent {
    /// The events, by ascending revision.
    events: VecDeque<QueuedEvent>,
    lagging: VecDeque<LaggingWatch>,
    bytes: usize,
    /// The size of the events that the session took last. It has sent them when it takes more.
    taken_bytes: usize,
    /// `None` if only the inbox's own limit applies.
    memory: Option<Box<dyn QueueMemory>>,
    waker: Option<Waker>,
    /// Whether the hub will wake the session after the current delivery.
    will_be_woken: bool,
}

/// The outcome of [`Inbox::push`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushOutcome {
    Queued,
    /// The inbox is full. The watch lags from now on.
    Full,
}

impl Inbox {
    pub(super) fn set_memory(&self, memory: Box<dyn QueueMemory>) {
        self.0.lock().memory = Some(memory);
    }

    pub(super) fn note_progress(&self) {
        self.0.lock().memory.iter().for_each(|it| it.note_progress());
    }

    /// Adds an event, unless the inbox would then hold more than `max_bytes` or gets no memory for
    /// it. An empty inbox may exceed `max_bytes`.
    ///
    /// `is_continued` means that the watch already has an event of the same revision in the inbox.
    /// The limit is then [`OVERRUN_FACTOR`] times as high. If even that is exceeded, the watch reads
    /// the whole revision from history, and [`Inbox::take_up_to`] leaves out the part that is here.
    ///
    /// Also returns whether the hub has to add this inbox to the list of those that it wakes.
    pub(super) fn push(
        &self,
        watcher_id: u64,
        event: &Arc<Event>,
        is_continued: bool,
        max_bytes: usize,
    ) -> (PushOutcome, bool) {
        let mut content = self.0.lock();
        let max_bytes =
            if is_continued { max_bytes.saturating_mul(OVERRUN_FACTOR) } else { max_bytes };
        let size = event.size() + QUEUE_ENTRY_BYTES;
        let is_full = content.bytes > 0 && content.bytes.saturating_add(size) > max_bytes;
        let pushed = if !Limit::WatchBufferBytes.count_path(is_full) && content.resize_memory(size)
        {
            content.bytes += size;
            content.events.push_back(QueuedEvent { watcher_id, event: Arc::clone(event) });
            PushOutcome::Queued
        } else {
            let (from, visible_at) = (event.revision(), event.revision());
            content.lagging.push_back(LaggingWatch { watcher_id, from, visible_at });
            PushOutcome::Full
        };
        (pushed, !std::mem::replace(&mut content.will_be_woken, true))
    }

    /// Adds a watch that lags. Returns whether the hub has to add this inbox to the list of those
    /// that it wakes.
    pub(super) fn push_lagging(&self, watch: LaggingWatch) -> bool {
        let mut content = self.0.lock();
        content.lagging.push_back(watch);
        !std::mem::replace(&mut content.will_be_woken, true)
    }

    /// Requests that the session is woken. Returns whether the hub has to add this inbox to the
    /// list of those that it wakes. It need not if the inbox is in that list already.
    pub(super) fn request_wake(&self) -> bool {
        !std::mem::replace(&mut self.0.lock().will_be_woken, true)
    }

    /// Wakes the session, if it waits.
    pub(super) fn wake(&self) {
        let waker = {
            let mut content = self.0.lock();
            content.will_be_woken = false;
            content.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Takes everything up to the revision `delivered`. Later events stay, because the hub may
    /// still be adding events of the same revision.
    pub(super) fn take_up_to(&self, delivered: i64) -> (VecDeque<QueuedEvent>, Vec<LaggingWatch>) {
        let (mut events, lagging) = self.take_all_up_to(delivered);
        if !lagging.is_empty() {
            let from: HashMap<_, _> = lagging.iter().map(|it| (it.watcher_id, it.from)).collect();
            events.retain(|it| {
                from.get(&it.watcher_id).is_none_or(|from| it.event.revision() < *from)
            });
        }
        (events, lagging)
    }

    fn take_all_up_to(&self, delivered: i64) -> (VecDeque<QueuedEvent>, Vec<LaggingWatch>) {
        let mut content = self.0.lock();
        let count = content.lagging.partition_point(|it| it.visible_at <= delivered);
        let lagging = content.lagging.drain(..count).collect();
        if content.events.back().is_none_or(|it| it.event.revision() <= delivered) {
            content.taken_bytes = std::mem::take(&mut content.bytes);
            content.resize_memory(0);
            return (std::mem::take(&mut content.events), lagging);
        }
        let count = content.events.partition_point(|it| it.event.revision() <= delivered);
        let rest = content.events.split_off(count);
        let taken = std::mem::replace(&mut content.events, rest);
        content.taken_bytes = taken.iter().map(|it| it.event.size() + QUEUE_ENTRY_BYTES).sum();
        content.bytes -= content.taken_bytes;
        content.resize_memory(0);
        (taken, lagging)
    }

    /// The memory that the queued events take, in bytes.
    pub(super) fn queued_bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Whether [`Inbox::take_up_to`] would return anything. If not, `waker` is called once the hub
    /// has added something.
    pub(super) fn is_ready_or_register(&self, delivered: i64, waker: &Waker) -> bool {
        let mut content = self.0.lock();
        let has_event = content.events.front().is_some_and(|it| it.event.revision() <= delivered);
        if has_event || content.lagging.front().is_some_and(|it| it.visible_at <= delivered) {
            return true;
        }
        if !content.waker.as_ref().is_some_and(|it| it.will_wake(waker)) {
            content.waker = Some(waker.clone());
        }
        false
    }
}

impl InboxContent {
    /// Fits the stream's memory to its events and `more` bytes. Returns false if it cannot grow.
    fn resize_memory(&self, more: usize) -> bool {
        // An event is also held in its encoded form.
        let bytes = 2 * (self.bytes + self.taken_bytes + more);
        self.memory.as_ref().is_none_or(|it| it.try_resize(bytes - bytes % MEMORY_STEP_BYTES))
    }
}
