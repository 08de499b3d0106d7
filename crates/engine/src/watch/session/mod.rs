//! The watches of one client stream: takes the requests of the client, and makes the responses.

mod reads;

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use bytes::Bytes;
use quorate_io::proto::etcdserverpb::WatchCreateRequest;
use quorate_io::proto::etcdserverpb::watch_create_request::FilterType;

use super::batch::EventBatch;
use super::hub::{EventFilter, WatchHub, Watcher};
use super::inbox::{Inbox, QueueMemory, QueuedEvent};
use super::large_revision::Selection;
use super::response::EncodedWatchResponse;
use super::store_read::ReadSize;
use crate::api_error::ApiError;
use crate::mvcc::{KeyRange, Store};

/// The watch ID of a response that belongs to no watch.
const NO_WATCH_ID: i64 = -1;

/// The watches of one client stream.
///
/// The owner fetches the responses one by one ([`WatchSession::next_response`]), so that no
/// response is encoded before the client can receive it.
pub struct WatchSession {
    hub: Arc<WatchHub>,
    inbox: Arc<Inbox>,
    /// A response of this size or more is split, if its watch allows fragments.
    max_response_bytes: usize,
    read_size: ReadSize,
    /// The watches by watcher ID, which is unique in this process.
    watches: HashMap<u64, Watch>,
    /// The watcher IDs by the watch IDs that the client uses, which are unique only on this stream.
    watcher_ids: HashMap<i64, u64>,
    next_watch_id: i64,
    /// Responses that are ready to be sent.
    responses: VecDeque<EncodedWatchResponse>,
    /// Events to be sent after `responses`.
    batches: VecDeque<EventBatch>,
    /// The watcher IDs of the watches that have history to read, the next one first.
    lagging: VecDeque<u64>,
    /// Whether a lagging watch reads history before new events are sent. This alternates, so that
    /// neither has to wait until the other is finished.
    history_first: bool,
    /// Whether the client has requested the progress of the whole stream.
    progress_requested: bool,
    /// The watcher IDs of the watches whose periodic progress notification is due.
    progress_due: BTreeSet<u64>,
    /// The revision to be reported as progress once `batches` are sent, because the client then has
    /// all events up to it.
    progress_revision: Option<i64>,
    /// The highest revision in the header of a response with events.
    highest_sent_revision: i64,
    /// If set, the progress of the whole stream can be reported only after the hub has delivered
    /// changes later than this revision.
    awaited_delivery: Option<i64>,
}

struct Watch {
    /// The watch ID that the client uses.
    id: i64,
    selection: Arc<Selection>,
    fragment: bool,
    /// Whether the next tick makes a progress notification due; `None` if the client wants none.
    notify_progress: Option<bool>,
    /// The first revision that has to be read from the store's history; `None` if the watch does
    /// not lag.
    lags_from: Option<i64>,
    /// The revision from which the client wants events; 0 for the next one. No lower revision is
    /// reported as progress.
    start_revision: i64,
    /// The store's revision when the watch was created, or last registered at the hub. Unless it
    /// lags, the client gets all its events up to this revision from earlier responses.
    synced_revision: i64,
}

/// The next response of a watch stream, or what has to happen before there is one.
#[derive(Debug)]
pub enum NextResponse {
    /// A response to be sent.
    Response(EncodedWatchResponse),
    /// The session has to read the store first: call [`WatchSession::read_store`].
    NeedsStore,
    /// There is nothing to send: wait for [`WatchSession::poll_ready`].
    Pending,
}

impl WatchSession {
    /// A session without watches. A response of `max_response_bytes` or more is split for watches
    /// that allow fragments.
    pub fn new(hub: &Arc<WatchHub>, max_response_bytes: usize) -> WatchSession {
        hub.streams.fetch_add(1, Ordering::Relaxed);
        WatchSession {
            hub: Arc::clone(hub),
            inbox: Arc::default(),
            max_response_bytes,
            read_size: ReadSize::Full,
            watches: HashMap::new(),
            watcher_ids: HashMap::new(),
            next_watch_id: 0,
            responses: VecDeque::new(),
            batches: VecDeque::new(),
            lagging: VecDeque::new(),
            history_first: false,
            progress_requested: false,
            progress_due: BTreeSet::new(),
            progress_revision: None,
            highest_sent_revision: 0,
            awaited_delivery: None,
        }
    }

    /// Limits the waiting events by `memory` too. Watches lag when it cannot grow.
    #[must_use]
    pub fn with_queue_memory(self, memory: Box<dyn QueueMemory>) -> WatchSession {
        self.inbox.set_memory(memory);
        self
    }

    /// Passes [`QueueMemory::note_progress`] on.
    pub fn note_progress(&self) {
        self.inbox.note_progress();
    }

    /// Creates a watch, or queues a response that says why it was refused. The caller keeps `store`
    /// locked meanwhile.
    pub fn create_watch(&mut self, store: &Store, request: &WatchCreateRequest) {
        match self.add_watch(store, request) {
            Ok(watch_id) => self.responses.push_back(EncodedWatchResponse {
                revision: store.revision(),
                watch_id,
                created: true,
                ..EncodedWatchResponse::default()
            }),
            Err(reason) => self.refuse_watch(store, reason),
        }
    }

    /// The number of open watches.
    pub fn watch_count(&self) -> usize {
        self.watches.len()
    }

    /// The keys that a request wants to watch.
    pub fn range_of(request: &WatchCreateRequest) -> KeyRange {
        // An empty key means the lowest possible key, as in etcd.
        let key = if request.key.is_empty() { &b"\0"[..] } else { &request.key };
        KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end))
    }

    /// Queues the response to a request for a watch that is not created.
    pub fn refuse_watch(&mut self, store: &Store, cancel_reason: String) {
        self.responses.push_back(EncodedWatchResponse {
            revision: store.revision(),
            watch_id: NO_WATCH_ID,
            created: true,
            canceled: true,
            cancel_reason,
            ..EncodedWatchResponse::default()
        });
    }

    /// Cancels the watches for whose keys `check` returns a reason, and drops their queued events.
    /// Returns their watch IDs.
    pub fn cancel_refused_watches(
        &mut self,
        store: &Store,
        check: impl Fn(&KeyRange) -> Result<(), String>,
    ) -> Vec<i64> {
        let refusal = |it: &Watch| Some((it.id, check(&it.selection.range).err()?));
        let refused: BTreeMap<_, _> = self.watches.values().filter_map(refusal).collect();
        self.responses.retain(|it| it.events.is_empty() || !refused.contains_key(&it.watch_id));
        for (watch_id, reason) in &refused {
            self.cancel_with_reason(store, *watch_id, reason.clone());
        }
        refused.into_keys().collect()
    }

    /// Creates a watch. Returns its watch ID, or the reason for the refusal in etcd's words.
    fn add_watch(&mut self, store: &Store, request: &WatchCreateRequest) -> Result<i64, String> {
        let start_revision = request.start_revision;
        if start_revision < 0 {
            return Err(ApiError::Compacted.to_string());
        }
        let range = WatchSession::range_of(request);
        if matches!(&range, KeyRange::Span { from, to } if from >= to) {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        let id = self.choose_watch_id(request.watch_id)?;
        let (watcher_id, revision) = (self.hub.new_watcher_id(), store.revision());
        let excludes = |it: FilterType| request.filters.contains(&it.into());
        let filter = EventFilter {
            puts: !excludes(FilterType::Noput),
            deletes: !excludes(FilterType::Nodelete),
        };
        let watch = Watch {
            id,
            selection: Arc::new(Selection { range, filter, prev_kv: request.prev_kv }),
            fragment: request.fragment,
            notify_progress: request.progress_notify.then_some(true),
            lags_from: (1..=revision).contains(&start_revision).then_some(start_revision),
            start_revision,
            synced_revision: revision,
        };
        self.hub.watches.fetch_add(1, Ordering::Relaxed);
        if watch.lags_from.is_some() {
            self.hub.lagging.fetch_add(1, Ordering::Relaxed);
            self.lagging.push_back(watcher_id);
        } else {
            self.register(&watch, watcher_id, start_revision.max(revision + 1));
        }
        self.watcher_ids.insert(id, watcher_id);
        self.watches.insert(watcher_id, watch);
        Ok(id)
    }

    /// The watch ID that the client asked for, or a free one if it asked for none (0).
    fn choose_watch_id(&mut self, requested: i64) -> Result<i64, String> {
        if requested != 0 {
            return if self.watcher_ids.contains_key(&requested) {
                Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            } else {
                Ok(requested)
            };
        }
        while self.watcher_ids.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        self.next_watch_id += 1;
        Ok(self.next_watch_id - 1)
    }

    /// Cancels a watch. An unknown ID is ignored and gets no response.
    pub fn cancel_watch(&mut self, store: &Store, watch_id: i64) {
        self.cancel_with_reason(store, watch_id, String::new());
    }

    fn cancel_with_reason(&mut self, store: &Store, watch_id: i64, cancel_reason: String) {
        let Some(watcher_id) = self.watcher_ids.get(&watch_id).copied() else { return };
        self.remove_watch(watcher_id);
        let revision = store.revision();
        self.responses.push_back(EncodedWatchResponse {
            revision,
            watch_id,
            canceled: true,
            cancel_reason,
            ..EncodedWatchResponse::default()
        });
    }

    /// Requests the revision up to which the client has all events of all its watches. It is
    /// reported as soon as possible, and only once if the client requests it again before. On a
    /// stream without watches it is never reported.
    pub fn request_progress(&mut self) {
        self.progress_requested = !self.watches.is_empty();
    }

    /// Has to be called once in each progress notification interval. A watch that wants such
    /// notifications gets one, unless an event was sent to it since the last call.
    pub fn mark_progress_due(&mut self) {
        for (watcher_id, watch) in &mut self.watches {
            if let Some(is_due) = &mut watch.notify_progress
                && !std::mem::replace(is_due, true)
            {
                continue;
            }
            if watch.notify_progress.is_some() && watch.lags_from.is_none() {
                self.progress_due.insert(*watcher_id);
            }
        }
    }

    /// The next response, or what has to happen before there is one.
    pub fn next_response(&mut self) -> NextResponse {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return NextResponse::Response(response);
            }
            if !self.batches.is_empty() {
                if !self.encode_batch() {
                    return NextResponse::NeedsStore;
                }
                continue;
            }
            if let Some(revision) = self.progress_revision.take() {
                self.report_progress(revision);
                continue;
            }
            if self.history_first && !self.lagging.is_empty() {
                return NextResponse::NeedsStore;
            }
            if self.take_delivered() {
                continue;
            }
            let has_lagging = !self.lagging.is_empty();
            return if has_lagging { NextResponse::NeedsStore } else { NextResponse::Pending };
        }
    }

    /// Whether the session holds events or responses that its owner has yet to fetch.
    pub fn has_unsent(&self) -> bool {
        !self.responses.is_empty() || !self.batches.is_empty()
    }

    /// Ready once [`WatchSession::next_response`] may return anything but
    /// [`NextResponse::Pending`].
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let has_work = self.has_unsent()
            || !self.lagging.is_empty()
            || self.progress_revision.is_some()
            || self.progress_requested && self.awaited_delivery.is_none()
            || !self.progress_due.is_empty();
        if has_work || self.inbox.is_ready_or_register(self.hub.delivered_revision(), cx.waker()) {
            return Poll::Ready(());
        }
        // The hub may have delivered more since the check above, but before `waker` was registered.
        let delivered = self.hub.delivered_revision();
        let is_ready = self.awaited_delivery.is_some_and(|it| delivered > it);
        let is_ready = is_ready || self.inbox.is_ready_or_register(delivered, cx.waker());
        if is_ready { Poll::Ready(()) } else { Poll::Pending }
    }

    /// The memory of the events that the hub has delivered and the session has not taken yet, in
    /// bytes.
    pub fn queued_bytes(&self) -> usize {
        self.inbox.queued_bytes()
    }

    /// Whether those events take more than a quarter of the buffer. If it overflows, the watches
    /// have to read from history, and a compaction can end them.
    pub fn is_buffer_filling(&self) -> bool {
        self.queued_bytes() > self.hub.limits.buffer_bytes / 4
    }

    /// Moves what the hub has delivered from the inbox to `batches` and `lagging`. Returns false if
    /// there was nothing, and no progress can be reported either.
    fn take_delivered(&mut self) -> bool {
        // This is read before the inbox, so that the inbox surely contains everything up to this
        // revision.
        let delivered = self.hub.delivered_revision();
        let (events, lagging) = self.inbox.take_up_to(delivered);
        let has_new = !events.is_empty() || !lagging.is_empty();
        for it in lagging {
            // The watch may have been cancelled meanwhile.
            if let Some(watch) = self.watches.get_mut(&it.watcher_id) {
                watch.lags_from = Some(it.from);
                self.progress_due.remove(&it.watcher_id);
                self.lagging.push_back(it.watcher_id);
            }
        }
        // The position in `batches` of each watcher's batch.
        let mut positions: HashMap<u64, usize> = HashMap::new();
        for QueuedEvent { watcher_id, event } in events {
            let position = match positions.entry(watcher_id) {
                Entry::Occupied(it) => *it.get(),
                Entry::Vacant(it) => {
                    let Some(watch) = self.watches.get(&watcher_id) else { continue };
                    self.batches.push_back(EventBatch::new(watcher_id, &watch.selection));
                    *it.insert(self.batches.len() - 1)
                }
            };
            self.batches[position].events.push_back(event);
        }
        self.history_first = has_new;
        let has_progress = self.prepare_progress_report(delivered) || !self.progress_due.is_empty();
        if has_progress {
            self.progress_revision = Some(delivered);
        }
        has_new || has_progress
    }

    /// Whether the requested progress of the whole stream can be reported now.
    ///
    /// The client may resume all its watches from the reported revision. It must therefore not be
    /// reported while a watch lags, and not be lower than the start revision of any watch, or than
    /// an event that was sent before. The latter occurs if one watch has read the store's history
    /// up to a revision that the hub has yet to deliver to the others. The session then waits for
    /// the hub.
    fn prepare_progress_report(&mut self, delivered: i64) -> bool {
        self.awaited_delivery = None;
        if !self.progress_requested || !self.lagging.is_empty() {
            return false;
        }
        let sent = self
            .batches
            .iter()
            .map(EventBatch::last_revision)
            .fold(self.highest_sent_revision, i64::max);
        let is_behind =
            delivered.max(self.lowest_synced_revision()) < sent.max(self.highest_start_revision());
        if is_behind {
            self.awaited_delivery = Some(delivered);
            self.hub.wake_at_next_delivery(&self.inbox);
        }
        !is_behind
    }

    /// The lowest [`Watch::synced_revision`] of all watches.
    fn lowest_synced_revision(&self) -> i64 {
        self.watches.values().map(|it| it.synced_revision).min().unwrap_or(0)
    }

    /// The highest [`Watch::start_revision`] of all watches.
    fn highest_start_revision(&self) -> i64 {
        self.watches.values().map(|it| it.start_revision).max().unwrap_or(0)
    }

    /// Makes the next response of the first batch, or its fragments. Returns false if previous
    /// values have to be read first.
    fn encode_batch(&mut self) -> bool {
        let Some(mut batch) = self.batches.pop_front() else { return true };
        // If the watch was cancelled meanwhile, its events are dropped.
        let Some(watch) = self.watches.get_mut(&batch.watcher_id) else { return true };
        let response = batch.take_response(watch.id);
        if !batch.is_empty() {
            self.batches.push_front(batch);
        }
        let Some(response) = response else { return false };
        self.highest_sent_revision = self.highest_sent_revision.max(response.revision);
        if let Some(is_due) = &mut watch.notify_progress {
            *is_due = false;
        }
        if watch.fragment {
            self.responses.extend(response.split(self.max_response_bytes));
        } else {
            self.responses.push_back(response);
        }
        true
    }

    /// Queues the progress notifications that are due or requested. The client has all events up to
    /// `delivered`.
    fn report_progress(&mut self, delivered: i64) {
        for watcher_id in std::mem::take(&mut self.progress_due) {
            let Some(watch) = self.watches.get(&watcher_id) else { continue };
            let revision = delivered.max(watch.synced_revision);
            if revision >= watch.start_revision {
                self.responses.push_back(EncodedWatchResponse::progress(revision, watch.id));
            }
        }
        let revision = delivered.max(self.lowest_synced_revision());
        let lowest = self.highest_sent_revision.max(self.highest_start_revision());
        if self.progress_requested && self.lagging.is_empty() && revision >= lowest {
            self.progress_requested = false;
            self.responses.push_back(EncodedWatchResponse::progress(revision, NO_WATCH_ID));
        }
    }

    /// Registers a watch at the hub, for changes from `min_revision` on.
    fn register(&self, watch: &Watch, watcher_id: u64, min_revision: i64) {
        let inbox = Arc::clone(&self.inbox);
        let filter = watch.selection.filter;
        let watcher = Watcher { id: watcher_id, inbox, min_revision, filter, last_revision: 0 };
        self.hub.register(&watch.selection.range, watcher);
    }

    fn remove_watch(&mut self, watcher_id: u64) {
        let Some(watch) = self.watches.remove(&watcher_id) else { return };
        self.watcher_ids.remove(&watch.id);
        self.progress_due.remove(&watcher_id);
        if watch.lags_from.is_some() {
            self.lagging.retain(|it| *it != watcher_id);
        }
        self.hub.remove(std::iter::once((&watch.selection.range, watcher_id)));
        self.progress_requested &= !self.watches.is_empty();
    }
}

impl Drop for WatchSession {
    fn drop(&mut self) {
        self.hub.streams.fetch_sub(1, Ordering::Relaxed);
        self.hub
            .remove(self.watches.iter().map(|(watcher_id, it)| (&it.selection.range, *watcher_id)));
    }
}

impl std::fmt::Debug for WatchSession {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchSession").field("watches", &self.watches.len()).finish_non_exhaustive()
    }
}
