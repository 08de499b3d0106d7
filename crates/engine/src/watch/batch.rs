//! The events that wait for one watch, and how they are divided into responses.

use std::collections::VecDeque;
use std::sync::Arc;

use super::event::{self, Event};
use super::large_revision::{self, Selection, UnreadEvents};
use super::response::{EncodedEvents, EncodedWatchResponse};
use super::store_read::ReadSize;
use crate::limits::Limit;
use crate::mvcc::{ReadError, StoreError, StoreView};

/// Events for one watch. All events of a revision are in the same batch.
pub(super) struct EventBatch {
    pub(super) watcher_id: u64,
    pub(super) selection: Arc<Selection>,
    /// The revision up to which history was read for this batch; 0 for events from the hub.
    pub(super) read_revision: i64,
    /// A revision before `events` that is too large to be held, and its pieces.
    pub(super) large: Option<(i64, Vec<UnreadEvents>)>,
    pub(super) events: VecDeque<Arc<Event>>,
    /// How many events [`EventBatch::read_prev_kvs`] has prepared for the next response.
    prepared: Option<usize>,
}

impl EventBatch {
    pub(super) fn new(watcher_id: u64, selection: &Arc<Selection>) -> EventBatch {
        EventBatch {
            watcher_id,
            selection: Arc::clone(selection),
            read_revision: 0,
            large: None,
            events: VecDeque::new(),
            prepared: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty() && self.large.is_none()
    }

    /// The revision of the last event in the batch.
    pub(super) fn last_revision(&self) -> i64 {
        self.events
            .back()
            .map(|it| it.revision())
            .or(self.large.as_ref().map(|it| it.0))
            .unwrap_or(0)
    }

    /// Whether [`EventBatch::read_prev_kvs`] reads so little that the store may stay locked.
    pub(super) fn is_quick_to_encode(&self) -> bool {
        !Limit::QuickEvents.is_exceeded_by(self.events.len())
    }

    /// The memory of what was read from the store. The inbox accounts for events from the hub.
    pub(super) fn read_bytes(&self) -> usize {
        let copies = if self.read_revision > 0 { 2 } else { 0 };
        let prev_kv_bytes =
            |it: &Event| if self.selection.prev_kv { it.len_with_prev_kv() } else { 0 };
        let events: usize =
            self.events.iter().map(|it| copies * it.size() + prev_kv_bytes(it)).sum();
        events + self.large.as_ref().map_or(0, |_| 2 * Limit::EventPieceBytes.get())
    }

    /// Reads the previous values for the next response only, because those of the whole batch may be
    /// far larger than its events. Returns the first revision instead if even its own are too large.
    pub(super) fn read_prev_kvs(
        &mut self,
        store: &StoreView,
        size: ReadSize,
    ) -> Result<Option<i64>, StoreError> {
        let mut unread = Vec::new();
        let count = self.count_next_events(size.bytes(), |position, it| {
            if let Some(encoded) = it.encoded(self.selection.prev_kv) {
                return Some(encoded.len());
            }
            let previous = it.previous(store);
            unread.push((position, previous));
            Some(event::encoded_len(&it.change.record.borrowed().head(), previous))
        });
        unread.retain(|it| Some(it.0) < count);
        let bytes: usize = unread.iter().filter_map(|it| it.1).map(|it| it.field_len()).sum();
        if bytes > 2 * size.bytes() {
            return Ok(Some(self.events[0].revision()));
        }
        for (position, previous) in unread {
            self.events[position].read_prev_kv(store, previous)?;
        }
        self.prepared = count.filter(|it| *it > 0);
        Ok(None)
    }

    /// Has the first revision read from the store while it is sent.
    pub(super) fn read_while_sending(
        &mut self,
        store: &StoreView,
        revision: i64,
    ) -> Result<(), ReadError> {
        let pieces = large_revision::divide(store, &self.selection, revision)?;
        self.large = (!pieces.is_empty()).then_some((revision, pieces));
        self.events.retain(|it| it.revision() > revision);
        Ok(())
    }

    /// Takes the events of the next response. `None` if [`EventBatch::read_prev_kvs`] has to be
    /// called first.
    pub(super) fn take_response(&mut self, watch_id: i64) -> Option<EncodedWatchResponse> {
        let (mut revision, events) = match self.large.take() {
            Some((revision, pieces)) => {
                (revision, pieces.into_iter().map(|it| EncodedEvents::Unread(it.into())).collect())
            }
            None => self.take_encoded_events()?,
        };
        // Clients resume after the header's revision, so it must not pass an event that still waits.
        if self.events.is_empty() {
            revision = revision.max(self.read_revision);
        }
        Some(EncodedWatchResponse { revision, watch_id, events, ..EncodedWatchResponse::default() })
    }

    fn take_encoded_events(&mut self) -> Option<(i64, Vec<EncodedEvents>)> {
        let prev_kv = self.selection.prev_kv;
        let size = |_, it: &Event| it.encoded(prev_kv).map(bytes::Bytes::len);
        let count = self
            .prepared
            .take()
            .or_else(|| self.count_next_events(ReadSize::Full.bytes(), size))?;
        let (mut revision, mut events) = (0, Vec::with_capacity(count));
        for event in self.events.drain(..count) {
            revision = event.revision();
            events.extend(event.encoded(prev_kv).cloned().map(EncodedEvents::One));
        }
        Some((revision, events))
    }

    /// The number of events in the next response: whole revisions, and at least one. `None` if the
    /// size of an event is not known.
    fn count_next_events(
        &self,
        max_bytes: usize,
        mut size: impl FnMut(usize, &Event) -> Option<usize>,
    ) -> Option<usize> {
        let (mut bytes, mut revision, mut revision_start) = (0, 0, 0);
        for (position, event) in self.events.iter().enumerate() {
            if event.revision() != revision {
                (revision, revision_start) = (event.revision(), position);
            }
            bytes += size(position, event)?;
            if Limit::WatchResponseBytes.count_path(bytes > max_bytes && revision_start > 0) {
                return Some(revision_start);
            }
        }
        Some(self.events.len())
    }
}
